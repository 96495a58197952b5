/**
 * Tests how a worker reports a stall (`runtime/worker/stall_watch.ts`).
 *
 * A queue is _stalled_ if messages are waiting, but none has started for `stallAfterMs`, which is
 * 60 s by default. The `stalled` event, `health()` and the `bq_stalled_seconds` metric each report
 * why, and since when.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import {
  type BabelQueueOptions,
  ConnectionError,
  DependencyError,
  monitor,
  RateLimitError,
} from "@bq/core";
import type { StallReason } from "@bq/core/types";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { withOverrides } from "../../../features/testing/suite/checked_transport.ts";
import { transportWithLatency } from "../flow/latency_transport.ts";
import { type FlowFixture, withFlow } from "../flow/fixture.ts";
import { hangForever } from "../scripted.ts";

const HOUR_MS = 3_600_000;
const rejectsWith = (error: Error) => () => Promise.reject(error);
const sharedRateLimit = (take: () => Promise<{ taken: number; left: number; waitMs: number }>) => ({
  rateLimit: { max: 1, perMs: HOUR_MS, store: { take } },
});

interface StallCase {
  readonly when: string;
  readonly reason: StallReason;
  readonly options: BabelQueueOptions;
  readonly handler: () => unknown;
}

const STALLS: readonly StallCase[] = [
  {
    when: "every handler hangs",
    reason: "handlersBusy",
    options: { concurrency: 2 },
    handler: hangForever,
  },
  {
    when: "a hung handler blocks the only key",
    reason: "blocked",
    options: { concurrency: { max: 5, perKey: 1, key: () => "one" } },
    handler: hangForever,
  },
  {
    when: "a local rate limit is used up",
    reason: "rateLimit",
    options: { rateLimit: { max: 1, perMs: HOUR_MS } },
    handler: () => {},
  },
  {
    when: "a shared rate limit is used up",
    reason: "rateLimit",
    options: sharedRateLimit(() => Promise.resolve({ taken: 0, left: 0, waitMs: HOUR_MS })),
    handler: () => {},
  },
  {
    when: "the rate limit's store is down",
    reason: "rateLimitStore",
    options: sharedRateLimit(rejectsWith(new Error("down"))),
    handler: () => {},
  },
  {
    when: "a handler throws RateLimitError",
    reason: "retryAfter",
    options: {},
    handler: rejectsWith(new RateLimitError(HOUR_MS)),
  },
  {
    when: "the circuit breaker is open",
    reason: "circuitOpen",
    options: { circuitBreaker: { window: 1 } },
    handler: rejectsWith(new Error("down")),
  },
  {
    when: "a handler throws DependencyError",
    reason: "dependency",
    options: {},
    handler: rejectsWith(new DependencyError("down")),
  },
];

for (const { when, reason, options, handler } of STALLS) {
  test(`a stall is reported as '${reason}' when ${when}`, () =>
    withFlow(options, async ({ bq, clock, put, start, seen }) => {
      const fetchMonitor = monitor(bq, { queues: [] });
      bq.handle(URN, handler);
      await put(10);
      const startedAtMs = clock.now();
      await start();
      await clock.advance(59_000);
      assert.deepEqual(seen.of("stalled"), []);
      assert.equal(bq.health().queues[0]!.stalled, undefined);

      // The worker checks once a second, so at 120 s the stall is 119 or 120 s old.
      await clock.advance(61_000);
      const { stalled } = bq.health().queues[0]!;
      assert.equal(stalled?.reason, reason);
      const beganAfterMs = stalled.sinceMs - startedAtMs;
      assert.ok(beganAfterMs <= 1_000, `the stall began ${beganAfterMs} ms after the start`);
      assert.deepEqual(seen.of("stalled"), [{
        level: "warn",
        type: "stalled",
        queue: "shop",
        ...stalled,
      }]);
      const metrics = await (await fetchMonitor(new Request("http://host/metrics"))).text();
      assert.match(
        metrics,
        new RegExp(`^bq_stalled_seconds{queue="shop",reason="${reason}"} 1(19|20)$`, "m"),
      );
      assert.equal((await fetchMonitor(new Request("http://host/live"))).status, 200);
    }));
}

/** Asserts that the `stalled` event, `health()` and the metric all report `reason`. */
async function assertStallReason({ bq, seen }: FlowFixture, reason: StallReason): Promise<void> {
  const response = await monitor(bq, { queues: [] })(new Request("http://host/metrics"));
  const metric = /^bq_stalled_seconds{.*reason="(\w+)"/m.exec(await response.text())?.[1];
  const event = seen.of("stalled")[0]?.reason;
  const health = bq.health().queues[0]!.stalled?.reason;
  assert.deepEqual({ event, health, metric }, { event: reason, health: reason, metric: reason });
}

test("a stall is reported as 'manual' after pause()", () =>
  withFlow({}, async (fixture) => {
    const { bq, clock, put, start } = fixture;
    bq.handle(URN, () => {}).pause();
    await put(1);
    await start();
    await clock.advance(65_000);
    await assertStallReason(fixture, "manual");
  }));

test("a stall is reported as 'batch' while a batch waits to fill", () =>
  withFlow({}, async (fixture) => {
    const { bq, clock, put, start } = fixture;
    bq.handleBatch(URN, () => {}, { maxWaitMs: HOUR_MS });
    await put(1);
    await start();
    await clock.advance(65_000);
    await assertStallReason(fixture, "batch");
  }));

test("a stall is reported as 'suspect' when a message that may have crashed a worker hangs", () => {
  const { transport } = transportWithLatency({ marks: () => ({ crashes: 1 }) });
  return withFlow({ transport, concurrency: 5 }, async (fixture) => {
    const { bq, clock, put, start } = fixture;
    bq.handle(URN, hangForever);
    await put(3);
    await start();
    await clock.advance(65_000);
    await assertStallReason(fixture, "suspect");
  });
});

test("a stall is reported as 'connection' when every receive fails", () => {
  const { transport: inner } = transportWithLatency();
  const subscribe: typeof inner.subscribe = async (...args) =>
    withOverrides(await inner.subscribe(...args), {
      receive: rejectsWith(new ConnectionError("down")),
    });
  return withFlow({ transport: withOverrides(inner, { subscribe }) }, async (fixture) => {
    const { bq, clock, put, start } = fixture;
    bq.handle(URN, () => {});
    await put(1);
    await start();
    await clock.advance(65_000);
    await assertStallReason(fixture, "connection");
  });
});

test("a slow handler causes a stall only once another message waits, and only until that message starts", () =>
  withFlow({}, async ({ bq, clock, put, start, seen }) => {
    bq.handle(URN, () => clock.sleep(600_000));
    await put(1);
    await start();
    await clock.advance(300_000);
    assert.deepEqual(seen.of("stalled"), []);

    // A second message waits from 300 s until the first handler finishes at 600 s.
    await put(1);
    await clock.advance(302_000);
    assert.equal(seen.of("stalled").length, 1);
    assert.equal(seen.of("stallEnded").length, 1);
    assert.equal(bq.health().queues[0]!.stalled, undefined);

    // Let the second handler finish.
    await clock.advance(600_000);
  }));

test("a message that is retried in place endlessly is reported as 'blocked', even while other messages run", () => {
  const { transport } = transportWithLatency({ policy: { retry: "impossible" } });
  const options = { transport, concurrency: 2, maxAttempts: 1_000, retry: { baseMs: 1_000 } };
  return withFlow(options, async ({ bq, clock, put, start, seen }) => {
    bq.handle(URN, ({ n }) => n === 0 ? Promise.reject(new Error("no")) : clock.sleep(500));
    await put(1_000);
    await start();
    await clock.advance(65_000);
    assert.deepEqual(seen.of("stalled").map(({ reason }) => reason), ["blocked"]);
  });
});

test("monitor() rejects a maxStallMs below the client's stallAfterMs", () =>
  withFlow({}, ({ bq }) => {
    assert.throws(() => monitor(bq, { maxStallMs: 1_000 }), /at least the client's stallAfterMs/);
    return Promise.resolve();
  }));

test("/live returns 503 once handlers have hung for maxStallMs, and only if that option is set", () =>
  withFlow({}, async ({ bq, clock, put, start }) => {
    const fetchMonitor = monitor(bq, { maxStallMs: 300_000 });
    const fetchLive = () => fetchMonitor(new Request("http://host/live"));
    bq.handle(URN, hangForever);
    await put(2);
    await start();
    await clock.advance(200_000);
    assert.equal((await fetchLive()).status, 200);
    await clock.advance(200_000);
    const response = await fetchLive();
    assert.equal(response.status, 503);
    assert.match(await response.text(), /no handler on 'shop' has finished in the last \d+ ms/);

    const fetchDefaultMonitor = monitor(bq, { queues: [] });
    assert.equal((await fetchDefaultMonitor(new Request("http://host/live"))).status, 200);
  }));
