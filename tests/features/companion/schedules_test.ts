/**
 * Tests `schedule()` and `unschedule()` (`features/companion/schedules/`).
 *
 * Each _instance_ of a service _declares_ a schedule by calling `schedule()`. A _tick_ is a message
 * that the schedule publishes. The instances keep the next tick in the companion's store as a
 * _timer_ (a delayed message), and a worker runs it when it is due.
 *
 * @module
 * @level short
 * @portable long
 */

import { BabelQueue, memory } from "@bq/core";
import { companionAdmin, memoryCompanion } from "@bq/core/companion";
import { fakeClock } from "@bq/core/testing";
import { Cron } from "croner";
import assert from "node:assert/strict";
import { tickId } from "../../../features/companion/ticks/record.ts";
import { compileRule } from "../../../features/companion/schedules/rule.ts";
import { test } from "../../fixtures/harness.ts";
import {
  BROKERS,
  type Fixture,
  HOUR,
  SECOND,
  start,
  URN,
  warningsOf,
  withFixture,
} from "./fixture.ts";

interface Instances extends Fixture {
  /** The second at which each tick ran, followed by its `release` if any, as in "30new". */
  readonly ran: string[];
  startWorker(): Promise<BabelQueue>;
  /** Starts an instance that declares the schedule "report", with `release` in its data. */
  declareEvery(seconds: number, release?: string): Promise<BabelQueue>;
  /** Advances the clock to this many seconds after the test's start, which is a full hour. */
  advanceToSecond(second: number): Promise<void>;
}

function scheduleTest(title: string, work: (instances: Instances) => Promise<void>) {
  test(title, () =>
    withFixture(BROKERS.redis, async (fixture) => {
      const { clock, client } = fixture;
      await clock.advance(HOUR - clock.now() % HOUR);
      const zeroMs = clock.now();
      const ran: string[] = [];
      await work(Object.assign(fixture, {
        ran,
        async startWorker() {
          const { bq } = client();
          bq.handle(URN, ({ release }) => {
            ran.push(`${Math.floor((clock.now() - zeroMs) / SECOND)}${release}`);
          });
          await start(bq, clock);
          return bq;
        },
        async declareEvery(seconds: number, release = "") {
          const { bq } = client();
          await bq.schedule("report", { everyMs: seconds * SECOND }, URN, { release });
          return bq;
        },
        advanceToSecond: (second: number) => clock.advance(zeroMs + second * SECOND - clock.now()),
      }));
    }));
}

scheduleTest(
  "each tick runs once if five instances declare the schedule",
  async ({ declareEvery, startWorker, advanceToSecond, ran }) => {
    await Promise.all([
      startWorker(),
      startWorker(),
      ...Array.from({ length: 5 }, () => declareEvery(10)),
    ]);
    await advanceToSecond(45);
    assert.deepEqual(ran, ["10", "20", "30", "40"]);
  },
);

for (const first of ["worker", "declaration"]) {
  scheduleTest(
    `after downtime, one run replaces all missed ticks if the ${first} starts first`,
    async ({ declareEvery, startWorker, advanceToSecond, ran }) => {
      await (await declareEvery(10)).close();
      await advanceToSecond(55);
      if (first === "worker") await startWorker();
      await Promise.all([declareEvery(10), declareEvery(10)]);
      if (first !== "worker") await startWorker();
      await advanceToSecond(75);
      assert.deepEqual(ran, ["55", "60", "70"]);
    },
  );
}

scheduleTest(
  "if only the declaring instance is down, the stored tick runs on time, and one run replaces the missed ticks",
  async ({ declareEvery, startWorker, advanceToSecond, ran }) => {
    await startWorker();
    await (await declareEvery(10)).close();
    await advanceToSecond(55);
    await declareEvery(10);
    await advanceToSecond(65);
    assert.deepEqual(ran, ["10", "55", "60"]);
  },
);

// The new release declares its interval at 15 s, while the old instances keep running.
const ROLLING_DEPLOYS = [
  { oldSeconds: 10, newSeconds: 30, expected: ["10old", "30new", "60new", "90new"] },
  { oldSeconds: 60, newSeconds: 20, expected: ["20new", "40new", "60new", "80new"] },
  { oldSeconds: 30, newSeconds: 30, expected: ["30new", "60new", "90new"] },
];

