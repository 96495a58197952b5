/**
 * Tests `priority` together with caps and rate limits (`runtime/priority/key_permits.ts`,
 * `rate_claim.ts` and `runtime/limits/key_claims.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import type { RunOptions } from "@bq/core";
import { withOverrides } from "../../../features/testing/suite/checked_transport.ts";
import {
  type Fleet,
  key,
  keyPeakOf,
  meanOf,
  type Member,
  URN,
  withFleet,
} from "../../features/companion/fleet_fixture.ts";
import { test } from "../../fixtures/harness.ts";
import { Chance } from "../../simulation/chance.ts";

const STRICT = ["paid", "free"];
const ORDERS = { "a strict order": STRICT, weights: { paid: 4, free: 1 } };

function start(fleet: Fleet, run: RunOptions): Member {
  const member = fleet.member({});
  void member.bq.handle(URN, member.work).run(run);
  return member;
}

function startsOf(fleet: Fleet, queue: string, fromMs: number): number {
  return fleet.runs.filter((run) => run.queue === queue && run.fromMs >= fromMs).length;
}

for (const [order, priority] of Object.entries(ORDERS)) {
  for (const shared of [undefined, { max: 8 }, { perKey: 3 }]) {
    test(`perKey counts in all queues, with ${order} and the caps ${JSON.stringify(shared)}`, () =>
      withFleet(async (fleet) => {
        for (const queue of STRICT) {
          await fleet.publish(30, (n) => ({ key: `account-${n % 3}`, ms: 100 + n }), queue);
        }
        const concurrency = { max: 10, perKey: 1, key, ...shared && { shared } };
        const { bq } = start(fleet, { priority, concurrency });
        await fleet.clock.advance(4_000);

        assert.equal(fleet.runs.length, 60);
        assert.equal(keyPeakOf(fleet.runs), 1);
        for (const line of Map.groupBy(fleet.runs, (run) => run.queue + run.key).values()) {
          assert.deepEqual(line, line.toSorted((a, b) => a.n - b.n));
        }
        assert.equal("shared" in bq.health().queues[0]!, shared !== undefined);
      }));
  }

  for (const shared of [false, true]) {
    const limit = shared ? "shared" : "local";
    test(`a capped queue leaves the rest of a ${limit} rate to the other, with ${order}`, () =>
      withFleet(async (fleet) => {
        await fleet.publish(60, () => ({ key: "paying", ms: 500 }), "paid");
        await fleet.publish(400, (n) => ({ key: `free-${n % 20}`, ms: 100 }), "free");
        const rateLimit = { max: 20, perMs: 1_000, shared };
        start(fleet, { priority, concurrency: { max: 10, perKey: 2, key }, rateLimit });
        await fleet.clock.advance(11_950);

        // In these ten seconds the limit has 200 starts, and the paying key can use 40.
        const [paid, free] = [startsOf(fleet, "paid", 2_000), startsOf(fleet, "free", 2_000)];
        assert.ok(paid >= 36 && paid + free >= 180, `${paid} paid and ${free} free starts`);
      }));
  }

  test(`a capped queue with very mixed run times leaves under 10 % of a rate unused, with ${order}`, () =>
    withFleet(async (fleet) => {
      const chance = new Chance(7);
      const paidRun = () => ({ key: "paying", ms: chance.next() < 0.8 ? 20 : 2_000 });
      await fleet.publish(400, paidRun, "paid");
      await fleet.publish(900, (n) => ({ key: `free-${n % 50}`, ms: 100 }), "free");
      const rateLimit = { max: 20, perMs: 1_000, shared: true };
      start(fleet, { priority, concurrency: { max: 20, perKey: 2, key }, rateLimit });
      await fleet.clock.advance(41_990);

      // In these 40 seconds the limit has 800 starts. A mean run of 416 ms lets the key use 192.
      const [paid, free] = [startsOf(fleet, "paid", 1_990), startsOf(fleet, "free", 1_990)];
      assert.ok(paid >= 0.8 * 192 && paid + free >= 720, `${paid} paid and ${free} free starts`);
    }));
}

for (const shared of [false, true]) {
  const limit = shared ? "shared" : "local";
  test(`a few paid messages do not reserve a ${limit} daily quota that is far from used up`, () =>
    withFleet(async (fleet) => {
      await fleet.publish(10, () => ({ key: "paying", ms: 1_000 }), "paid");
      const rateLimit = { max: 1_000, perMs: 86_400_000, shared };
      start(fleet, { priority: STRICT, concurrency: { max: 6, perKey: 1, key }, rateLimit });
      await fleet.clock.advance(1_500);
      await fleet.publish(20, (n) => ({ key: `free-${n}`, ms: 100 }), "free");
      await fleet.clock.advance(2_000);
      assert.equal(startsOf(fleet, "free", 0), 20);
    }));
}

test("weighted queues that have a key in common use their whole rate", () =>
  withFleet(async (fleet) => {
    await fleet.publish(120, (n) => ({ key: n < 60 ? "both" : "paying", ms: 100 }), "paid");
    await fleet.publish(120, (n) => ({ key: n < 60 ? "both" : "trying", ms: 100 }), "free");
    const concurrency = { max: 5, perKey: 1, key };
    const rateLimit = { max: 5, perMs: 1_000 };
    start(fleet, { priority: { paid: 3, free: 1 }, concurrency, rateLimit });
    await fleet.clock.advance(29_990);

    // In these 30 seconds the limit has 150 starts.
    assert.ok(fleet.runs.length >= 140, `${fleet.runs.length} starts`);
    assert.equal(keyPeakOf(fleet.runs), 1);
  }));

test("a key's paid messages pass its free backlog, and keep the key until they are done", () =>
  withFleet(async (fleet) => {
    await fleet.publish(20, () => ({ key: "one", ms: 100 }), "free");
    start(fleet, { priority: STRICT, concurrency: { max: 4, perKey: 1, key } });
    await fleet.clock.advance(450);
    const earlierCount = fleet.runs.length;
    await fleet.publish(5, () => ({ key: "one", ms: 100 }), "paid");
    await fleet.clock.advance(600);
    const queues = fleet.runs.slice(earlierCount).map(({ queue }) => queue);
    assert.deepEqual(queues, [...Array(5).fill("paid"), "free"]);
  }));

for (const [shared, workerCount] of [[false, 1], [true, 1], [true, 3]] as const) {
  const limit = shared ? "shared" : "local";
  test(`a key's ${limit} rate goes to the higher queue first, with ${workerCount} workers`, () =>
    withFleet(async (fleet) => {
      await fleet.publish(200, () => ({ key: "shop", ms: 20 }), "free");
      const rateLimit = { max: 5, perMs: 1_000, key, shared };
      const run = { priority: STRICT, concurrency: 10, rateLimit };
      const members = Array.from({ length: workerCount }, () => start(fleet, run));
      // Only the first worker gets the paid messages, so the others learn of them from the store.
      for (const { bq } of members.slice(1)) bq.pause("paid");
      await fleet.clock.advance(2_300);
      const earlierCount = fleet.runs.length;
      await fleet.publish(15, () => ({ key: "shop", ms: 20 }), "paid");
      await fleet.clock.advance(7_000);

      const queues = fleet.runs.slice(earlierCount).map(({ queue }) => queue);
      assert.deepEqual(queues.slice(0, 20), [...Array(15).fill("paid"), ...Array(5).fill("free")]);
    }));
}

test("a slow higher queue leaves the rest of a key's rate to the lower one", () =>
  withFleet(async (fleet) => {
    await fleet.publish(300, () => ({ key: "shop", ms: 1_000 }), "paid");
    await fleet.publish(300, () => ({ key: "shop", ms: 20 }), "free");
    const rateLimit = { max: 5, perMs: 1_000, key, shared: true };
    start(fleet, { priority: STRICT, concurrency: 10, queues: { paid: 1, free: 10 }, rateLimit });
    await fleet.clock.advance(39_950);
    assert.ok(fleet.runs.length >= 180, `${fleet.runs.length} of 200 starts were used`);
  }));

test("a lower queue's batch stops waiting for more members when a higher one needs its key", () =>
  withFleet(async (fleet) => {
    const { bq, work } = fleet.member({});
    const batchUrn = `${URN}-in-batch`;
    bq.handle(URN, work).handleBatch(batchUrn, () => {}, { maxSize: 10, maxWaitMs: 5_000 });
    void bq.run({ priority: STRICT, concurrency: { max: 4, perKey: 1, key } });
    await bq.publish(batchUrn, { key: "one" }, { queue: "free" });
    await fleet.clock.advance(500);
    await fleet.publish(1, () => ({ key: "one", ms: 10 }), "paid");
    await fleet.clock.advance(500);
    assert.equal(startsOf(fleet, "paid", 0), 1);
  }));

test("a claimed key does not hold up the lower queue's other keys", () =>
  withFleet(async (fleet) => {
    await fleet.publish(100, () => ({ key: "shop", ms: 20 }), "paid");
    const rateLimit = { max: 5, perMs: 1_000, key, shared: true };
    start(fleet, { priority: STRICT, concurrency: 10, rateLimit });
    await fleet.clock.advance(1_500);
    await fleet.publish(20, (n) => ({ key: `other-${n}`, ms: 20 }), "free");
    await fleet.clock.advance(400);
    assert.equal(startsOf(fleet, "free", 0), 20);
  }));

test("a queue does not report idle handlers while another queue uses the slots", () =>
  withFleet(async (fleet) => {
    await fleet.publish(200, () => ({ key: "one", ms: 20_000 }), "paid");
    await fleet.publish(3, (n) => ({ key: `free-${n}`, ms: 20_000 }), "free");
    const { seen } = start(fleet, { priority: STRICT, concurrency: { max: 4, perKey: 1, key } });
    await fleet.clock.advance(15_000);
    assert.equal(fleet.runs.length, 4);
    assert.deepEqual(seen.of("warning"), []);
  }));

/** Publishes one paid message after each `intervalMs`, for `forMs`. */
async function trickle(fleet: Fleet, intervalMs: number, forMs: number, ms: number): Promise<void> {
  for (let atMs = 0; atMs < forMs; atMs += intervalMs) {
    await fleet.publish(1, () => ({ ms }), "paid");
    await fleet.clock.advance(intervalMs);
  }
}

