/**
 * Tests that workers fill a quota although their broker and their stores are far away
 * (`runtime/flow/head_start.ts`, `permit_waits.ts` and `shared_limit.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { type BabelQueueOptions, RateLimitError, type RunOptions } from "@bq/core";
import { withOverrides } from "../../../features/testing/suite/checked_transport.ts";
import {
  type Fleet,
  key,
  keyPeakOf,
  meanOf,
  type Member,
  peakOf,
  URN,
  withFleet,
} from "../../features/companion/fleet_fixture.ts";
import { test } from "../../fixtures/harness.ts";

const PERIOD_MS = 1_000;
const WARM_UP_MS = 3_000;
const PERIODS = 15;
const CAPPED = { max: 4, key, shared: { max: 6, perKey: 2 } };

/** Moves the broker and the companion away, and returns the count of the received messages. */
function moveAway(fleet: Fleet, roundTripMs: number): { count: number } {
  const received = { count: 0 };
  fleet.network = ({ apply }) => fleet.callAway(roundTripMs, apply);
  fleet.wrapTransport = (transport) =>
    withOverrides(transport, {
      size: (...args) => fleet.callAway(roundTripMs, () => transport.size!(...args)),
      async subscribe(...args) {
        const subscription = await transport.subscribe(...args);
        return withOverrides(subscription, {
          async receive(max, waitMs) {
            const found = await fleet.callAway(
              roundTripMs,
              () => subscription.receive(max, waitMs),
            );
            received.count += found.length;
            return found;
          },
        });
      },
    });
  return received;
}

function start(fleet: Fleet, run: RunOptions, options: BabelQueueOptions = {}): Member {
  const member = fleet.member(options);
  void member.bq.handle(URN, member.work).run({ queues: run.priority ?? ["free"], ...run });
  return member;
}

/** Runs the fleet, and asserts that it uses 90 to 100 % of a quota of `max` in each period. */
async function assertFillsQuota(fleet: Fleet, max: number): Promise<void> {
  await fleet.clock.advance(WARM_UP_MS + PERIODS * PERIOD_MS);
  const startsMs = fleet.runs.map(({ fromMs }) => fromMs);
  const count = startsMs.filter((atMs) => atMs >= WARM_UP_MS).length;
  assert.ok(count >= 0.9 * max * PERIODS, `${count} of ${max * PERIODS} starts`);
  const shortestMs = Math.min(...startsMs.slice(max).map((atMs, n) => atMs - startsMs[n]!));
  assert.ok(shortestMs >= PERIOD_MS, `${max + 1} starts within ${shortestMs} ms`);
}

const COMBINATIONS: Record<string, { limit?: object; run: RunOptions }> = {
  "a strict order": { run: { priority: ["paid", "free"], concurrency: 4 } },
  "shared caps": { run: { concurrency: CAPPED } },
  "a strict order and shared caps": { run: { priority: ["paid", "free"], concurrency: CAPPED } },
  "shared caps, by key": { limit: { key, max: 2 }, run: { concurrency: CAPPED } },
  "shared caps, by cost": { limit: { cost: () => 100, max: 1_000 }, run: { concurrency: CAPPED } },
};

for (const [title, { limit, run }] of Object.entries(COMBINATIONS)) {
  test(`three workers fill a shared quota from 30 ms away, with ${title}`, () =>
    withFleet(async (fleet) => {
      moveAway(fleet, 30);
      await fleet.publish(260, (n) => ({ key: `customer-${n % 5}`, ms: 10 }), "free");
      const rateLimit = { max: 10, perMs: PERIOD_MS, store: fleet.rateLimitStore(30), ...limit };
      for (let n = 0; n < 3; n++) start(fleet, { ...run, rateLimit });
      await assertFillsQuota(fleet, 10);
      assert.ok(peakOf(fleet.runs) <= 6 || run.concurrency !== CAPPED);
      assert.ok(keyPeakOf(fleet.runs) <= 2 || run.concurrency !== CAPPED);
    }));
}