for (const { oldSeconds, newSeconds, expected } of ROLLING_DEPLOYS) {
  scheduleTest(
    `in a rolling deploy from every ${oldSeconds} s to every ${newSeconds} s, the later declaration wins`,
    async ({ declareEvery, startWorker, advanceToSecond, ran }) => {
      await Promise.all([
        startWorker(),
        declareEvery(oldSeconds, "old"),
        declareEvery(oldSeconds, "old"),
      ]);
      await advanceToSecond(15);
      await declareEvery(newSeconds, "new");
      await advanceToSecond(95);
      assert.deepEqual(ran, expected);
    },
  );
}

scheduleTest(
  "a replaced rule adds no ticks, even if some of its ticks coincide with the new rule's",
  async ({ declareEvery, startWorker, advanceToSecond, ran }) => {
    await Promise.all([startWorker(), declareEvery(10)]);
    await advanceToSecond(25);
    await declareEvery(30);
    await advanceToSecond(95);
    assert.deepEqual(ran, ["10", "20", "30", "60", "90"]);
  },
);

scheduleTest(
  "after a rollback, the remaining instance restores its own declaration",
  async ({ declareEvery, startWorker, advanceToSecond, ran }) => {
    await Promise.all([startWorker(), declareEvery(40, "old")]);
    await (await declareEvery(3_600, "new")).close();
    await advanceToSecond(125);
    // The old instance takes over after 60 s without a heartbeat, so no tick runs at 40 s.
    assert.deepEqual(ran, ["80old", "120old"]);
  },
);

scheduleTest(
  "unschedule() stops a schedule in every instance, until it is declared again",
  async ({ declareEvery, startWorker, advanceToSecond, ran, clock }) => {
    const [bq] = await Promise.all([startWorker(), declareEvery(10), declareEvery(10)]);
    const admin = await companionAdmin(bq);
    await advanceToSecond(15);
    assert.deepEqual(await admin.schedules(), [
      { name: "report", queue: "default", urn: URN, nextAtMs: clock.now() + 5 * SECOND },
    ]);
    assert.deepEqual(await admin.queues(), ["default"]);

    // Only the call that stops a schedule returns true.
    assert.equal(await bq.unschedule("report"), true);
    assert.equal(await bq.unschedule("report"), false);
    assert.equal(await bq.unschedule("unknown"), false);
    await advanceToSecond(55);
    assert.deepEqual(await admin.schedules(), []);

    // A new instance declares the schedule again.
    await declareEvery(10);
    await advanceToSecond(65);
    assert.deepEqual(ran, ["10", "60"]);
  },
);

scheduleTest(
  "a schedule resumes after the store has failed and lost its data",
  async (instances) => {
    const { client, startWorker, advanceToSecond, ran, store } = instances;
    const { bq, seen } = client();
    await Promise.all([
      startWorker(),
      bq.schedule("report", { everyMs: 10 * SECOND }, URN, { release: "" }),
    ]);

    // The store is down for 25 s, and comes back empty.
    instances.fault = () => Promise.reject(new Error("down"));
    await advanceToSecond(25);
    const { signal } = new AbortController();
    for (const queue of await store.queues(signal)) {
      await store.remove(await store.list(queue, { max: 9 }, signal), signal);
    }
    instances.fault = undefined;
    await advanceToSecond(45);
    assert.deepEqual(ran, ["30", "40"]);
    assert.deepEqual(warningsOf(seen), ["companionDown", "timerFailed"]);
  },
);

scheduleTest(
  "declaring a rule that has no next tick removes the stored tick",
  async ({ declareEvery }) => {
    const bq = await declareEvery(10);
    await bq.schedule("report", { nextRun: () => null }, URN, {});
    assert.equal((await bq.size()).timers, 0);
  },
);

// The ticks are in UTC. In Berlin, 02:30 is 01:30 UTC in winter and 00:30 UTC in summer. That local
// time does not exist on 28 March 2027, and occurs twice on 31 October.
const CLOCK_CHANGES = [
  { change: "forward", from: "2027-03-27", ticks: ["03-27T01:30", "03-28T01:00", "03-29T00:30"] },
  { change: "back", from: "2027-10-30", ticks: ["10-30T00:30", "10-31T00:30", "11-01T01:30"] },
];

