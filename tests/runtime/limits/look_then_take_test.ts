/**
 * Tests that a queue's shared rate limits do not waste each other's starts
 * (`runtime/limits/look_then_take.ts`), nor those that a capped key cannot use (`limit_waits.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import type { RateLimitOptions, RateLimitStore } from "@bq/core/types";
import { key, URN, withFleet } from "../../features/companion/fleet_fixture.ts";
import { advanceUntilSettled } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { numbersBelow } from "../flow/latency_transport.ts";

const HOUR_MS = 3_600_000;
const PER_SECOND = { name: "second", max: 10, perMs: 1_000 };

for (
  const [title, hourly] of [
    ["an hourly quota", { name: "hour", max: 200, perMs: HOUR_MS }],
    ["each customer's hourly quota", { name: "hour", max: 100, perMs: HOUR_MS, key }],
    ["an hourly quota with a cost", { name: "hour", max: 200, perMs: HOUR_MS, cost: () => 1 }],
    ["many small hourly quotas", { name: "hour", max: 1, perMs: HOUR_MS, key }],
  ] as const
) {
  for (const roundTripMs of [2, 50]) {
    test(`a limit per second wastes none of ${title}, ${roundTripMs} ms away`, () =>
      withFleet(async (fleet) => {
        const customerCount = 200 / hourly.max;
        await fleet.publish(300, (n) => ({ key: `customer-${n % customerCount}`, ms: 10 }));
        const store = fleet.rateLimitStore(roundTripMs);
        const rateLimit = [{ ...hourly, store }, { ...PER_SECOND, store }];
        for (let n = 0; n < 3; n++) fleet.start({ concurrency: 10, rateLimit });
        await fleet.clock.advance(30_000);
        assert.equal(fleet.runs.length, 200);
      }));
  }
}

test("customers whose daily quota is used up waste none of the hourly quota of all", () =>
  withFleet(async (fleet) => {
    const store = fleet.rateLimitStore(2);
    const rateLimit = [
      { name: "all", max: 60, perMs: HOUR_MS, store },
      { name: "each", max: 1, perMs: 24 * HOUR_MS, key, store },
    ];
    for (let n = 0; n < 3; n++) fleet.start({ concurrency: 2, rateLimit });
    for (let customer = 0; customer < 60; customer++) {
      for (let n = 0; n < 3; n++) {
        await fleet.publish(1, () => ({ key: `customer-${customer}`, ms: 10 }));
        await fleet.clock.advance(50);
      }
    }
    assert.equal(new Set(fleet.runs.map(({ key }) => key)).size, 60);
  }));

test("an urgent message keeps its customer's quota while the lower queue uses up the total", () =>
  withFleet(async (fleet) => {
    await fleet.publish(400, (n) => ({ key: `free-${n}`, ms: 10 }), "free");
    const rateLimit = [
      { ...PER_SECOND, shared: true },
      { name: "hour", max: 1, perMs: HOUR_MS, key, shared: true },
    ];
    const { bq, work } = fleet.member({});
    void bq.handle(URN, work).run({ priority: ["paid", "free"], concurrency: 4, rateLimit });
    for (let n = 0; n < 10; n++) {
      await fleet.publish(1, () => ({ key: `paid-${n}`, ms: 10 }), "paid");
      await fleet.clock.advance(2_300);
    }
    assert.equal(fleet.runs.filter(({ queue }) => queue === "paid").length, 10);
  }));

test("a start under two limits with ample room takes one call of each", () =>
  withFleet(async (fleet) => {
    const remote = fleet.rateLimitStore(2);
    let callCount = 0;
    const store: RateLimitStore = { take: (...args) => (callCount++, remote.take(...args)) };
    const rateLimit: RateLimitOptions[] = [
      { name: "all", max: 1_000, perMs: 1_000, store },
      { name: "each", max: 1_000, perMs: HOUR_MS, key, store },
    ];
    fleet.start({ rateLimit });
    await fleet.publish(1, () => ({ key: "one", ms: 10 }));
    await fleet.clock.advance(1_000);
    callCount = 0;
    await fleet.publish(50, () => ({ key: "one", ms: 10 }));
    await fleet.clock.advance(5_000);
    assert.deepEqual([fleet.runs.length, callCount], [51, 100]);
  }));

test("a customer's refused messages do not return behind those of a customer at its cap", () =>
  withFleet(async (fleet) => {
    await fleet.publish(60, (n) => ({ key: "slow", ms: n < 2 ? 500 : 20_000 }));
    await fleet.publish(40, () => ({ key: "quick", ms: 10 }));
    fleet.start({
      concurrency: { max: 10, perKey: 2, key },
      rateLimit: { max: 4, perMs: 1_000, shared: true },
      retry: { maxLocalDelayMs: 0 },
    });
    await fleet.clock.advance(12_000);
    // In these 12 seconds the limit has 48 starts, and the slow customer can use four.
    assert.equal(fleet.runs.filter(({ key }) => key === "quick").length, 40);
  }));

for (const workerCount of [1, 4]) {
  for (
    const [title, total] of [["starts", { max: 20 }], ["tokens", {
      max: 2_000,
      cost: () => 100,
    }]] as const
  ) {
    test(`customers over their quota waste no ${title} of the total in ${workerCount} workers`, () =>
      withFleet(async (fleet) => {
        await fleet.publish(900, (n) => ({ key: `customer-${Math.floor(n / 20)}`, ms: 10 }));
        const store = fleet.rateLimitStore(2);
        const rateLimit = [
          { name: "all", perMs: 1_000, store, ...total },
          { name: "each", max: 5, perMs: 60_000, key, store },
        ];
        for (let n = 0; n < workerCount; n++) fleet.start({ concurrency: 10, rateLimit });
        await fleet.clock.advance(10_000);

        // In these ten seconds the total has room for 200 messages.
        const { length } = fleet.runs;
        assert.ok(length >= 180 && length <= 200, `${length} starts`);
        const byCustomer = Map.groupBy(fleet.runs, ({ key }) => key);
        assert.equal(Math.max(...byCustomer.values().map(({ length }) => length)), 5);
      }));
  }
}

test("a start that a key could not use is not kept for a message that comes much later", () =>
  withFleet(async (fleet) => {
    const store = fleet.rateLimitStore(2);
    const rateLimit = [
      { name: "all", max: 2, perMs: 10_000, store },
      { name: "each", max: 1, perMs: HOUR_MS, key, store },
    ];
    // Another process has used this customer's quota, so the worker learns of it only by asking.
    const other = fleet.start({ rateLimit });
    await fleet.publish(1, () => ({ key: "spent", ms: 0 }));
    await fleet.clock.advance(11_000);
    await advanceUntilSettled(other.bq.close(), fleet.clock);
    fleet.start({ concurrency: 4, rateLimit });
    await fleet.publish(1, () => ({ key: "spent", ms: 0 }));
    await fleet.clock.advance(9_000);
    await fleet.publish(6, (n) => ({ key: `new-${n}`, ms: 0 }));
    await fleet.clock.advance(40_000);

    const startsMs = fleet.runs.map(({ fromMs }) => fromMs);
    assert.equal(startsMs.length, 7);
    assert.ok(startsMs.slice(2).every((atMs, n) => atMs - startsMs[n]! >= 10_000), `${startsMs}`);
  }));

test("a lower queue in another worker respects the claim on a key that is asked after the total", () =>
  withFleet(async (fleet) => {
    await fleet.publish(60, () => ({ key: "both", ms: 10 }), "free");
    const store = fleet.rateLimitStore(10);
    const rateLimit = [
      { name: "all", max: 100, perMs: 1_000, store },
      { name: "each", max: 2, perMs: 2_000, key, store },
    ];
    for (let n = 0; n < 4; n++) {
      const { bq, work } = fleet.member({});
      void bq.handle(URN, work).run({ priority: ["paid", "free"], concurrency: 4, rateLimit });
    }
    for (let n = 1; n <= 4; n++) {
      await fleet.clock.advance(2_300);
      await fleet.publish(1, () => ({ key: "both", ms: 10 }), "paid");
      await fleet.clock.advance(2_200);
      assert.equal(fleet.runs.filter(({ queue }) => queue === "paid").length, n);
    }
  }));

test("a customer's burst takes no more of a long total than its own quota admits", () =>
  withFleet(async (fleet) => {
    const store = fleet.rateLimitStore(2);
    const rateLimit = [
      { name: "all", max: 10, perMs: 60_000, store },
      { name: "each", max: 2, perMs: HOUR_MS, key, store },
    ];
    await fleet.publish(10, () => ({ key: "busy", ms: 10 }));
    fleet.start({ concurrency: 10, rateLimit });
    await fleet.clock.advance(1_000);
    await fleet.publish(8, (n) => ({ key: `small-${n}`, ms: 10 }));
    await fleet.clock.advance(1_000);
    assert.equal(fleet.runs.length, 10);
  }));

for (const totalPerMs of [1_000, 6_000]) {
  test(`a key at its limit keeps its order under a total per ${totalPerMs} ms`, () =>
    withFleet(async (fleet) => {
      const store = fleet.rateLimitStore(2);
      const rateLimit = [
        { name: "all", max: 100, perMs: totalPerMs, store },
        { name: "each", max: 5, perMs: 7_000, key, store },
      ];
      await fleet.publish(20, () => ({ key: "busy", ms: 10 }));
      fleet.start({ concurrency: 10, rateLimit });
      await fleet.clock.advance(25_000);
      assert.deepEqual(fleet.runs.map(({ n }) => n), numbersBelow(20));
    }));
}
