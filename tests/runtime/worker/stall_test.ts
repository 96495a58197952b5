/**
 * No stall is silent: `health()`, an event and a metric say why and since when.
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
import { transportWithLatency } from "../flow/distant.ts";
import { type FlowFixture, withFlow } from "../flow/fixture.ts";
import { hangForever } from "../scripted.ts";

const HOUR = 3_600_000;
const fail = (error: Error) => () => Promise.reject(error);
const store = (take: () => Promise<{ taken: number; left: number; waitMs: number }>) => ({
  rateLimit: { max: 1, perMs: HOUR, store: { take } },
});

const STALLS: readonly [StallReason, BabelQueueOptions, () => unknown][] = [
  ["handlersBusy", { concurrency: 2 }, hangForever],
  ["blocked", { concurrency: { max: 5, perKey: 1, key: () => "one" } }, hangForever],
  ["rateLimit", { rateLimit: { max: 1, perMs: HOUR } }, () => {}],
  ["rateLimit", store(() => Promise.resolve({ taken: 0, left: 0, waitMs: HOUR })), () => {}],
  ["rateLimitStore", store(fail(new Error("down"))), () => {}],
  ["retryAfter", {}, fail(new RateLimitError(HOUR))],
  ["circuitOpen", { circuitBreaker: { window: 1 } }, fail(new Error("down"))],
  ["dependency", {}, fail(new DependencyError("down"))],
];

for (const [reason, options, handler] of STALLS) {
  test(`a stall is reported: ${reason}, with ${Object.keys(options)}`, () =>
    withFlow(options, async ({ bq, clock, put, start, seen }) => {
      const ask = monitor(bq, { queues: [] });
      bq.handle(URN, handler);
      await put(10);
      const zeroMs = clock.now();
      await start();
      await clock.advance(59_000);
      assert.deepEqual([seen.of("stalled"), bq.health().queues[0]!.stalled], [[], undefined]);
      await clock.advance(61_000);
      const { stalled } = bq.health().queues[0]!;
      assert.equal(stalled?.reason, reason);
      assert.ok(stalled.sinceMs - zeroMs <= 1_000, `${stalled.sinceMs - zeroMs}`);
      assert.deepEqual(seen.of("stalled"), [{
        level: "warn",
        type: "stalled",
        queue: "shop",
        ...stalled,
      }]);
      const metrics = await (await ask(new Request("http://host/metrics"))).text();
      assert.match(
        metrics,
        new RegExp(`^bq_stalled_seconds{queue="shop",reason="${reason}"} 1(19|20)$`, "m"),
      );
      assert.equal((await ask(new Request("http://host/live"))).status, 200);
    }));
}

/** Returns the reason of a stall in the event, in `health()` and in the metric. */
async function reasonsOf({ bq, seen }: FlowFixture): Promise<unknown[]> {
  const answer = await monitor(bq, { queues: [] })(new Request("http://host/metrics"));
  const metric = /^bq_stalled_seconds{.*reason="(\w+)"/m.exec(await answer.text())?.[1];
  return [seen.of("stalled")[0]?.reason, bq.health().queues[0]!.stalled?.reason, metric];
}

test("a stall is reported: manual", () =>
  withFlow({}, async (fixture) => {
    const { bq, clock, put, start } = fixture;
    bq.handle(URN, () => {}).pause();
    await put(1);
    await start();
    await clock.advance(65_000);
    assert.deepEqual(await reasonsOf(fixture), Array(3).fill("manual"));
  }));

test("a stall is reported: batch", () =>
  withFlow({}, async (fixture) => {
    const { bq, clock, put, start } = fixture;
    bq.handleBatch(URN, () => {}, { maxWaitMs: HOUR });
    await put(1);
    await start();
    await clock.advance(65_000);
    assert.deepEqual(await reasonsOf(fixture), Array(3).fill("batch"));
  }));

test("a stall is reported: suspect", () => {
  const { transport } = transportWithLatency({ marks: () => ({ crashes: 1 }) });
  return withFlow({ transport, concurrency: 5 }, async (fixture) => {
    const { bq, clock, put, start } = fixture;
    bq.handle(URN, hangForever);
    await put(3);
    await start();
    await clock.advance(65_000);
    assert.deepEqual(await reasonsOf(fixture), Array(3).fill("suspect"));
  });
});

test("a stall is reported: connection", () => {
  const { transport: inner } = transportWithLatency();
  const subscribe: typeof inner.subscribe = async (...args) =>
    withOverrides(await inner.subscribe(...args), { receive: fail(new ConnectionError("down")) });
  return withFlow({ transport: withOverrides(inner, { subscribe }) }, async (fixture) => {
    const { bq, clock, put, start } = fixture;
    bq.handle(URN, () => {});
    await put(1);
    await start();
    await clock.advance(65_000);
    assert.deepEqual(await reasonsOf(fixture), Array(3).fill("connection"));
  });
});

test("a long handler is no stall while no message waits, and a stall ends with the next start", () =>
  withFlow({}, async ({ bq, clock, put, start, seen }) => {
    bq.handle(URN, () => clock.sleep(600_000));
    await put(1);
    await start();
    await clock.advance(300_000);
    assert.deepEqual(seen.of("stalled"), []);
    await put(1);
    await clock.advance(302_000);
    assert.deepEqual([seen.of("stalled").length, seen.of("stallEnded").length], [1, 1]);
    assert.equal(bq.health().queues[0]!.stalled, undefined);
    await clock.advance(600_000);
  }));

test("a message that is returned without an end is a stall, while others go on", () => {
  const writeFailed = { kind: "return", localDelayMs: 1_000 } as const;
  const { transport } = transportWithLatency({ policy: { retry: "impossible", writeFailed } });
  return withFlow({ transport, concurrency: 2 }, async ({ bq, clock, put, start, seen }) => {
    bq.handle(URN, ({ n }) => n === 0 ? Promise.reject(new Error("no")) : clock.sleep(500));
    await put(1_000);
    await start();
    await clock.advance(65_000);
    assert.deepEqual(seen.of("stalled").map(({ reason }) => reason), ["blocked"]);
  });
});

test("/live fails for handlers that hang only by the option maxStallMs", () =>
  withFlow({}, async ({ bq, clock, put, start }) => {
    assert.throws(() => monitor(bq, { maxStallMs: 1_000 }), /at least the client's stallAfterMs/);
    const ask = monitor(bq, { maxStallMs: 300_000 });
    const live = () => ask(new Request("http://host/live"));
    bq.handle(URN, hangForever);
    await put(2);
    await start();
    await clock.advance(200_000);
    assert.equal((await live()).status, 200);
    await clock.advance(200_000);
    const answer = await live();
    assert.equal(answer.status, 503);
    assert.match(await answer.text(), /no handler on 'shop' has finished in the last \d+ ms/);
  }));