for (const { change, from, ticks } of CLOCK_CHANGES) {
  test(`a nightly tick in the hour in which the clocks go ${change} is published once`, async () => {
    const clock = fakeClock();
    await clock.advance(Date.parse(from) - clock.now());
    const bq = new BabelQueue(memory(), { clock, companion: memoryCompanion() });
    await bq.schedule("nightly", new Cron("30 2 * * *", { timezone: "Europe/Berlin" }), URN, {});
    await clock.advance(30 * HOUR);
    const timers = await Array.fromAsync((await companionAdmin(bq)).timers("default"));
    await bq.close();
    assert.deepEqual(
      timers.map(({ dueAtMs }) => new Date(dueAtMs).toISOString().slice(5, 16)),
      ticks,
    );
  });
}

test("an instance that starts in the repeated hour does not run that night's tick again", () => {
  const next = compileRule(new Cron("30 2 * * *", { timezone: "Europe/Berlin" }));
  // 01:10 UTC is that night's second 02:10 in Berlin. The tick was due at the first 02:30.
  assert.equal(next(Date.parse("2027-10-31T01:10Z")), Date.parse("2027-11-01T01:30Z"));
});

test("tickId() returns a repeatable UUIDv7 that starts with the tick's time, and differs between schedules", () => {
  assert.match(tickId("report-1", 0x0123456789ab), /^01234567-89ab-7\w{3}-8\w{3}-\w{12}$/);
  assert.equal(tickId("report-1", 5), tickId("report-1", 5));
  const names = Array.from({ length: 1_000 }, (_, n) => `report-${n}`);
  assert.equal(new Set(names.map((name) => tickId(name, 0))).size, names.length);
});

const HOURLY = { everyMs: HOUR };

/** Each row overrides one argument of a valid call. */
const INVALID_CALLS: readonly {
  what: string;
  name?: string;
  rule?: unknown;
  data?: unknown;
  options?: unknown;
  error: RegExp;
}[] = [
  { what: "an empty name", name: "", error: /name/ },
  { what: "a cron pattern as a string", rule: "0 3 * * *", error: /croner/ },
  { what: "an interval of zero", rule: { everyMs: 0 }, error: /rule\.everyMs/ },
  { what: "an interval with a timezone", rule: { ...HOURLY, timezone: "UTC" }, error: /timezone/ },
  {
    what: "a nextRun() that returns a past date",
    rule: { nextRun: () => new Date(0) },
    error: /a Date after/,
  },
  {
    what: "a nextRun() that returns its argument",
    rule: { nextRun: (after: Date) => after },
    error: /a Date after/,
  },
  { what: "an array as data", data: [], error: /data/ },
  { what: "the option delayMs", options: { delayMs: 1 }, error: /delayMs/ },
];

for (const { what, name = "a", rule = HOURLY, data = {}, options, error } of INVALID_CALLS) {
  test(`schedule() rejects ${what}, and stores no schedule`, async () => {
    const bq = new BabelQueue(memory(), { companion: memoryCompanion() });
    await assert.rejects(Reflect.apply(bq.schedule, bq, [name, rule, URN, data, options]), error);
    assert.deepEqual(await (await companionAdmin(bq)).schedules(), []);
    await bq.close();
  });
}

test("schedule() rejects if the client has no companion", async () => {
  const bq = new BabelQueue(memory());
  await assert.rejects(bq.schedule("a", HOURLY, URN, {}), /option 'companion'/);
  await bq.close();
});

scheduleTest(
  "a tick has ctx.schedule and its due time as created_at, but a message that copies its meta has no ctx.schedule",
  async ({ client, clock, declareEvery, advanceToSecond }) => {
    const { bq } = client();
    const handled: unknown[] = [];
    bq.handle(URN, async (_, { schedule, envelope: { meta }, publish }) => {
      handled.push({ schedule, createdAtMs: meta.created_at });
      const libraryMeta = Object.entries(meta).filter(([name]) => name.startsWith("bq_"));
      if (schedule) await publish(URN, {}, { meta: Object.fromEntries(libraryMeta) });
    });
    await Promise.all([start(bq, clock), declareEvery(10)]);
    await advanceToSecond(10);
    const atMs = clock.now();
    const tick = { schedule: { name: "report", atMs }, createdAtMs: atMs };
    const copy = { schedule: undefined, createdAtMs: atMs };
    assert.deepEqual(handled, [tick, copy]);
  },
);