test("a worker fills its own quota from 30 ms away, with a strict order and shared caps", () =>
  withFleet(async (fleet) => {
    moveAway(fleet, 30);
    await fleet.publish(150, (n) => ({ key: `customer-${n % 5}`, ms: 10 }), "free");
    const rateLimit = { max: 4, perMs: PERIOD_MS };
    start(fleet, { priority: ["paid", "free"], concurrency: CAPPED, rateLimit });
    await assertFillsQuota(fleet, 4);
  }));

test("one worker fills a quota of more starts than it can make calls to the store", () =>
  withFleet(async (fleet) => {
    await fleet.publish(1_700, () => ({ ms: 10 }), "free");
    const rateLimit = { max: 90, perMs: PERIOD_MS, store: fleet.rateLimitStore(20) };
    start(fleet, { concurrency: 50, rateLimit });
    await assertFillsQuota(fleet, 90);
  }));

for (
  const [title, roundTripMs, perMs, options, expectedCount] of [
    ["its broker is near", 2, PERIOD_MS, {}, 0],
    ["the period is long", 100, 60_000, {}, 0],
    ["no message may wait in it", 100, PERIOD_MS, { retry: { maxLocalDelayMs: 0 } }, 0],
    ["its broker is far away", 100, PERIOD_MS, {}, 1],
  ] as const
) {
  test(`a worker holds ${expectedCount ? "a" : "no"} message beyond its quota if ${title}`, () =>
    withFleet(async (fleet) => {
      const received = moveAway(fleet, roundTripMs);
      await fleet.publish(100, () => ({ ms: 10 }), "free");
      start(fleet, { concurrency: 5, rateLimit: { max: 5, perMs } }, options);
      await fleet.clock.advance(6.9 * perMs);
      assert.equal(received.count - fleet.runs.length, expectedCount);
    }));
}

test("a distant worker receives nothing ahead during the pause after an HTTP 429", () =>
  withFleet(async (fleet) => {
    const received = moveAway(fleet, 100);
    await fleet.publish(100, () => ({ ms: 10 }), "free");
    const { bq, work } = fleet.member({});
    void bq.handle(URN, async (data) => {
      await work(data);
      if (fleet.runs.length === 30) throw new RateLimitError(20_000);
    }).run({ queue: "free", concurrency: 5, rateLimit: { max: 5, perMs: PERIOD_MS } });
    await fleet.clock.advance(8_000);
    const before = [received.count, fleet.runs.length];
    await fleet.clock.advance(15_000);
    assert.deepEqual([received.count, fleet.runs.length], before);
  }));

test("an empty higher queue takes no message long before its worker's own limit admits it", () =>
  withFleet(async (fleet) => {
    const received = moveAway(fleet, 100);
    await fleet.publish(20, () => ({ ms: 10 }), "free");
    const rateLimit = { max: 1, perMs: 5_000 };
    start(fleet, { priority: ["paid", "free"], rateLimit }, { pollTimeoutMs: 200 });
    await fleet.clock.advance(2_000);
    await fleet.publish(1, () => ({ ms: 10 }), "paid");
    await fleet.clock.advance(1_500);
    assert.equal(received.count, 1);

    await fleet.clock.advance(3_000);
    assert.deepEqual(fleet.runs.map(({ queue }) => queue), ["free", "paid"]);
  }));

test("a queue with a short period leaves a cap's idle permits to another queue", () =>
  withFleet(async (fleet) => {
    moveAway(fleet, 50);
    await fleet.publish(300, () => ({ ms: 10 }), "free");
    await fleet.publish(700, () => ({ ms: 200 }), "other");
    const concurrency = { max: 6, shared: { max: 6, name: "database" } };
    const rateLimit = { max: 1, perMs: 100, store: fleet.rateLimitStore(50) };
    for (let n = 0; n < 2; n++) start(fleet, { concurrency, rateLimit });
    start(fleet, { queues: ["other"], concurrency });
    await fleet.clock.advance(20_000);

    // Even shares would give the third worker two permits.
    const running = meanOf(fleet.runs.filter(({ queue }) => queue === "other"), 2_000, 20_000);
    assert.ok(running >= 3, `${running} handlers ran on average`);
  }));
