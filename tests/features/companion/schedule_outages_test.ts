/**
 * Schedules whose store fails at a bad moment, and calls for one name that meet, on the fake clock.
 *
 * @module
 * @level short
 * @portable long
 */

import type { BabelQueue } from "@bq/core";
import assert from "node:assert/strict";
import type { Link } from "../../../features/companion/link.ts";
import { readRecords } from "../../../features/companion/schedules/record.ts";
import { test } from "../../fixtures/harness.ts";
import { BROKERS, type Fixture, HOUR, SECOND, start, URN, withFixture } from "./fixture.ts";

const down = () => Promise.reject(new Error("down"));
const silent = () => new Promise<never>(() => {});
const every = (seconds: number) => ({ everyMs: seconds * SECOND });

async function rulesOf(bq: BabelQueue) {
  const { calls, names } = await bq.internals.companion as Link;
  return (await readRecords(calls, names)).flatMap(({ record }) =>
    record.ended ? [] : [record.rule]
  );
}

function outageTest(
  title: string,
  work: (fixture: Fixture, until: (second: number) => Promise<void>) => Promise<void>,
) {
  test(title, () =>
    withFixture(BROKERS.redis, async (fixture) => {
      const { clock } = fixture;
      await clock.advance(HOUR - clock.now() % HOUR);
      const zeroMs = clock.now();
      await work(fixture, (second) => clock.advance(zeroMs + second * SECOND - clock.now()));
    }));
}

for (
  const { later, rules, call } of [
    {
      later: "schedule",
      rules: ["every 200 s"],
      call: (bq: BabelQueue) => bq.schedule("sync", every(200), URN, {}),
    },
    { later: "unschedule", rules: [], call: (bq: BabelQueue) => bq.unschedule("sync") },
  ]
) {
  outageTest(`a wait for the store does not undo a later ${later}()`, async (fixture, until) => {
    const { bq } = fixture.client();
    fixture.fault = down;
    const waiting = bq.schedule("sync", every(100), URN, {});
    await until(0.5);
    fixture.fault = undefined;
    await Promise.all([waiting, call(bq), until(5)]);
    assert.deepEqual(await rulesOf(bq), rules);
  });
}

outageTest("of two declarations at once, the second holds", async ({ client }) => {
  const { bq } = client();
  await Promise.all([100, 200].map((seconds) => bq.schedule("sync", every(seconds), URN, {})));
  assert.deepEqual(await rulesOf(bq), ["every 200 s"]);
});

outageTest("a new rule with the same next tick is stored at once", async ({ client }, until) => {
  const { bq } = client();
  await until(150);
  for (const seconds of [100, 200]) await bq.schedule("sync", every(seconds), URN, {});
  assert.deepEqual(await rulesOf(bq), ["every 200 s"]);
  assert.equal((await bq.size()).timers, 1);
});

outageTest(
  "unschedule() ends a schedule whose record is lost",
  async ({ client, store }, until) => {
    const { bq } = client();
    const swap = store.swap!.bind(store);
    store.swap = (swaps) => Promise.resolve(swaps.map(() => true));
    await bq.schedule("sync", every(100), URN, {});
    store.swap = swap;
    await bq.unschedule("sync");
    await until(150);
    assert.deepEqual(await rulesOf(bq), []);
  },
);

for (const [state, fault] of Object.entries({ down, silent })) {
  outageTest(`a store that is ${state} as a run ends costs no tick`, async (fixture, until) => {
    const { bq, seen } = fixture.client({ handlerTimeoutMs: SECOND });
    await bq.schedule("sync", every(20), URN, {}, { overlap: "skip" });
    let runs = 0;
    bq.handle(URN, () => {
      if (runs++ === 0) fixture.fault = fault;
    });
    await start(bq, fixture.clock);
    await until(22);
    fixture.fault = undefined;
    await until(45);
    assert.deepEqual(
      { runs, failed: seen.of("failed").length, skipped: seen.of("tickSkipped").length },
      { runs: 2, failed: 0, skipped: 0 },
    );
  });
}

outageTest("a store that is silent before a run uses no attempt", async (fixture, until) => {
  const { bq, seen } = fixture.client({ handlerTimeoutMs: SECOND });
  await bq.schedule("sync", every(100), URN, {}, { overlap: "skip" });
  bq.handle(URN, () => {});
  await start(bq, fixture.clock);
  fixture.fault = (method) => method === "swap" ? silent() : undefined;
  await until(110);
  fixture.fault = undefined;
  await until(190);
  assert.deepEqual(seen.of("handled").map(({ attempt }) => attempt), [1]);
});
