/**
 * Tests `priority` under several rate limits without a key (`runtime/priority/rate_claim.ts` and
 * `quota_shares.ts`). Two workers serve the queues `paid` and `free`, on the fake clock.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { RateLimitError, type RunOptions } from "@bq/core";
import { statuses } from "@bq/core/operations";
import { type Fleet, key, URN, withFleet } from "../../features/companion/fleet_fixture.ts";
import { advanceUntilSettled } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const WEIGHTS = { paid: 9, free: 1 };
const STRICT = ["paid", "free"];
const ORDERS = { "a strict order": STRICT, weights: WEIGHTS };
const QUOTA = { name: "quota", max: 30, perMs: 15_000, shared: true };
const BURST = { name: "burst", max: 20, perMs: 1_000, shared: true };
const TOKENS = { name: "tokens", max: 30_000, perMs: 15_000, shared: true, cost: () => 1_000 };
const DAILY = { name: "daily", max: 50_000, perMs: 86_400_000, shared: true };
const ONE_PER_KEY = { max: 10, perKey: 1, key };

function startWorkers(fleet: Fleet, count: number, run: RunOptions): void {
  for (let n = 0; n < count; n++) {
    const { bq, work } = fleet.member({});
    void bq.handle(URN, work).run(run);
  }
}

function startsOf(fleet: Fleet, queue: string, fromMs: number): number {
  return fleet.runs.filter((run) => run.queue === queue && run.fromMs >= fromMs).length;
}

const TWO_TIERS = [
  { what: "weights, a quota and a burst limit", rateLimit: [QUOTA, BURST], minPaid: 81 },
  { what: "weights, a burst limit and a quota", rateLimit: [BURST, QUOTA], minPaid: 81 },
  { what: "weights, and three limits with a cost", rateLimit: [BURST, TOKENS, DAILY], minPaid: 76 },
  {
    what: "weights, and local limits",
    rateLimit: [{ ...BURST, shared: false }, { ...QUOTA, shared: false }],
    workerCount: 1,
    minPaid: 81,
  },
  { what: "a strict order", priority: STRICT, rateLimit: [BURST, QUOTA], minPaid: 90 },
];

for (const { what, priority = WEIGHTS, rateLimit, workerCount = 2, minPaid } of TWO_TIERS) {
  test(`a capped paying tenant gets at least ${minPaid} of 90 starts, with ${what}`, () =>
    withFleet(async (fleet) => {
      await fleet.publish(150, (n) => ({ key: `free-${n % 5}`, ms: 500 }), "free");
      await fleet.publish(120, () => ({ key: "paying", ms: 500 }), "paid");
      const concurrency = { max: 10, key, shared: { perKey: 3 } };
      startWorkers(fleet, workerCount, { priority, concurrency, rateLimit });
      await fleet.clock.advance(59_500);

      // Claims begin with the first refusal, so only the three periods after the first count.
      const later = fleet.runs.slice(QUOTA.max);
      const paid = later.filter(({ queue }) => queue === "paid").length;
      assert.ok(paid >= minPaid && later.length <= 90, `${paid} of ${later.length} are paid`);
    }));
}

test("the lighter queue gets its share of a limit per second while an hourly one is half used", () =>
  withFleet(async (fleet) => {
    const hourly = { name: "hourly", max: 400, perMs: 3_600_000, shared: true };
    await fleet.publish(400, () => ({ ms: 100 }), "free");
    const rateLimit = [hourly, { ...BURST, max: 5 }];
    startWorkers(fleet, 2, { priority: WEIGHTS, concurrency: 5, rateLimit });
    await fleet.clock.advance(45_000);
    await fleet.publish(200, () => ({ ms: 100 }), "paid");
    await fleet.clock.advance(24_000);

    // The last 20 s have 100 starts.
    const [paid, free] = [startsOf(fleet, "paid", 49_000), startsOf(fleet, "free", 49_000)];
    assert.ok(paid + free >= 90 && free >= 5 && free <= 20, `${paid} paid and ${free} free starts`);
  }));

for (const [order, priority] of Object.entries(ORDERS)) {
  test(`an HTTP 429 reserves no part of a quota that has room, with ${order}`, () =>
    withFleet(async (fleet) => {
      const { bq, work } = fleet.member({});
      let hasThrown = false;
      bq.handle(URN, (data, ctx) => {
        if (hasThrown || ctx.queue === "paid") return work(data, ctx);
        hasThrown = true;
        throw new RateLimitError(1_000);
      });
      const rateLimit = [BURST, { ...QUOTA, max: 120, perMs: 60_000 }];
      await fleet.publish(50, () => ({ key: "paying", ms: 500 }), "paid");
      void bq.run({ priority, concurrency: ONE_PER_KEY, rateLimit });
      await fleet.clock.advance(2_000);
      await fleet.publish(30, (n) => ({ key: `free-${n}`, ms: 0 }), "free");
      await fleet.clock.advance(8_000);

      assert.equal(startsOf(fleet, "free", 0), 30);
    }));

  test(`a claim keeps only a minute's part of a longer quota, with ${order}`, () =>
    withFleet(async (fleet) => {
      const rateLimit = [BURST, { ...QUOTA, max: 100, perMs: 180_000 }];
      startWorkers(fleet, 1, { priority, concurrency: ONE_PER_KEY, rateLimit });
      // The quota is used up at once, and refuses paid work a minute later.
      await fleet.publish(1, () => ({ key: "paying", ms: 2_000 }), "paid");
      await fleet.publish(99, (n) => ({ key: `free-${n}`, ms: 100 }), "free");
      await fleet.clock.advance(60_000);
      await fleet.publish(40, () => ({ key: "paying", ms: 2_000 }), "paid");
      // All of it is back after three minutes. The paying key could use 90 starts in a period.
      await fleet.clock.advance(130_000);
      await fleet.publish(40, (n) => ({ key: `free-${n}`, ms: 100 }), "free");
      await fleet.clock.advance(10_000);

      assert.equal(startsOf(fleet, "free", 190_000), 40);
    }));
}

test("a queue's status names the limit that binds it, and its share", () =>
  withFleet(async (fleet) => {
    for (const queue of STRICT) await fleet.publish(150, () => ({ ms: 1_000 }), queue);
    const rateLimit = [{ ...QUOTA, name: "requests", max: 500 }, TOKENS];
    startWorkers(fleet, 2, { priority: WEIGHTS, concurrency: 10, rateLimit });
    const { bq } = fleet.member({});
    await fleet.clock.advance(20_000);

    for (let look = 0; look < 10; look++) {
      await fleet.clock.advance(3_000);
      const [free] = await advanceUntilSettled(statuses(bq, { queues: ["free"] }), fleet.clock);
      const { reason } = free!.status;
      assert.match(reason, /the rate limit 'tokens' of /);
      assert.doesNotMatch(reason, /'requests'/);
      assert.match(reason, /shares the limit with 'paid', and gets 1 of 10 starts while all have/);
    }
  }));
