/**
 * Tests where messages wait during a `RateLimitError` pause or an open circuit
 * (`runtime/worker/reruns.ts`, `runtime/flow/breaker.ts`), and how the error reads a reset time
 * (`runtime/api/rate_limit_error.ts`).
 *
 * A _probe_ is the trial message of an open circuit. A failed probe uses no attempt, unless the
 * breaker _gives up_ on it because it blocks an ordered key. `put("aab")` publishes one message per
 * letter, numbered from 0, and `concurrency` keeps those with the same letter in order.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { RateLimitError } from "@bq/core";
import { receiveMessages } from "@bq/core/webhook";
import { DEFAULT_BODY, URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { numbersBelow, transportWithLatency } from "./latency_transport.ts";
import { withFlow } from "./fixture.ts";

const MINUTE_MS = 60_000;
const DAY_MS = 86_400_000;

const concurrency = {
  max: 4,
  perKey: 1,
  key: ({ data }: { data: Record<string, unknown> }) => data.tenant,
};
/** Opens at the first failure, and allows a probe every second. */
const circuitBreaker = { window: 1, openMs: 1_000, maxOpenMs: 1_000 };

test("an ordered key keeps its order through repeated RateLimitErrors, and nothing is requeued", () => {
  const { transport, calls } = transportWithLatency();
  return withFlow({ transport, concurrency }, async ({ bq, clock, put, start }) => {
    const handled: unknown[] = [];
    let runs = 0;
    bq.handle(URN, ({ n }, { attempt }) => {
      const isRefused = runs % 7 < 5;
      runs++;
      if (isRefused) throw new RateLimitError(1_000);
      handled.push({ n, attempt });
    });
    await put("aaaaaa");
    await start();
    await clock.advance(60_000);
    assert.deepEqual(handled, numbersBelow(6).map((n) => ({ n, attempt: 1 })));
    assert.deepEqual(calls.returned, []);
  });
});

test("an unordered message is requeued after its third RateLimitError", () => {
  const { transport, calls } = transportWithLatency();
  return withFlow({ transport }, async ({ bq, clock, put, start, seen }) => {
    bq.handle(URN, () => Promise.reject(new RateLimitError(1_000)));
    await put(1);
    await start();
    await clock.advance(2_500);
    assert.equal(seen.of("deferred").length, 3);
    assert.deepEqual(calls.returned, [0]);
  });
});

test("on a broker that requeues only when a subscription closes, a message still runs after its third RateLimitError", () => {
  const { transport } = transportWithLatency({ policy: { shutdown: "leave" } });
  return withFlow({ transport }, async ({ bq, clock, put, start, seen }) => {
    let runs = 0;
    bq.handle(URN, () => {
      runs++;
      if (runs <= 3) return Promise.reject(new RateLimitError(1_000));
    });
    await put(1);
    await start();
    await clock.advance(10_000);
    assert.deepEqual(seen.of("handled").map(({ attempt }) => attempt), [1]);
  });
});

test("RateLimitError reads a header with a Unix time in seconds or milliseconds", () => {
  const inAMinute = Date.now() + 60_000;
  for (const header of [Math.ceil(inAMinute / 1_000), inAMinute]) {
    const { delayMs } = new RateLimitError(`${header}`);
    // Rounding up to whole seconds can add 1 s.
    assert.ok(delayMs > 0 && delayMs <= 61_000, `"${header}" pauses for ${delayMs} ms`);
  }
});

test("RateLimitError reads a number of Unix milliseconds as a time, not as a pause of decades", () => {
  const { delayMs } = new RateLimitError(Date.now() + 600_000);
  assert.ok(delayMs > 0 && delayMs <= 600_000, `the pause is ${delayMs} ms`);
});

const PAUSE_BOUNDS = [
  { what: "does not pause for a past Unix time header", retryAfter: "1700000000", delayMs: 0 },
  { what: "does not pause for past Unix milliseconds", retryAfter: 1_700_000_000_000, delayMs: 0 },
  { what: "does not pause for a past date", retryAfter: "2020-01-01T00:00:00+02:00", delayMs: 0 },
  { what: "caps a header in seconds at one day", retryAfter: "999999999", delayMs: DAY_MS },
  { what: "caps a date at one day", retryAfter: "Fri, 01 Jan 2100 00:00:00 GMT", delayMs: DAY_MS },
  { what: "caps distant Unix milliseconds at one day", retryAfter: 4e12, delayMs: DAY_MS },
  { what: "caps a huge number at one day", retryAfter: 1e300, delayMs: DAY_MS },
  { what: "does not cap a delay of a week", retryAfter: 7 * DAY_MS, delayMs: 7 * DAY_MS },
];

