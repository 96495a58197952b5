/**
 * Tests that `shared.perKey` makes a queue fair, and that such a queue keeps each key's messages
 * roughly in order (`features/companion/fair/shelves.ts` and `returns.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { planDrop } from "@bq/core/operations";
import { advanceUntilSettled } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { type Fleet, key, URN, withFleet } from "./fleet_fixture.ts";

const CAPPED = { key, shared: { perKey: 5 } };

/** Publishes `count` messages of a key, ten in each millisecond. */
async function publishBacklog(fleet: Fleet, key: string, count: number, ms: number): Promise<void> {
  for (let n = 0; n < count; n += 10) {
    await fleet.publish(10, (index) => ({ key, ms: ms + 7 * index }));
    await fleet.clock.advance(1);
  }
}

/** Returns, for each run, how many later messages of its key have started before it. */
function overtakerCounts({ runs }: Fleet): number[] {
  return runs.map((run, index) =>
    runs.slice(0, index).filter(({ key, n }) => key === run.key && n > run.n).length
  );
}

for (const [keyCount, ms] of [[1, 200], [1, 3_000], [3, 200]] as const) {
  test(`${keyCount} capped keys with handlers of ${ms} ms keep their order`, () =>
    withFleet(async (fleet) => {
      for (let n = 0; n < keyCount; n++) await publishBacklog(fleet, `key-${n}`, 200, ms);
      fleet.start({ concurrency: CAPPED });
      // At its cap, a key needs 40 handlers in a row.
      await fleet.clock.advance(40 * (ms + 35) / 0.9);
      assert.equal(fleet.runs.length, 200 * keyCount);
      const worst = Math.max(...overtakerCounts(fleet));
      assert.ok(worst <= 20, `${worst} later messages have overtaken one`);
      await fleet.clock.advance(2 * ms);
    }));
}

test("keys of very different speeds each keep their order", () =>
  withFleet(async (fleet) => {
    for (const ms of [20, 200, 3_000]) await publishBacklog(fleet, `key-${ms}`, 150, ms);
    fleet.start({ concurrency: CAPPED });
    await fleet.clock.advance(30 * 3_035 / 0.9);
    assert.equal(fleet.runs.length, 450);
    assert.equal(Math.max(...overtakerCounts(fleet)), 0);
  }));

for (const [workerCount, keyCount] of [[2, 1], [4, 1], [2, 12]] as const) {
  test(`${workerCount} workers keep the order of ${keyCount} keys, apart from what each holds`, () =>
    withFleet(async (fleet) => {
      const count = keyCount === 1 ? 600 : 300;
      for (let n = 0; n < keyCount; n++) await publishBacklog(fleet, `key-${n}`, count, 200);
      for (let n = 0; n < workerCount; n++) fleet.start({ concurrency: CAPPED });
      await fleet.clock.advance(32_000);
      assert.equal(fleet.runs.length, count * keyCount);
      // A message can wait in one worker for a second, while each other worker has its turn with the
      // permits. It can also return to the line once. 50 for each worker is a budget for both.
      const worst = Math.max(...overtakerCounts(fleet));
      assert.ok(worst <= 50 * workerCount, `${worst} later messages have overtaken one`);
    }));
}

const SUCCESSORS = {
  "a worker with the same cap": CAPPED,
  "a fair worker without a cap": { key, fair: true, max: 10 },
  "a worker that is not fair": { max: 10 },
};

for (const [successor, concurrency] of Object.entries(SUCCESSORS)) {
  test(`${successor} runs each message once that a stopped worker has left on shelves`, () =>
    withFleet(async (fleet) => {
      for (let n = 0; n < 6; n++) await publishBacklog(fleet, `key-${n}`, 100, 500);
      const { bq } = fleet.start({ concurrency: CAPPED });
      await fleet.clock.advance(5_000);
      await advanceUntilSettled(bq.close(), fleet.clock);
      const entries = await fleet.store.list("line memory:default", { max: 500 });
      assert.ok(entries.some(({ dueAtMs }) => dueAtMs >= 1e11), "no entry is on a shelf");

      fleet.start({ concurrency });
      await fleet.clock.advance(25_000);
      assert.equal(fleet.runs.length, 600);
      assert.equal(new Set(fleet.runs.map(({ n }) => n)).size, 600);
    }));
}

