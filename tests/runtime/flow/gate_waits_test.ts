/**
 * A 429 and an open circuit keep what is in hand, in order.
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
import { numbersBelow, transportWithLatency } from "./distant.ts";
import { withFlow } from "./fixture.ts";

const concurrency = {
  max: 4,
  perKey: 1,
  key: ({ data }: { data: Record<string, unknown> }) => data.tenant,
};
const circuitBreaker = { window: 1, openMs: 1_000, maxOpenMs: 1_000 };

test("a key keeps its order through many 429, and nothing goes back", () => {
  const { transport, calls } = transportWithLatency();
  return withFlow({ transport, concurrency }, async ({ bq, clock, put, start }) => {
    const handled: unknown[] = [];
    let runs = 0;
    bq.handle(URN, ({ n }, { attempt }) => {
      if (runs++ % 7 < 5) throw new RateLimitError(1_000);
      handled.push([n, attempt]);
    });
    await put("aaaaaa");
    await start();
    await clock.advance(60_000);
    assert.deepEqual([handled, calls.returned], [numbersBelow(6).map((n) => [n, 1]), []]);
  });
});

test("a message without an order goes back after its third 429", () => {
  const { transport, calls } = transportWithLatency();
  return withFlow({ transport }, async ({ bq, clock, put, start, seen }) => {
    bq.handle(URN, () => Promise.reject(new RateLimitError(1_000)));
    await put(1);
    await start();
    await clock.advance(2_500);
    assert.deepEqual([seen.of("deferred").length, calls.returned], [3, [0]]);
  });
});

test("where only the end of a subscription returns a message, one runs again after its third 429", () => {
  const { transport } = transportWithLatency({ policy: { shutdown: "leave" } });
  return withFlow({ transport }, async ({ bq, clock, put, start, seen }) => {
    let runs = 0;
    bq.handle(URN, () => ++runs <= 3 && Promise.reject(new RateLimitError(1_000)));
    await put(1);
    await start();
    await clock.advance(10_000);
    assert.deepEqual(seen.of("handled").map(({ attempt }) => attempt), [1]);
  });
});

test("a Retry-After that is a Unix time is read as one, and a header pauses for at most a day", () => {
  const inAMinute = Date.now() + 60_000;
  for (const header of [Math.ceil(inAMinute / 1_000), inAMinute]) {
    const { delayMs } = new RateLimitError(`${header}`);
    assert.ok(delayMs > 0 && delayMs <= 61_000, `${delayMs}`);
  }
  assert.equal(new RateLimitError("1700000000").delayMs, 0);
  for (const header of ["999999999", "Fri, 01 Jan 2100 00:00:00 GMT"]) {
    assert.equal(new RateLimitError(header).delayMs, 86_400_000);
  }
});

test("a Unix time that the handler has turned into milliseconds is no pause of 57 years", () => {
  const { delayMs } = new RateLimitError(Date.now() + 600_000);
  assert.ok(delayMs > 0 && delayMs <= 600_000, `${delayMs}`);
  const delays = [1_700_000_000_000, 4e12, 1e300, 7 * 86_400_000]
    .map((ms) => new RateLimitError(ms).delayMs);
  assert.deepEqual(delays, [0, 86_400_000, 86_400_000, 7 * 86_400_000]);
  assert.throws(() => new RateLimitError(Infinity), { code: "invalid_option" });
});

test("a reset time is read from an ISO date, and from a number of Unix seconds", () => {
  const inAnHour = Date.now() + 3_600_000;
  const iso = new Date(inAnHour).toISOString();
  for (const reset of [iso, iso.replace("Z", ""), Math.floor(inAnHour / 1_000)]) {
    const before = Date.now();
    const { delayMs } = new RateLimitError(reset);
    const isUntilReset = delayMs <= inAnHour - before && delayMs >= inAnHour - 1_000 - Date.now();
    assert.ok(isUntilReset, `${reset} pauses for ${delayMs} ms`);
  }
  assert.equal(new RateLimitError("2020-01-01T00:00:00+02:00").delayMs, 0);
  assert.equal(new RateLimitError(Math.floor(Date.now() / 1_000) - 60).delayMs, 0);
});

test("a pause of some weeks is not mistaken for Unix seconds", () => {
  const twoDaysAheadInSeconds = Math.floor(Date.now() / 1_000) + 2 * 86_400;
  for (const ms of [15 * 86_400_000, 28 * 86_400_000, twoDaysAheadInSeconds]) {
    assert.equal(new RateLimitError(ms).delayMs, ms);
  }
});

test("a probe that times out keeps its place, and its late result is not that of its next run", () =>
  withFlow(
    {
      concurrency: { ...concurrency, max: 1 },
      circuitBreaker,
      maxAttempts: 9,
      handlerTimeoutMs: 100,
    },
    async ({ bq, clock, put, start, seen }) => {
      const runs: { n: unknown; signal: AbortSignal; end: () => void }[] = [];
      bq.handle(URN, ({ n }, { signal }) => {
        if (n === 0) throw new Error("opens the circuit");
        return new Promise<void>((end) => runs.push({ n, signal, end }));
      });
      await put("aaa");
      await start();
      while (runs.length < 2) await clock.advance(50);
      assert.deepEqual(runs.map(({ n, signal }) => [n, signal.aborted]), [[1, true], [1, false]]);
      runs[0]!.end();
      await clock.advance(0);
      assert.equal(seen.of("handled").length, 0);
      runs[1]!.end();
      await clock.advance(0);
      assert.deepEqual([seen.of("handled").length, runs.at(-1)!.n], [1, 2]);
    },
  ));

test("the next probe comes from another key, and the broken head keeps its place", () =>
  withFlow(
    { concurrency: { ...concurrency, max: 1 }, circuitBreaker, maxAttempts: 1 },
    async (fixture) => {
      const { bq, clock, put, start, seen } = fixture;
      const runs: unknown[] = [];
      bq.handle(
        URN,
        ({ n }) => (runs.push(n), (n as number) <= 1 && Promise.reject(new Error("no"))),
      );
      await put("xaab");
      await start();
      await clock.advance(2_000);
      // 0 opens the circuit and 1 fails as the probe. 3 closes it; 1 then fails for good, before 2.
      assert.deepEqual(runs, [0, 1, 3, 1]);
      await clock.advance(2_000);
      assert.deepEqual([runs, seen.of("deadLettered").length], [[0, 1, 3, 1, 2], 2]);
    },
  ));

test("the broken head of the only key takes its ordinary route after maxAttempts probes", () =>
  withFlow(
    { concurrency, circuitBreaker, maxAttempts: 3 },
    async ({ bq, clock, put, start, seen }) => {
      const runs: unknown[] = [];
      bq.handle(
        URN,
        (
          { n },
          { attempt },
        ) => (runs.push(`${n}.${attempt}`), n === 0 && Promise.reject(new Error("no"))),
      );
      await put("a");
      await start();
      await clock.advance(20_000);
      assert.deepEqual(runs, ["0.1", "0.2", "0.2", "0.2", "0.3", "0.3", "0.3"]);
      await put("a");
      await clock.advance(2_000);
      assert.deepEqual(
        [seen.of("deadLettered").length, seen.of("handled").length, bq.health().ok],
        [1, 1, true],
      );
    },
  ));

const MINUTE_MS = 60_000;
const SLOW_PROBES = { ...circuitBreaker, openMs: 5_000, maxOpenMs: 5_000 };

test("an outage gives up one ordered message, the next after ten minutes, and then after twenty", () =>
  withFlow(
    { concurrency, circuitBreaker: SLOW_PROBES, maxAttempts: 1 },
    async ({ bq, clock, put, start, seen }) => {
      let isDown = true;
      bq.handle(URN, () => isDown && Promise.reject(new Error("down")));
      await put("a".repeat(12));
      await start();
      const dead: Record<number, number> = {};
      for (const minute of [1, 10, 11, 30, 31]) {
        await clock.advance(minute * MINUTE_MS - clock.elapsed());
        dead[minute] = seen.of("deadLettered").length;
      }
      // The first one has opened the circuit.
      assert.deepEqual(dead, { 1: 2, 10: 2, 11: 3, 30: 3, 31: 4 });
      isDown = false;
      await clock.advance(MINUTE_MS);
      assert.equal(seen.of("handled").length, 8);
    },
  ));

test("two broken messages in a row end the open circuit, and the next outage begins without a wait", () =>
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
      assert.deepEqual(counts(), { dead: 2, handled: 0 });
      await clock.advance(MINUTE_MS);
      assert.deepEqual(counts(), { dead: 5, handled: 2 });
    },
  ));

test("without an order, no failed probe uses an attempt, however long the outage", async () => {
  for (const returnCounts of [false, true]) {
    const { transport, calls } = transportWithLatency({ policy: { returnCounts } });
    await withFlow({ transport, circuitBreaker }, async ({ bq, clock, put, start, seen }) => {
      let isDown = true;
      bq.handle(URN, () => isDown && Promise.reject(new Error("down")));
      await put(3);
      await start();
      await clock.advance(120_000);
      assert.equal(seen.of("released").length === 0, returnCounts);
      isDown = false;
      await clock.advance(3_000);
      assert.deepEqual([seen.of("failed").length, seen.of("handled").length, calls.unsettled], [
        1,
        3,
        0,
      ]);
    });
  }
});

test("pushed messages that a 429 keeps from running come again after its wait", () =>
  withFlow({}, async ({ bq, clock }) => {
    bq.handle(URN, () => Promise.reject(new RateLimitError(10_000)));
    const waits = (delayMs: number) => Array(2).fill({ status: "retry", delayMs });
    assert.deepEqual(
      await receiveMessages(bq, [{ body: DEFAULT_BODY }, { body: DEFAULT_BODY }]),
      waits(10_000),
    );
    await clock.advance(4_000);
    assert.deepEqual(
      await receiveMessages(bq, [{ body: DEFAULT_BODY }, { body: DEFAULT_BODY }]),
      waits(6_000),
    );
  }));