for (const { what, retryAfter, delayMs } of PAUSE_BOUNDS) {
  test(`RateLimitError ${what}`, () => {
    assert.equal(new RateLimitError(retryAfter).delayMs, delayMs);
  });
}

test("RateLimitError rejects an infinite delay", () => {
  assert.throws(() => new RateLimitError(Infinity), { code: "invalid_option" });
});

test("RateLimitError reads a reset time from an ISO date or a number of Unix seconds", () => {
  const inAnHour = Date.now() + 3_600_000;
  const iso = new Date(inAnHour).toISOString();
  for (const reset of [iso, iso.replace("Z", ""), Math.floor(inAnHour / 1_000)]) {
    const before = Date.now();
    const { delayMs } = new RateLimitError(reset);
    const isUntilReset = delayMs <= inAnHour - before && delayMs >= inAnHour - 1_000 - Date.now();
    assert.ok(isUntilReset, `${reset} pauses for ${delayMs} ms`);
  }
});

test("RateLimitError does not pause for a number of Unix seconds in the recent past", () => {
  assert.equal(new RateLimitError(Math.floor(Date.now() / 1_000) - 60).delayMs, 0);
});

test("RateLimitError does not mistake a delay of several weeks for Unix seconds", () => {
  // A number counts as Unix seconds only if it is within a day of the current time.
  const twoDaysAheadInSeconds = Math.floor(Date.now() / 1_000) + 2 * 86_400;
  for (const ms of [15 * DAY_MS, 28 * DAY_MS, twoDaysAheadInSeconds]) {
    assert.equal(new RateLimitError(ms).delayMs, ms);
  }
});

test("a probe that times out keeps its position, and its late result does not complete its next run", () =>
  withFlow(
    {
      concurrency: { ...concurrency, max: 1 },
      circuitBreaker,
      maxAttempts: 9,
      handlerTimeoutMs: 100,
    },
    async ({ bq, clock, put, start, seen }) => {
      const runs: { n: unknown; signal: AbortSignal; finish: () => void }[] = [];
      bq.handle(URN, ({ n }, { signal }) => {
        if (n === 0) throw new Error("opens the circuit");
        return new Promise<void>((finish) => runs.push({ n, signal, finish }));
      });
      await put("aaa");
      await start();
      while (runs.length < 2) await clock.advance(50);
      assert.deepEqual(runs.map(({ n, signal }) => ({ n, aborted: signal.aborted })), [
        { n: 1, aborted: true },
        { n: 1, aborted: false },
      ]);

      // The run that timed out finishes late.
      runs[0]!.finish();
      await clock.advance(0);
      assert.equal(seen.of("handled").length, 0);

      // The current run finishes, which lets the next message start.
      runs[1]!.finish();
      await clock.advance(0);
      assert.equal(seen.of("handled").length, 1);
      assert.equal(runs.at(-1)!.n, 2);
    },
  ));

test("after a failed probe, the next probe comes from another key, and the failed message stays first in its key", () =>
  withFlow(
    { concurrency: { ...concurrency, max: 1 }, circuitBreaker, maxAttempts: 1 },
    async (fixture) => {
      const { bq, clock, put, start, seen } = fixture;
      const runs: unknown[] = [];
      bq.handle(URN, ({ n }) => {
        runs.push(n);
        if ((n as number) <= 1) return Promise.reject(new Error("no"));
      });
      await put("xaab");
      await start();
      await clock.advance(2_000);
      // Message 0 opens the circuit, and 1 fails as the probe. Message 3, of key b, closes the
      // circuit. Message 1 then fails for good, before 2 runs.
      assert.deepEqual(runs, [0, 1, 3, 1]);
      await clock.advance(2_000);
      assert.deepEqual(runs, [0, 1, 3, 1, 2]);
      assert.equal(seen.of("deadLettered").length, 2);
    },
  ));