test("an empty higher queue costs no quota on a broker that cannot count its messages", () =>
  withFleet(async (fleet) => {
    fleet.wrapTransport = (transport) =>
      withOverrides(transport, { size: () => Promise.reject(new Error("not permitted")) });
    await fleet.publish(300, () => ({ ms: 10 }), "free");
    const rateLimit = { max: 10, perMs: 2_000, shared: true };
    start(fleet, { priority: STRICT, concurrency: 10, rateLimit });
    await fleet.clock.advance(42_000);

    // In these 40 seconds the limit has 200 starts.
    const starts = startsOf(fleet, "free", 2_000);
    assert.ok(starts >= 190, `${starts} starts`);
  }));

test("a higher queue's backlog that only other workers can get leaves the cap to the lower one", () =>
  withFleet(async (fleet) => {
    // As on Kafka, where the count includes the partitions of other workers.
    fleet.wrapTransport = (transport) =>
      withOverrides(transport, {
        size: async (...args) => ({ ...await transport.size!(...args), ready: 500 }),
      });
    await fleet.publish(400, () => ({ ms: 500 }), "free");
    start(fleet, { priority: STRICT, concurrency: { max: 4, shared: { max: 4 } } });
    await trickle(fleet, 1_700, 34_000, 500);

    assert.equal(startsOf(fleet, "paid", 0), 20);
    const running = meanOf(fleet.runs, 4_000, 34_000);
    assert.ok(running >= 0.9 * 4, `${running} handlers ran on average`);
  }));

