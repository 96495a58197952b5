/**
 * Tests that rate limits and the circuit breaker hold beside other features: a worker's own options,
 * a slow store, and jobs that are split or cancelled.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, memory, type RunOptions } from "@bq/core";
import { MemoryCompanionStore } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { type Fleet, key, URN, withFleet } from "../../features/companion/fleet_fixture.ts";
import { test } from "../../fixtures/harness.ts";
import { Chance } from "../../simulation/chance.ts";

/** A rate limit store that counts its grants. `delayOf` gets the count so far, or 0 for a refusal. */
function countingStore({ clock }: Fleet, delayOf?: (grantCount: number) => number) {
  const windows = new MemoryCompanionStore().rateLimits(clock);
  const store = {
    grantCount: 0,
    async take(...args: Parameters<typeof windows.take>) {
      const grant = await windows.take(...args);
      store.grantCount += grant.taken;
      if (delayOf) await clock.sleep(delayOf(grant.taken && store.grantCount));
      return grant;
    },
  };
  return store;
}

const DOCUMENT = "urn:babel:docs:document";
const QUOTA = { max: 3, perMs: 60_000, shared: true };
const HOURLY = { max: 7, perMs: 3_600_000, shared: true };
const LOCAL = { max: 100, perMs: 1_000 };

const DROPPING: Record<string, RunOptions> = {
  "a local limit": { rateLimit: LOCAL },
  "the same limit without 'shared'": { rateLimit: { ...QUOTA, shared: false } },
  "the same limit with another name": { rateLimit: { ...QUOTA, name: "other" } },
  "the same limit with a key": { rateLimit: { ...QUOTA, key } },
  "a queue's own limit": { queues: { default: { rateLimit: LOCAL } } },
  "a worker's shared limit with another period": { rateLimit: HOURLY },
  "a queue's shared limit with a key": { queues: { default: { rateLimit: { ...HOURLY, key } } } },
  "a queue's shared limit with a cost": {
    queues: { default: { rateLimit: { ...HOURLY, cost: () => 1 } } },
  },
};

for (const [what, run] of Object.entries(DROPPING)) {
  test(`run() refuses to replace the client's shared limit with ${what}`, async () => {
    const bq = new BabelQueue(memory(), { companion: true, rateLimit: QUOTA });
    const message = /rateLimit'.*would replace the shared limit of 3 per 60000 ms/;
    await assert.rejects(bq.handle(URN, () => {}).run(run), { code: "invalid_option", message });
    await bq.close();
  });
}

for (
  const { what, rateLimit } of [
    { what: "has a name", rateLimit: { ...QUOTA, name: "partner" } },
    { what: "is omitted from a list that repeats another", rateLimit: [QUOTA, HOURLY] },
    { what: "is the second one to be replaced", rateLimit: [{ ...QUOTA, perMs: 1_000 }, QUOTA] },
  ]
) {
  test(`a queue's shared limit cannot replace a client's limit that ${what}`, async () => {
    const bq = new BabelQueue(memory(), { companion: true, rateLimit }).handle(URN, () => {});
    const message = /would replace the shared limit of 3 per 60000 ms/;
    await assert.rejects(bq.run({ queues: { default: { rateLimit: HOURLY } } }), { message });
    await bq.close();
  });
}

for (
  const { what, kind } of [
    { what: "neither has a key or a cost", kind: {} },
    { what: "both have a key", kind: { key: () => "north" } },
    { what: "both have a cost", kind: { cost: () => 1 } },
  ]
) {
  test(`a queue's shared limit replaces the client's unnamed limit if ${what}`, () =>
    withFleet(async (fleet) => {
      await fleet.publish(10, () => ({ ms: 0 }));
      const { bq, work } = fleet.member({ rateLimit: { ...QUOTA, ...kind } });
      const queues = { [bq.internals.queue]: { rateLimit: { ...HOURLY, ...kind } } };
      void bq.handle(URN, work).run({ queues });
      await fleet.clock.advance(1_000);
      assert.equal(fleet.runs.length, HOURLY.max);
    }));
}

for (const [rateLimit, count] of [[[LOCAL, { ...QUOTA, max: 5 }], 5], [[], 10]] as const) {
  test(`a worker with a list of ${rateLimit.length} limits starts ${count} messages`, () =>
    withFleet(async (fleet) => {
      await fleet.publish(10, () => ({ ms: 0 }));
      const { bq, work } = fleet.member({ rateLimit: QUOTA });
      void bq.handle(URN, work).run({ rateLimit });
      await fleet.clock.advance(1_000);
      assert.equal(fleet.runs.length, count);
    }));
}

for (
  const { what, delayOf, grants } of [
    { what: "one slow answer", delayOf: (grant: number) => grant === 1 ? 1_900 : 0, grants: 5 },
    { what: "evenly slow answers", delayOf: () => 1_900, grants: 4 },
  ]
) {
  test(`with ${what}, a shared limit keeps its gaps, and uses ${grants} grants for 4 starts`, () =>
    withFleet(async (fleet) => {
      const store = countingStore(fleet, delayOf);
      await fleet.publish(4, () => ({ ms: 0 }));
      fleet.start({ rateLimit: { max: 1, perMs: 2_000, store } });
      await fleet.clock.advance(30_000);

      const gapsMs = fleet.runs.slice(1).map(({ fromMs }, n) => fromMs - fleet.runs[n]!.fromMs);
      assert.ok(gapsMs.length === 3 && Math.min(...gapsMs) >= 2_000, `the gaps were ${gapsMs}`);
      assert.equal(store.grantCount, grants);
    }));
}