test("a broken message that blocks the only key uses one attempt per maxAttempts probes, and is dead-lettered", () =>
  withFlow(
    { concurrency, circuitBreaker, maxAttempts: 3 },
    async ({ bq, clock, put, start, seen }) => {
      const runs: unknown[] = [];
      bq.handle(URN, ({ n }, { attempt }) => {
        runs.push(`${n}.${attempt}`);
        if (n === 0) return Promise.reject(new Error("no"));
      });
      await put("a");
      await start();
      await clock.advance(20_000);
      // Each run is shown as `n.attempt`. The first opens the circuit, and the rest are probes.
      assert.deepEqual(runs, ["0.1", "0.2", "0.2", "0.2", "0.3", "0.3", "0.3"]);

      // A good message closes the circuit.
      await put("a");
      await clock.advance(2_000);
      assert.equal(seen.of("deadLettered").length, 1);
      assert.equal(seen.of("handled").length, 1);
      assert.equal(bq.health().ok, true);
    },
  ));

const SLOW_PROBES = { ...circuitBreaker, openMs: 5_000, maxOpenMs: 5_000 };

test("in a long outage, the breaker gives up on one ordered message, the next after 10 minutes, and the next after 20 more", () =>
  withFlow(
    { concurrency, circuitBreaker: SLOW_PROBES, maxAttempts: 1 },
    async ({ bq, clock, put, start, seen }) => {
      let isDown = true;
      bq.handle(URN, () => isDown && Promise.reject(new Error("down")));
      await put("a".repeat(12));
      await start();
      const deadByMinute: Record<number, number> = {};
      for (const minute of [1, 10, 11, 30, 31]) {
        await clock.advance(minute * MINUTE_MS - clock.elapsed());
        deadByMinute[minute] = seen.of("deadLettered").length;
      }
      // The counts include message 0, whose failure opened the circuit.
      assert.deepEqual(deadByMinute, { 1: 2, 10: 2, 11: 3, 30: 3, 31: 4 });

      isDown = false;
      await clock.advance(MINUTE_MS);
      assert.equal(seen.of("handled").length, 8);
    },
  ));

test("two broken probes in a row keep the circuit open for 10 minutes, and closing it resets that wait", () =>
  withFlow(
    { concurrency, circuitBreaker: SLOW_PROBES, maxAttempts: 1 },
    async ({ bq, clock, put, start, seen }) => {
      const broken = [0, 1, 2, 4, 5];
      bq.handle(URN, ({ n }) => broken.includes(Number(n)) && Promise.reject(new Error("no")));
      const counts = () => ({
        dead: seen.of("deadLettered").length,
        handled: seen.of("handled").length,
      });
      await put("aaaaaaa");
      await start();
      await clock.advance(10 * MINUTE_MS);
      // Message 0 opened the circuit, and the breaker gave up on 1. Message 2 is still the probe.
      assert.deepEqual(counts(), { dead: 2, handled: 0 });

      // The breaker gives up on 2, and 3 closes the circuit. Message 4 opens it again, the breaker
      // gives up on 5 without a long wait, and 6 closes it.
      await clock.advance(MINUTE_MS);
      assert.deepEqual(counts(), { dead: 5, handled: 2 });
    },
  ));

for (const returnCounts of [false, true]) {
  const broker = returnCounts ? "counts requeues" : "does not count requeues";
  test(`on a broker that ${broker}, an unordered probe uses no attempt in a long outage`, async () => {
    const { transport, calls } = transportWithLatency({ policy: { returnCounts } });
    await withFlow({ transport, circuitBreaker }, async ({ bq, clock, put, start, seen }) => {
      let isDown = true;
      bq.handle(URN, () => isDown && Promise.reject(new Error("down")));
      await put(3);
      await start();
      await clock.advance(120_000);
      // If a requeue would count as a delivery, the failed probe stays in the worker.
      const releases = seen.of("released").length;
      assert.equal(releases === 0, returnCounts, `${releases} probes were released`);

      isDown = false;
      await clock.advance(3_000);
      // Only the failure that opened the circuit has counted.
      assert.equal(seen.of("failed").length, 1);
      assert.equal(seen.of("handled").length, 3);
      assert.equal(calls.unsettled, 0);
    });
  });
}

test("after a RateLimitError, receiveMessages() asks the sender to retry when the pause is over", () =>
  withFlow({}, async ({ bq, clock }) => {
    bq.handle(URN, () => Promise.reject(new RateLimitError(10_000)));
    const bothRetryIn = (delayMs: number) => Array(2).fill({ status: "retry", delayMs });
    assert.deepEqual(
      await receiveMessages(bq, [{ body: DEFAULT_BODY }, { body: DEFAULT_BODY }]),
      bothRetryIn(10_000),
    );
    await clock.advance(4_000);
    assert.deepEqual(
      await receiveMessages(bq, [{ body: DEFAULT_BODY }, { body: DEFAULT_BODY }]),
      bothRetryIn(6_000),
    );
  }));