for (const [fair, isStarted] of [[undefined, true], [false, false]] as const) {
  test(`under shared.perKey and fair: ${fair}, a small key passes a backlog: ${isStarted}`, () =>
    withFleet(async (fleet) => {
      await publishBacklog(fleet, "big", 500, 1_000);
      fleet.start({ concurrency: { ...CAPPED, ...fair === false && { fair } } });
      await fleet.clock.advance(3_000);
      await fleet.publish(1, () => ({ key: "small", ms: 10 }));
      await fleet.clock.advance(1_000);
      assert.equal(fleet.runs.some((run) => run.key === "small"), isStarted);
    }));
}

const BROKERS = [
  { name: "redis", options: {}, isMoved: true },
  { name: "rabbitmq", options: {}, isMoved: false },
  { name: "sqs", options: {}, isMoved: false },
  { name: "rabbitmq", options: { fair: true }, isMoved: true },
];

for (const { name, options, isMoved } of BROKERS) {
  for (const method of ["run", "consume"] as const) {
    const result = isMoved ? "moves a backlog to the companion" : "leaves a backlog on the broker";
    test(`${method}() with shared.perKey and ${JSON.stringify(options)} on ${name} ${result}`, () =>
      withFleet(async (fleet) => {
        fleet.wrapTransport = (transport) => ({ ...transport, name });
        await publishBacklog(fleet, "big", 500, 1_000);
        const { bq, work } = fleet.member({ concurrency: { ...CAPPED, ...options } });
        void bq.handle(URN, work)[method]();
        await fleet.clock.advance(3_000);
        const { count } = await fleet.store.count(`line ${name}:default`);
        assert.ok(fleet.runs.length > 0, "no handler has started");
        assert.equal(count > 0, isMoved, `the companion has ${count} messages`);
      }));
  }
}

test("a key whose first entries were dropped is found behind a full key's backlog", () =>
  withFleet(async (fleet) => {
    await publishBacklog(fleet, "slow", 400, 600_000);
    await publishBacklog(fleet, "quick", 400, 5_000);
    const { bq } = fleet.start({ concurrency: CAPPED });
    await fleet.clock.advance(2_000);
    const dropping = planDrop(bq, "default", { where: "data.key:quick data.n<750" })
      .then((plan) => plan.apply());
    assert.ok((await advanceUntilSettled(dropping, fleet.clock)).done > 300);

    await fleet.clock.advance(150_000);
    assert.equal(fleet.runs.filter(({ n }) => n >= 750).length, 50);
  }));

test("a capped key's entries have versions that fit the store's limit of 40 characters", () =>
  withFleet(async (fleet) => {
    await publishBacklog(fleet, "big", 300, 1_000);
    fleet.start({ concurrency: CAPPED });
    await fleet.clock.advance(2_000);
    const entries = await fleet.store.list("line memory:default", { max: 300 });
    assert.ok(entries.length > 0, "no entry is in the line");
    const longest = Math.max(...entries.map(({ version }) => version.length));
    assert.ok(longest <= 40, `a version has ${longest} characters`);
  }));

test("a throttled drop beside a running worker counts only the messages that never run", () =>
  withFleet(async (fleet) => {
    await publishBacklog(fleet, "big", 300, 500);
    const { bq } = fleet.start({ concurrency: CAPPED });
    await fleet.clock.advance(2_000);
    const dropping = planDrop(bq, "default").then((plan) => plan.apply({ rate: 5 }));
    const { done } = await advanceUntilSettled(dropping, fleet.clock);

    await fleet.clock.advance(40_000);
    assert.ok(done > 20, `only ${done} messages were dropped`);
    assert.equal(fleet.runs.length, 300 - done);
  }));