test("a store whose answers take 0 to 800 ms at random has over 90 % of its grants used", () =>
  withFleet(async (fleet) => {
    const windows = new MemoryCompanionStore().rateLimits(fleet.clock);
    const chance = new Chance(1);
    let grantCount = 0;
    const store: typeof windows = {
      async take(name, request) {
        const grant = await windows.take(name, request);
        await fleet.clock.sleep(Math.floor(chance.next() * 800));
        grantCount += grant.taken;
        return grant;
      },
    };
    await fleet.publish(300, () => ({ ms: 0 }));
    fleet.start({ concurrency: 10, rateLimit: { max: 2, perMs: 1_000, store } });
    await fleet.clock.advance(120_000);

    const startCount = fleet.runs.length;
    assert.ok(
      startCount > 0.9 * grantCount,
      `${startCount} of ${grantCount} grants were used`,
    );
  }));

test("each stall that delays the grants of several keys discards them all", () =>
  withFleet(async (fleet) => {
    const windows = new MemoryCompanionStore().rateLimits(fleet.clock);
    const store: typeof windows = {
      async take(name, request) {
        const grant = await windows.take(name, request);
        // The store stalls from 2.9 s to 3.9 s, and again every four seconds.
        const phaseMs = fleet.clock.elapsed() % 4_000;
        await fleet.clock.sleep(phaseMs >= 2_900 && phaseMs < 3_900 ? 3_900 - phaseMs : 1);
        return grant;
      },
    };
    await fleet.publish(50, (n) => ({ key: `shop-${n % 5}`, ms: 0 }));
    fleet.start({ concurrency: 10, rateLimit: { max: 1, perMs: 1_000, key, store } });
    await fleet.clock.advance(20_000);

    assert.equal(fleet.runs.length, 50);
    for (const runs of Map.groupBy(fleet.runs, (run) => run.key).values()) {
      const gapsMs = runs.slice(1).map(({ fromMs }, n) => fromMs - runs[n]!.fromMs);
      assert.ok(Math.min(...gapsMs) >= 990, `the gaps were ${gapsMs}`);
    }
  }));

for (
  const { what, delayOf, grants } of [
    { what: "is always quick", delayOf: () => 0, grants: 4 },
    { what: "holds up one run", delayOf: (run: number) => run === 2 ? 1_900 : 0, grants: 5 },
    // The usual delay is unknown at first, so the first grant lapses.
    { what: "is evenly slow", delayOf: () => 1_900, grants: 5 },
  ]
) {
  test(`if a plugin ${what}, a shared limit keeps its gaps, and uses ${grants} grants for 4 starts`, () =>
    withFleet(async (fleet) => {
      const store = countingStore(fleet);
      await fleet.publish(4, () => ({ ms: 0 }));
      const { bq, work } = fleet.member({ rateLimit: { max: 1, perMs: 2_000, store } });
      let runCount = 0;
      // A user's middleware would count as the start, but a payload check comes before it.
      bq.use({ name: "lookup", check: () => fleet.clock.sleep(delayOf(++runCount)) });
      void bq.handle(URN, work).run();
      await fleet.clock.advance(30_000);

      const gapsMs = fleet.runs.slice(1).map(({ fromMs }, n) => fromMs - fleet.runs[n]!.fromMs);
      assert.ok(gapsMs.length === 3 && Math.min(...gapsMs) >= 2_000, `the gaps were ${gapsMs}`);
      assert.equal(store.grantCount, grants);
      assert.deepEqual(fleet.runs.map(({ attempt }) => attempt), [1, 1, 1, 1]);
    }));
}

test("a job's split does not close a circuit that its parts have opened", () =>
  withFleet(async (fleet) => {
    const { bq, seen } = fleet.member({ circuitBreaker: { window: 2 }, maxAttempts: 20 });
    let isDown = true;
    const jobs = new Jobs(bq).handle(URN, () => {
      if (isDown) throw new Error("status 503");
    }).handle(DOCUMENT, () => "joined", { after: () => [{ message: URN, data: {} }] });
    void bq.run();
    const ids: string[] = [];
    for (let n = 0; n < 5; n++) {
      const publishing = jobs.publish(DOCUMENT, {});
      await fleet.clock.advance(2_000);
      ids.push(await publishing);
    }
    assert.equal(bq.health().queues[0]!.paused, "circuitOpen");
    assert.deepEqual(seen.of("resumed"), []);

    isDown = false;
    const results = Promise.all(ids.map((id) => jobs.result(id)));
    await fleet.clock.advance(120_000);
    assert.deepEqual(await results, Array(5).fill("joined"));
  }));

test("a new job does not wait behind the turns of a cancelled job's parts", () =>
  withFleet(async (fleet) => {
    const rateLimit = { max: 5, perMs: 1_000, key };
    const { bq, work } = fleet.member({ concurrency: 20, rateLimit });
    const jobs = new Jobs(bq).handle(URN, (data) => work(data)).handle(DOCUMENT, () => {});
    void bq.run();
    const during = async <T>(call: Promise<T>, ms: number): Promise<T> => {
      await fleet.clock.advance(ms);
      return await call;
    };
    const publish = (length: number, n: number): Promise<string> => {
      const part = { message: URN, data: { key: "shop", ms: 0, n } };
      return jobs.publish(DOCUMENT, {}, { after: Array(length).fill(part) });
    };
    const mistake = await during(publish(1_000, 1), 2_000);
    await during(jobs.cancel(mistake), 25_000);
    // The cancelled parts have turns for three more minutes, and these need 40 seconds.
    await during(publish(200, 2), 80_000);
    assert.equal(fleet.runs.filter(({ n }) => n === 2).length, 200);
  }));
