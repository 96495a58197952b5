/**
 * `pause` and `resume`, a `RateLimitError`, and the circuit breaker.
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
    const came: unknown[] = [];
    bq.handle(URN, ({ n }) => (came.push(n), opened));
    await put(3);
    await start();
    bq.pause();
    open();
    await clock.advance(600_000);
    assert.deepEqual([came, await bq.size()], [[0], { ready: 2, delayed: 0, inFlight: 0 }]);
    const { ok, queues: [queue] } = bq.health();
    assert.deepEqual([ok, queue!.state, queue!.paused], [true, "paused", "manual"]);
    assert.ok(clock.pending > 0, "a timer keeps the paused process alive");
    bq.resume();
    await clock.advance(0);
    assert.deepEqual([came, bq.health().queues[0]!.state], [[0, 1, 2], "working"]);
    assert.deepEqual([...seen.of("paused"), ...seen.of("resumed")], [
      { level: "info", type: "paused", queue: "shop", reason: "manual" },
      { level: "info", type: "resumed", queue: "shop" },
    ]);
  }));

test("a pause gives waiting messages back uncounted, and a resume does not wait for a running handler", () =>
  withFlow({ concurrency: { perKey: 1, key: ({ data }) => data.tenant } }, async (fixture) => {
    const { bq, clock, seen, put, start } = fixture;
    const { opened, open } = latch();
    const came: string[] = [];
    bq.handle(URN, ({ n }, { attempt }) => (came.push(`${n}/${attempt}`), n === 0 && opened));
    await put("aaa");
    await start();
    bq.pause("shop");
    await clock.advance(0);
    assert.deepEqual(seen.of("returned").map(({ cause }) => cause), ["paused", "paused"]);
    assert.deepEqual(await bq.size(), { ready: 2, delayed: 0, inFlight: 1 });
    await put("b");
    bq.resume("shop");
    await clock.advance(0);
    assert.deepEqual(came, ["0/1", "3/1"]);
    open();
    await clock.advance(0);
    assert.deepEqual(came, ["0/1", "3/1", "1/1", "2/1"]);
  }));

test("a pause of all queues holds for a later run, and resume(queue) ends it for one", () =>
  withFlow({}, async ({ bq, clock, put, start }) => {
    const came: string[] = [];
    bq.handle(URN, (_, { queue }) => void came.push(queue));
    await put(1, "a");
    await put(1, "b");
    bq.pause();
    assert.equal((await advanceUntilSettled(bq.consume({ queue: "a" }), clock)).handled, 0);
    await start({ queues: ["a", "b"] });
    bq.resume("b");
    await clock.advance(5_000);
    assert.deepEqual(came, ["b"]);
    assert.throws(() => bq.pause(""), { code: "invalid_option" });
  }));

test("a RateLimitError pauses the queue for its time, and its message uses no attempt", () =>
  withFlow({ maxAttempts: 1 }, async ({ bq, clock, seen, put, start }) => {
    const startMs = clock.now();
    const came: string[] = [];
    bq.handle(URN, ({ n }, { attempt }) => {
      came.push(`${n}/${attempt} at ${clock.now() - startMs}`);
      if (came.length <= 2) throw new RateLimitError("20");
    });
    await put(2);
    await start();
    assert.equal(bq.health().queues[0]!.paused, "retryAfter");
    await clock.advance(60_000);
    assert.deepEqual(came, ["0/1 at 0", "0/1 at 20000", "0/1 at 40000", "1/1 at 40000"]);
    assert.deepEqual(seen.of("paused").map(({ forMs }) => forMs), [20_000, 20_000]);
  }));

test("RateLimitError reads milliseconds, seconds and a date, and waits a second for anything else", () => {
  const delays = [250, "1.5", " 7 ", "-3", "soon", "", null, undefined, new Date(0).toUTCString()]
    .map((given) => new RateLimitError(given).delayMs);
  assert.deepEqual(delays, [250, 1_500, 7_000, 0, 1_000, 1_000, 1_000, 1_000, 0]);
  const { delayMs } = new RateLimitError(new Date(Date.now() + 3_600_000).toUTCString());
  assert.ok(delayMs > 3_000_000 && delayMs <= 3_600_000);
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
    assert.ok(seen.of("failed").length < 20);
    assert.deepEqual(probesMs.slice(0, 7), [1_010, 3_020, 7_030, 15_040, 31_050, 61_060, 91_070]);
    assert.deepEqual(await bq.size(), { ready: 10_000, delayed: 0, inFlight: 0 });
    const { ok, reasons, alive } = bq.health();
    assert.deepEqual([ok, alive, reasons], [false, true, [
      "the circuit breaker for 'shop' is open: the database is down",
    ]]);
    await clock.advance(31_000);
    await seen.waitFor("resumed");
    while (seen.of("handled").length < 10_000) await clock.advance(0);
    assert.deepEqual([seen.of("deadLettered"), bq.health().ok], [[], true]);
  }));

test("a probe at its last attempt is not dead-lettered, and resume() closes the circuit", () =>
  withFlow({ maxAttempts: 2, circuitBreaker: { window: 1 } }, async (fixture) => {
    const { bq, clock, seen, put, start } = fixture;
    bq.handle(URN, () => Promise.reject(new Error("down")));
    await put(1);
    await start();
    await clock.advance(600_000);
    assert.ok(seen.of("deferred").length > 20);
    assert.deepEqual([seen.of("failed").length, seen.of("deadLettered")], [1, []]);
    bq.resume();
    await clock.advance(0);
    assert.equal(seen.of("deadLettered").length, 1);
  }));

test("the circuit opens at a share of the recent results, and only by errors that count", async () => {
  const opens = async (results: string, when?: (error: unknown) => boolean): Promise<boolean> => {
    const circuitBreaker = { window: 4, failureRate: 0.75, ...(when && { when }) };
    let opened = false;
    await withFlow({ maxAttempts: 1, circuitBreaker }, async ({ bq, seen, put, start }) => {
      bq.handle(URN, ({ tenant }) => {
        if (tenant !== "+") throw tenant === "n" ? new NonRetriableError("n") : new Error("x");
      });
      await put(results);
      await start();
      opened = seen.of("paused").length > 0;
    });
    return opened;
  };
  assert.deepEqual(
    [await opens("xx+x"), await opens("xx++xx++xx"), await opens("nnnn"), await opens("xnxnx")],
    [true, false, false, true],
  );
  assert.equal(await opens("xxxx", (error) => error instanceof NonRetriableError), false);
  assert.equal(await opens("nnn", () => assert.fail("a broken 'when' counts")), true);
});

test("consume() gives up on a circuit that stays open", () =>
  withFlow({ circuitBreaker: { window: 1 } }, async ({ bq, clock, put }) => {
    bq.handle(URN, () => Promise.reject(new Error("down")));
    await put(5);
    assert.equal((await advanceUntilSettled(bq.consume(), clock)).failed, 1);
    assert.equal((await bq.size()).ready, 5);
  }));
