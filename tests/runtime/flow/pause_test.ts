/**
 * Tests the three ways to pause a queue (`runtime/flow/gate.ts`): `pause()`, a `RateLimitError`,
 * and the circuit breaker (`runtime/flow/breaker.ts`).
 *
 * A _probe_ is the trial message of an open circuit. `put` numbers the messages from 0, and "3/1"
 * stands for attempt 1 of message 3.
 *
 * @module
 * @level unit
 * @portable long
 */

import { NonRetriableError, RateLimitError } from "@bq/core";
import assert from "node:assert/strict";
import { advanceUntilSettled, latch, URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { withFlow } from "./fixture.ts";

test("pause() lets the running handler finish, starts no other, and shows in health and events", () =>
  withFlow({}, async ({ bq, clock, seen, put, start }) => {
    const { opened, open } = latch();
    const started: unknown[] = [];
    bq.handle(URN, ({ n }) => {
      started.push(n);
      return opened;
    });
    await put(3);
    await start();
    bq.pause();
    open();
    await clock.advance(600_000);
    assert.deepEqual(started, [0]);
    assert.deepEqual(await bq.size(), { ready: 2, delayed: 0, inFlight: 0 });
    const { ok, queues: [queue] } = bq.health();
    assert.equal(ok, true);
    assert.equal(queue!.state, "paused");
    assert.equal(queue!.paused, "manual");
    assert.ok(clock.pending > 0, "no timer keeps the paused process alive");

    bq.resume();
    await clock.advance(0);
    assert.deepEqual(started, [0, 1, 2]);
    assert.equal(bq.health().queues[0]!.state, "working");
    assert.deepEqual([...seen.of("paused"), ...seen.of("resumed")], [
      { level: "info", type: "paused", queue: "shop", reason: "manual" },
      { level: "info", type: "resumed", queue: "shop" },
    ]);
  }));

test("pause() requeues waiting messages without using an attempt, and resume() does not wait for a running handler", () =>
  withFlow({ concurrency: { perKey: 1, key: ({ data }) => data.tenant } }, async (fixture) => {
    const { bq, clock, seen, put, start } = fixture;
    const { opened, open } = latch();
    const started: string[] = [];
    bq.handle(URN, ({ n }, { attempt }) => {
      started.push(`${n}/${attempt}`);
      if (n === 0) return opened;
    });
    await put("aaa");
    await start();
    bq.pause("shop");
    await clock.advance(0);
    assert.deepEqual(seen.of("returned").map(({ cause }) => cause), ["paused", "paused"]);
    assert.deepEqual(await bq.size(), { ready: 2, delayed: 0, inFlight: 1 });

    // Message 0 still blocks key a, but message 3 has another key.
    await put("b");
    bq.resume("shop");
    await clock.advance(0);
    assert.deepEqual(started, ["0/1", "3/1"]);
    open();
    await clock.advance(0);
    assert.deepEqual(started, ["0/1", "3/1", "1/1", "2/1"]);
  }));

test("pause() also applies to workers that start later, and resume(queue) resumes only that queue", () =>
  withFlow({}, async ({ bq, clock, put, start }) => {
    const started: string[] = [];
    bq.handle(URN, (_, { queue }) => void started.push(queue));
    await put(1, "a");
    await put(1, "b");
    bq.pause();
    assert.equal((await advanceUntilSettled(bq.consume({ queue: "a" }), clock)).handled, 0);
    await start({ queues: ["a", "b"] });
    bq.resume("b");
    await clock.advance(5_000);
    assert.deepEqual(started, ["b"]);
  }));

test("pause() rejects an empty queue name", () =>
  withFlow({}, ({ bq }) => {
    assert.throws(() => bq.pause(""), { code: "invalid_option" });
    return Promise.resolve();
  }));

test("a RateLimitError pauses the queue for its delay, and its message uses no attempt", () =>
  withFlow({ maxAttempts: 1 }, async ({ bq, clock, seen, put, start }) => {
    const startMs = clock.now();
    const started: string[] = [];
    bq.handle(URN, ({ n }, { attempt }) => {
      started.push(`${n}/${attempt} at ${clock.now() - startMs}`);
      if (started.length <= 2) throw new RateLimitError("20");
    });
    await put(2);
    await start();
    assert.equal(bq.health().queues[0]!.paused, "retryAfter");
    await clock.advance(60_000);
    assert.deepEqual(started, ["0/1 at 0", "0/1 at 20000", "0/1 at 40000", "1/1 at 40000"]);
    assert.deepEqual(seen.of("paused").map(({ forMs }) => forMs), [20_000, 20_000]);
  }));

const RETRY_AFTER_VALUES = [
  { what: "a number of milliseconds", retryAfter: 250, delayMs: 250 },
  { what: "a header with fractional seconds", retryAfter: "1.5", delayMs: 1_500 },
  { what: "a header with surrounding spaces", retryAfter: " 7 ", delayMs: 7_000 },
  { what: "a negative header", retryAfter: "-3", delayMs: 0 },
  { what: "a past HTTP date", retryAfter: new Date(0).toUTCString(), delayMs: 0 },
  // Without a usable value, the pause is 1 s.
  { what: "an unreadable header", retryAfter: "soon", delayMs: 1_000 },
  { what: "an empty header", retryAfter: "", delayMs: 1_000 },
  { what: "null", retryAfter: null, delayMs: 1_000 },
  { what: "undefined", retryAfter: undefined, delayMs: 1_000 },
];

for (const { what, retryAfter, delayMs } of RETRY_AFTER_VALUES) {
  test(`RateLimitError reads ${what} as a pause of ${delayMs} ms`, () => {
    assert.equal(new RateLimitError(retryAfter).delayMs, delayMs);
  });
}

test("RateLimitError pauses until a future HTTP date", () => {
  const { delayMs } = new RateLimitError(new Date(Date.now() + 3_600_000).toUTCString());
  // This uses the real clock, so the lower bound is only a generous margin.
  assert.ok(delayMs > 3_000_000 && delayMs <= 3_600_000, `the pause is ${delayMs} ms`);
});

test("RateLimitError rejects a negative number", () => {
  assert.throws(() => new RateLimitError(-1), { code: "invalid_option" });
});

test("with a dependency down for five minutes, only the messages before the circuit opened use an attempt", () =>
  withFlow({ concurrency: 10, circuitBreaker: true, maxAttempts: 2 }, async (fixture) => {
    const { bq, clock, seen, put, start } = fixture;
    const upAtMs = clock.now() + 300_000;
    const probesMs: number[] = [];
    bq.handle(URN, async () => {
      if (clock.now() >= upAtMs) return;
      if (bq.health().queues[0]!.paused) probesMs.push(clock.now() - upAtMs + 300_000);
      await clock.sleep(10);
      throw new Error("the database is down");
    });
    await put(10_000);
    await start();
    await clock.advance(299_000);
    // By default the circuit opens at the 10th failure, when up to 9 other handlers are running.
    const failures = seen.of("failed").length;
    assert.ok(failures < 20, `${failures} messages used an attempt`);
    // Each run fails after 10 ms, and the pause after it doubles from 1 s up to 30 s.
    assert.deepEqual(probesMs.slice(0, 7), [1_010, 3_020, 7_030, 15_040, 31_050, 61_060, 91_070]);
    assert.deepEqual(await bq.size(), { ready: 10_000, delayed: 0, inFlight: 0 });
    const { ok, reasons, alive } = bq.health();
    assert.deepEqual({ ok, alive }, { ok: false, alive: true });
    assert.deepEqual(reasons, ["the circuit breaker for 'shop' is open: the database is down"]);

    // The database recovers in 1 s, and the next probe follows within 30 s.
    await clock.advance(31_000);
    await seen.waitFor("resumed");
    while (seen.of("handled").length < 10_000) await clock.advance(0);
    assert.deepEqual(seen.of("deadLettered"), []);
    assert.equal(bq.health().ok, true);
  }));

test("a probe at its last attempt is not dead-lettered, and resume() closes the circuit", () =>
  withFlow({ maxAttempts: 2, circuitBreaker: { window: 1 } }, async (fixture) => {
    const { bq, clock, seen, put, start } = fixture;
    bq.handle(URN, () => Promise.reject(new Error("down")));
    await put(1);
    await start();
    await clock.advance(600_000);
    // Probes are at most 30 s apart, so ten minutes have more than 20.
    const failedProbes = seen.of("deferred").length;
    assert.ok(failedProbes > 20, `${failedProbes} probes failed`);
    assert.equal(seen.of("failed").length, 1);
    assert.deepEqual(seen.of("deadLettered"), []);

    // With the circuit closed, the next failure counts.
    bq.resume();
    await clock.advance(0);
    assert.equal(seen.of("deadLettered").length, 1);
  }));

interface BreakerCase {
  what: string;
  /** One character per message: `+` succeeds, `x` throws an `Error`, `n` a `NonRetriableError`. */
  results: string;
  when?: (error: unknown) => boolean;
  opens: boolean;
}

const BREAKER_CASES: BreakerCase[] = [
  { what: "3 of the last 4 messages fail", results: "xx+x", opens: true },
  { what: "only 2 of any 4 consecutive messages fail", results: "xx++xx++xx", opens: false },
  { what: "all errors are non-retriable", results: "nnnn", opens: false },
  { what: "only non-retriable errors separate 3 failures", results: "xnxnx", opens: true },
  {
    what: "when() returns false for the errors",
    results: "xxxx",
    when: (error) => error instanceof NonRetriableError,
    opens: false,
  },
  {
    what: "when() throws for 3 errors",
    results: "nnn",
    when: () => assert.fail("a broken 'when' counts"),
    opens: true,
  },
];

for (const { what, results, when, opens } of BREAKER_CASES) {
  test(`with failureRate: 0.75, the circuit ${opens ? "opens" : "stays closed"} if ${what}`, () => {
    const circuitBreaker = { window: 4, failureRate: 0.75, ...(when && { when }) };
    return withFlow({ maxAttempts: 1, circuitBreaker }, async ({ bq, seen, put, start }) => {
      bq.handle(URN, ({ tenant: result }) => {
        if (result === "+") return;
        throw result === "n" ? new NonRetriableError("n") : new Error("x");
      });
      await put(results);
      await start();
      const hasOpened = seen.of("paused").length > 0;
      assert.equal(hasOpened, opens);
    });
  });
}

test("consume() returns if the circuit stays open, and leaves the messages on the queue", () =>
  withFlow({ circuitBreaker: { window: 1 } }, async ({ bq, clock, put }) => {
    bq.handle(URN, () => Promise.reject(new Error("down")));
    await put(5);
    assert.equal((await advanceUntilSettled(bq.consume(), clock)).failed, 1);
    assert.equal((await bq.size()).ready, 5);
  }));
