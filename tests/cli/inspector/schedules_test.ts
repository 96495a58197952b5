/**
 * Tests the inspector's list of schedules (`cli/inspector/views/schedules.ts`). A _tick_ is the
 * message that a schedule publishes when it is due.
 *
 * @module
 * @level short
 */

import { memory } from "@bq/core";
import { companionAdmin, defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { planRunSchedule } from "@bq/core/operations";
import { fakeClock } from "@bq/core/testing";
import { Cron } from "croner";
import assert from "node:assert/strict";
import { linkTo, test, URN, visibleText, Visit } from "./site.ts";

const NOW_MS = Date.parse("2030-01-07T12:00:00Z");
const TIMERS = "/messages?queue=orders&timers=true";

function setUp() {
  const store = new MemoryCompanionStore();
  const clock = fakeClock(NOW_MS);
  const visit = new Visit({}, memory(), { companion: defineCompanion(store), clock });
  const schedules = async () => (await companionAdmin(visit.bq)).schedules({ details: true });
  return { store, clock, visit, schedules };
}

const RULES = [
  {
    what: "in UTC and in the rule's zone",
    rule: new Cron("0 9 * * *", { timezone: "America/New_York" }),
    times: / 2030-01-07 14:00:00 UTC 2030-01-07 09:00:00 America\/New_York Run/,
  },
  {
    what: "once if the rule's zone is UTC",
    rule: new Cron("0 9 * * TUE", { timezone: "UTC" }),
    times: /in 21 h 2030-01-08 09:00:00 UTC Run/,
  },
  {
    what: "in UTC if the pattern ends in a weekday",
    rule: new Cron("0 9 * * WED", { utcOffset: 0 }),
    times: / UTC Run/,
  },
  { what: "in UTC for an interval", rule: { everyMs: 60_000 }, times: / 12:01:00 UTC Run/ },
];

for (const { what, rule, times } of RULES) {
  test(`a schedule's next run is shown ${what}`, async () => {
    const { visit } = setUp();
    await visit.bq.schedule("report", rule, URN, {});
    assert.match(visibleText(await visit.get(TIMERS)), times);
  });
}

test("a manual run is the last run until the next tick, which keeps its time", async () => {
  const { visit, clock, schedules } = setUp();
  await visit.bq.schedule("report", { everyMs: 60_000 }, URN, {});
  await clock.advance(5_000);
  const plan = await visit.post(linkTo("plan", await visit.get("/")), { action: "now" });
  await visit.post(linkTo("apply", plan));
  await visit.report(plan);
  assert.match(
    visibleText(await visit.get(TIMERS)),
    /every minute 2030-01-07 12:00:05 UTC in 55 s/,
  );

  await clock.advance(56_000);
  const { lastAtMs, nextAtMs } = (await schedules())[0]!;
  assert.deepEqual({ lastAtMs, nextAtMs }, {
    lastAtMs: NOW_MS + 60_000,
    nextAtMs: NOW_MS + 120_000,
  });
});

test("a manual run succeeds although the store refuses to record it", async () => {
  const { visit, store, schedules } = setUp();
  await visit.bq.schedule("report", { everyMs: 60_000 }, URN, {});
  store.swap = () => Promise.reject(new Error("permission denied"));
  const { done, failed } = await (await planRunSchedule(visit.bq, "report")).apply();
  assert.deepEqual({ done, failed }, { done: 1, failed: 0 });
  assert.equal((await visit.bodies("orders")).length, 2); // The extra tick, and the next tick.
  assert.equal((await schedules())[0]!.lastAtMs, undefined);
});

test("each schedule's link and buttons have unique ids that survive a new schedule", async () => {
  const { visit } = setUp();
  const readIds = async () => (await visit.get(TIMERS)).text.match(/(?<=id=")schedule-[^"]*/g)!;
  for (const name of ["b c", "b-c"]) await visit.bq.schedule(name, { everyMs: 60_000 }, URN, {});
  const ids = await readIds();
  assert.equal(new Set(ids).size, 6);
  await visit.bq.schedule("a", { everyMs: 60_000 }, URN, {});
  assert.deepEqual((await readIds()).slice(3), ids);
});
