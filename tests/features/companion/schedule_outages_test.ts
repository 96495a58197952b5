/**
 * Schedules whose store fails at a bad moment, and calls for one name that meet, on the fake clock.
 *
 * @module
 * @level short
 * @portable long
 */

import { BabelQueue, memory } from "@bq/core";
import { sqlCompanion } from "@bq/core/companion";
import { planRunSchedule } from "@bq/core/operations";
import { sqliteExecutor } from "@bq/core/sql";
import { fakeClock } from "@bq/core/testing";
import assert from "node:assert/strict";
import { DatabaseSync } from "node:sqlite";
import type { Link } from "../../../features/companion/link.ts";
import { readRecords } from "../../../features/companion/ticks/record.ts";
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

test("schedule() does not wait for tables that are missing", async () => {
  const companion = sqlCompanion(sqliteExecutor(new DatabaseSync(":memory:")), { migrate: false });
  const bq = new BabelQueue(memory(), { companion, clock: fakeClock(), onEvent() {} });
  await assert.rejects(bq.schedule("sync", every(100), URN, {}), /no such table/);
  await bq.close();
});

for (
  const [code, waitedMs] of Object.entries({
    "42P01": 0,
    "42501": 0,
    "28P01": 0,
    "ER_NO_SUCH_TABLE": 0,
    "57P03": 30 * SECOND,
    "ECONNREFUSED": 30 * SECOND,
  })
) {
  outageTest(`schedule() waits ${waitedMs} ms after the error ${code}`, async (fixture, until) => {
    const [{ bq }, { clock }] = [fixture.client(), fixture];
    const sinceMs = clock.now();
    fixture.fault = () => Promise.reject(Object.assign(new Error("refused"), { code }));
    const endedAtMs = bq.schedule("sync", every(100), URN, {}).catch(() => clock.now());
    await until(40);
    assert.equal(await endedAtMs, sinceMs + waitedMs);
  });
}

outageTest("every tick has its time in meta.bq_due_at", async ({ client, clock }, until) => {
  const [{ bq }, zeroMs, seconds] = [client(), clock.now(), [] as number[]];
  bq.handle(URN, (_, { envelope }) => {
    seconds.push((Number(envelope.meta["bq_due_at"]) - zeroMs) / SECOND);
  });
  await until(90);
  await bq.schedule("sync", every(100), URN, {});
  await start(bq, clock);
  await until(250);
  await (await planRunSchedule(bq, "sync")).apply();
  await until(260);
  assert.deepEqual(seconds, [100, 200, 250]);
});

outageTest("unschedule() succeeds even if the cleanup of old schedules fails", async (fixture) => {
  const { bq } = fixture.client();
  await bq.schedule("sync", every(100), URN, {});
  // The cleanup starts after the next tick has been removed.
  fixture.calls.length = 0;
  fixture.fault = (method) =>
    method === "list" && fixture.calls.includes("remove") ? down() : undefined;
  const wasScheduled = await bq.unschedule("sync");
  fixture.fault = undefined;
  assert.deepEqual({ wasScheduled, rules: await rulesOf(bq) }, { wasScheduled: true, rules: [] });
});