test("a higher queue's trickle does not pause the lower queues of other workers", () =>
  withFleet(async (fleet) => {
    await fleet.publish(400, () => ({ ms: 100 }), "free");
    const rateLimit = { max: 10, perMs: 1_000, shared: true };
    for (let n = 0; n < 3; n++) start(fleet, { priority: STRICT, concurrency: 1, rateLimit });
    await trickle(fleet, 700, 21_000, 100);

    // In these 20 seconds the limit has 200 starts.
    const [paid, free] = [startsOf(fleet, "paid", 1_000), startsOf(fleet, "free", 1_000)];
    assert.ok(paid >= 27 && paid + free >= 180, `${paid} paid and ${free} free starts`);
  }));

test("a strict order holds again after a slow broker has once delivered nothing for a while", () =>
  withFleet(async (fleet) => {
    const { clock } = fleet;
    fleet.wrapTransport = (transport) =>
      withOverrides(transport, {
        async subscribe(queue, options) {
          const subscription = await transport.subscribe(queue, options);
          return withOverrides(subscription, {
            async receive(max, waitMs) {
              const isStuck = queue === "paid" && clock.elapsed() > 2_000;
              await clock.sleep(Math.max(150, isStuck ? 4_500 - clock.elapsed() : 0));
              return await subscription.receive(max, waitMs);
            },
          });
        },
      });
    for (const queue of STRICT) await fleet.publish(400, () => ({ ms: 200 }), queue);
    start(fleet, { priority: STRICT, concurrency: 4 });
    await clock.advance(20_000);

    assert.ok(startsOf(fleet, "paid", 8_000) > 0);
    assert.equal(startsOf(fleet, "free", 8_000), 0);
  }));
