/**
 * Tests schedules (`features/companion/schedules/`) when the companion's store fails, and when
 * calls for the same schedule race.
 *
 * A _tick_ is a message that a schedule publishes. The store holds each schedule's next tick, and a
 * _record_ with its rule. Times are seconds since the start of the test, which is a full hour.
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
const unresponsive = () => new Promise<never>(() => {});
const everySeconds = (seconds: number) => ({ everyMs: seconds * SECOND });

/** Returns the rules of the stored schedules that have not ended. */
async function storedRules(bq: BabelQueue) {
  const { calls, names } = await bq.internals.companion as Link;
  return (await readRecords(calls, names)).flatMap(({ record }) =>
    record.ended ? [] : [record.rule]
  );
}

function outageTest(
  title: string,
  work: (fixture: Fixture, advanceToSecond: (second: number) => Promise<void>) => Promise<void>,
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
      call: (bq: BabelQueue) => bq.schedule("sync", everySeconds(200), URN, {}),
    },
    { later: "unschedule", rules: [], call: (bq: BabelQueue) => bq.unschedule("sync") },
  ]
) {
  outageTest(
    `a schedule() that waits for the store does not undo a later ${later}()`,
    async (fixture, advanceToSecond) => {
      const { bq } = fixture.client();
      fixture.fault = down;
      const waiting = bq.schedule("sync", everySeconds(100), URN, {});
      await advanceToSecond(0.5);
      fixture.fault = undefined;
      await Promise.all([waiting, call(bq), advanceToSecond(5)]);
      assert.deepEqual(await storedRules(bq), rules);
    },
  );
}

outageTest("of two concurrent schedule() calls, the second wins", async ({ client }) => {
  const { bq } = client();
  await Promise.all(
    [100, 200].map((seconds) => bq.schedule("sync", everySeconds(seconds), URN, {})),
  );
  assert.deepEqual(await storedRules(bq), ["every 200 s"]);
});

outageTest(
  "a new rule is stored immediately, even if its next tick is the same",
  async ({ client }, advanceToSecond) => {
    const { bq } = client();
    // At 150 s, the next tick of both rules is at 200 s.
    await advanceToSecond(150);
    for (const seconds of [100, 200]) await bq.schedule("sync", everySeconds(seconds), URN, {});
    assert.deepEqual(await storedRules(bq), ["every 200 s"]);
    assert.equal((await bq.size()).timers, 1);
  },
);

outageTest(
  "unschedule() stops a schedule whose record the store has lost",
  async ({ client, store }, advanceToSecond) => {
    const { bq } = client();
    const swap = store.swap.bind(store);
    // The store confirms the write, but stores nothing.
    store.swap = (swaps) => Promise.resolve(swaps.map(() => true));
    await bq.schedule("sync", everySeconds(100), URN, {});
    store.swap = swap;
    await bq.unschedule("sync");
    await advanceToSecond(150);
    assert.deepEqual(await storedRules(bq), []);
  },
);

for (const [state, fault] of Object.entries({ down, unresponsive })) {
  outageTest(
    `if the store is ${state} when a run finishes, no tick fails or is skipped`,
    async (fixture, advanceToSecond) => {
      const { bq, seen } = fixture.client({ handlerTimeoutMs: SECOND });
      await bq.schedule("sync", everySeconds(20), URN, {}, { overlap: "skip" });
      let runs = 0;
      bq.handle(URN, () => {
        runs++;
        if (runs === 1) fixture.fault = fault;
      });
      await start(bq, fixture.clock);
      await advanceToSecond(22);
      fixture.fault = undefined;
      await advanceToSecond(45);
      // The ticks are due at 20 s and 40 s.
      assert.equal(runs, 2);
      assert.equal(seen.of("failed").length, 0);
      assert.equal(seen.of("tickSkipped").length, 0);
    },
  );
}

outageTest(
  "a tick uses no attempt while the store hangs before its run",
  async (fixture, advanceToSecond) => {
    const { bq, seen } = fixture.client({ handlerTimeoutMs: SECOND });
    await bq.schedule("sync", everySeconds(100), URN, {}, { overlap: "skip" });
    bq.handle(URN, () => {});
    await start(bq, fixture.clock);
    fixture.fault = (method) => method === "swap" ? unresponsive() : undefined;
    await advanceToSecond(110);
    fixture.fault = undefined;
    await advanceToSecond(190);
    assert.deepEqual(seen.of("handled").map(({ attempt }) => attempt), [1]);
  },
);

test("schedule() rejects immediately if the store's tables are missing", async () => {
  const companion = sqlCompanion(sqliteExecutor(new DatabaseSync(":memory:")), { migrate: false });
  const bq = new BabelQueue(memory(), { companion, clock: fakeClock(), onEvent() {} });
  await assert.rejects(bq.schedule("sync", everySeconds(100), URN, {}), /no such table/);
  await bq.close();
});

// `schedule()` keeps trying for 30 s, unless the error shows that waiting cannot help.
const STORE_ERRORS = [
  { code: "42P01", meaning: "missing PostgreSQL table", waitedMs: 0 },
  { code: "42501", meaning: "missing privilege", waitedMs: 0 },
  { code: "28P01", meaning: "wrong password", waitedMs: 0 },
  { code: "ER_NO_SUCH_TABLE", meaning: "missing MySQL table", waitedMs: 0 },
  { code: "57P03", meaning: "server not ready", waitedMs: 30 * SECOND },
  { code: "ECONNREFUSED", meaning: "server down", waitedMs: 30 * SECOND },
];

for (const { code, meaning, waitedMs } of STORE_ERRORS) {
  outageTest(
    `schedule() rejects after ${waitedMs} ms if the store fails with ${code} (${meaning})`,
    async (fixture, advanceToSecond) => {
      const { bq } = fixture.client();
      const { clock } = fixture;
      const sinceMs = clock.now();
      fixture.fault = () => Promise.reject(Object.assign(new Error("refused"), { code }));
      const rejectedAtMs = bq.schedule("sync", everySeconds(100), URN, {}).catch(() => clock.now());
      await advanceToSecond(40);
      assert.equal(await rejectedAtMs, sinceMs + waitedMs);
    },
  );
}

outageTest(
  "scheduled and manual ticks carry their due time in meta.bq_due_at",
  async ({ client, clock }, advanceToSecond) => {
    const { bq } = client();
    const zeroMs = clock.now();
    const dueSeconds: number[] = [];
    bq.handle(URN, (_, { envelope }) => {
      dueSeconds.push((Number(envelope.meta["bq_due_at"]) - zeroMs) / SECOND);
    });
    await advanceToSecond(90);
    await bq.schedule("sync", everySeconds(100), URN, {});
    await start(bq, clock);
    await advanceToSecond(250);
    await (await planRunSchedule(bq, "sync")).apply();
    await advanceToSecond(260);
    assert.deepEqual(dueSeconds, [100, 200, 250]);
  },
);

outageTest("unschedule() succeeds even if the cleanup of old schedules fails", async (fixture) => {
  const { bq } = fixture.client();
  await bq.schedule("sync", everySeconds(100), URN, {});
  // The cleanup starts after the next tick has been removed.
  fixture.calls.length = 0;
  fixture.fault = (method) =>
    method === "list" && fixture.calls.includes("remove") ? down() : undefined;
  const wasScheduled = await bq.unschedule("sync");
  fixture.fault = undefined;
  assert.equal(wasScheduled, true);
  assert.deepEqual(await storedRules(bq), []);
});