scheduleTest(
  "1,000 schedules batch their store calls, write nothing while idle, and warn once about an outage",
  async (instances) => {
    const { client, calls, advanceToSecond } = instances;
    const { bq, seen } = client();
    await Promise.all(
      Array.from(
        { length: 1_000 },
        (_, n) => bq.schedule(`${n}`, { everyMs: 100 * SECOND }, URN, {}),
      ),
    );
    await advanceToSecond(1);
    calls.length = 0;
    await advanceToSecond(99);
    assert.deepEqual([...new Set(calls)], ["find"]);

    // Each schedule stores its second tick, within a total budget of 40 calls. No worker is
    // running, so the first ticks stay in the store too.
    await advanceToSecond(100);
    assert.ok(calls.length <= 40, `${calls.length} calls`);
    assert.equal((await bq.size()).timers, 2_000);

    // The store goes down.
    instances.fault = () => Promise.reject(new Error("down"));
    await advanceToSecond(130);
    assert.deepEqual(warningsOf(seen), ["companionDown", "timerFailed"]);
  },
);

scheduleTest(
  "a daily schedule makes fewer than 1,000 store calls in two weeks",
  async ({ declareEvery, calls, advanceToSecond }) => {
    const bq = await declareEvery(86_400);
    await advanceToSecond(14 * 86_400);
    assert.ok(calls.length < 1_000, `${calls.length} calls`);
    // No worker is running, so the store has 14 due ticks and the next tick.
    assert.equal((await bq.size()).timers, 15);
  },
);

scheduleTest("schedule() waits up to 30 s for a store that is down", async (instances) => {
  const { declareEvery, advanceToSecond } = instances;
  instances.fault = () => Promise.reject(new Error("starting"));
  await Promise.all([assert.rejects(declareEvery(100), /starting/), advanceToSecond(30)]);

  // A second call succeeds, because the store recovers after 25 s of its wait.
  const declaring = declareEvery(100);
  await advanceToSecond(55);
  instances.fault = undefined;
  await advanceToSecond(56);
  assert.equal((await (await declaring).size()).timers, 1);
});

scheduleTest(
  "differing declarations cause scheduleConflict after 15 minutes, and another service's is refused",
  async ({ client, declareEvery, advanceToSecond, startWorker, ran }) => {
    const old = client();
    const otherService = client({ queue: "billing" });
    const rule = { everyMs: 30 * SECOND };
    await old.bq.schedule("report", rule, URN, { release: "old" });
    await declareEvery(3_600, "new");

    // For the first 900 s, the difference may be a deploy in progress.
    await advanceToSecond(899);
    assert.deepEqual(warningsOf(old.seen), []);

    // The old instance checks every 20 s, so it first saw the difference at 20 s.
    await advanceToSecond(20 + 900);
    assert.deepEqual(warningsOf(old.seen), ["scheduleConflict"]);

    // Another service uses the same name with a different queue and URN.
    await advanceToSecond(1_000);
    await startWorker();
    const declareOther = () =>
      otherService.bq.schedule("report", rule, "urn:babel:billing:clean", {});
    await assert.rejects(declareOther(), { code: "invalid_option", message: /already publishes/ });
    await otherService.bq.unschedule("report");
    await declareOther();
    assert.deepEqual(ran, []);
  },
);

scheduleTest(
  "schedule() warns that the Cron options maxRuns and paused have no effect",
  async ({ client }) => {
    const { bq, seen } = client();
    for (const options of [{}, { maxRuns: 2 }, { paused: true }]) {
      await bq.schedule("report", new Cron("0 3 * * *", options), URN, {});
    }
    assert.deepEqual(seen.of("warning").map(({ message }) => message.split(" has no effect")[0]), [
      "the Cron option 'maxRuns'",
      "the Cron option 'paused'",
    ]);
    assert.deepEqual(seen.of("warning").map(({ code }) => code), [
      "optionIgnored",
      "optionIgnored",
    ]);
  },
);
