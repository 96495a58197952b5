/**
 * Recurring schedules, on the fake clock.
 *
 * @module
 * @level short
 * @portable long
 */

import { BabelQueue, memory } from "@bq/core";
import {
  companionAdmin,
  defineCompanion,
  memoryCompanion,
  MemoryCompanionStore,
} from "@bq/core/companion";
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
  /** The second at which each tick ran, and its data. */
  readonly ran: string[];
  worker(): Promise<BabelQueue>;
  declare(seconds: number, release?: string): Promise<BabelQueue>;
  until(second: number): Promise<void>;
}

function scheduleTest(title: string, work: (instances: Instances) => Promise<void>) {
  test(title, () =>
    withFixture(BROKERS.redis, async (fixture) => {
      const { clock, client } = fixture;
      await clock.advance(HOUR - clock.now() % HOUR);
      const [zeroMs, ran] = [clock.now(), [] as string[]];
      await work(Object.assign(fixture, {
        ran,
        async worker() {
          const { bq } = client();
          bq.handle(URN, ({ release }) => {
            ran.push(`${Math.floor((clock.now() - zeroMs) / SECOND)}${release}`);
          });
          await start(bq, clock);
          return bq;
        },
        async declare(seconds: number, release = "") {
          const { bq } = client();
          await bq.schedule("report", { everyMs: seconds * SECOND }, URN, { release });
          return bq;
        },
        until: (second: number) => clock.advance(zeroMs + second * SECOND - clock.now()),
      }));
    }));
}

scheduleTest("five instances publish each tick once", async ({ declare, worker, until, ran }) => {
  await Promise.all([worker(), worker(), ...Array.from({ length: 5 }, () => declare(10))]);
  await until(45);
  assert.deepEqual(ran, ["10", "20", "30", "40"]);
});

for (const first of ["worker", "declaration"]) {
  scheduleTest(
    `after a downtime the missed ticks run once, when the ${first} starts first`,
    async ({ declare, worker, until, ran }) => {
      await (await declare(10)).close();
      await until(55);
      if (first === "worker") await worker();
      await Promise.all([declare(10), declare(10)]);
      if (first !== "worker") await worker();
      await until(75);
      assert.deepEqual(ran, ["55", "60", "70"]);
    },
  );
}

scheduleTest(
  "when only the declaring instances were down, the stored tick runs on time and the missed ones once",
  async ({ declare, worker, until, ran }) => {
    await worker();
    await (await declare(10)).close();
    await until(55);
    await declare(10);
    await until(65);
    assert.deepEqual(ran, ["10", "55", "60"]);
  },
);

for (
  const [before, after, runs] of [
    [10, 30, ["10old", "30new", "60new", "90new"]],
    [60, 20, ["20new", "40new", "60new", "80new"]],
    [30, 30, ["30new", "60new", "90new"]],
  ] as const
) {
  scheduleTest(
    `in a rolling deploy from ${before} s to ${after} s, the later declaration holds`,
    async ({ declare, worker, until, ran }) => {
      await Promise.all([worker(), declare(before, "old"), declare(before, "old")]);
      await until(15);
      await declare(after, "new");
      await until(95);
      assert.deepEqual(ran, runs);
    },
  );
}

scheduleTest(
  "an old rule that shares some ticks with the new one adds none of its own",
  async ({ declare, worker, until, ran }) => {
    await Promise.all([worker(), declare(10)]);
    await until(25);
    await declare(30);
    await until(95);
    assert.deepEqual(ran, ["10", "20", "30", "60", "90"]);
  },
);

scheduleTest(
  "after a rollback, the instances that are left take the schedule back",
  async ({ declare, worker, until, ran }) => {
    await Promise.all([worker(), declare(40, "old")]);
    await (await declare(3_600, "new")).close();
    await until(125);
    assert.deepEqual(ran, ["80old", "120old"]);
  },
);

scheduleTest(
  "unschedule ends it in every instance, until one declares it again",
  async ({ declare, worker, until, ran, clock }) => {
    const [bq] = await Promise.all([worker(), declare(10), declare(10)]);
    const admin = await companionAdmin(bq);
    await until(15);
    assert.deepEqual(await admin.schedules(), [
      { name: "report", queue: "default", urn: URN, nextAtMs: clock.now() + 5 * SECOND },
    ]);
    assert.deepEqual(await admin.queues(), ["default"]);
    assert.equal(await bq.unschedule("report"), true);
    assert.equal(await bq.unschedule("report"), false);
    assert.equal(await bq.unschedule("unknown"), false);
    await until(55);
    assert.deepEqual(await admin.schedules(), []);
    await declare(10);
    await until(65);
    assert.deepEqual(ran, ["10", "60"]);
  },
);

scheduleTest(
  "a schedule goes on after its store has failed and lost its data",
  async (instances) => {
    const { client, worker, until, ran, store } = instances;
    const { bq, seen } = client();
    await Promise.all([
      worker(),
      bq.schedule("report", { everyMs: 10 * SECOND }, URN, { release: "" }),
    ]);
    instances.fault = () => Promise.reject(new Error("down"));
    await until(25);
    const { signal } = new AbortController();
    for (const queue of await store.queues(signal)) {
      await store.remove(await store.list(queue, { max: 9 }, signal), signal);
    }
    instances.fault = undefined;
    await until(45);
    assert.deepEqual({ ran, warnings: warningsOf(seen) }, {
      ran: ["30", "40"],
      warnings: ["companionDown", "timerFailed"],
    });
  },
);

scheduleTest("a rule without a further tick removes the one that waits", async ({ declare }) => {
  const bq = await declare(10);
  await bq.schedule("report", { nextRun: () => null }, URN, {});
  assert.equal((await bq.size()).timers, 0);
});

for (
  const [change, from, ticks] of [
    ["forward", "2027-03-27", ["03-27T01:30", "03-28T01:00", "03-29T00:30"]],
    ["back", "2027-10-30", ["10-30T00:30", "10-31T00:30", "11-01T01:30"]],
  ] as const
) {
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
  assert.equal(next(Date.parse("2027-10-31T01:10Z")), Date.parse("2027-11-01T01:30Z"));
});

test("the id of a tick is a UUID that follows from its name and time", () => {
  assert.match(tickId("report-1", 0x0123456789ab), /^01234567-89ab-7\w{3}-8\w{3}-\w{12}$/);
  const names = Array.from({ length: 1_000 }, (_, n) => `report-${n}`);
  assert.equal(new Set(names.map((name) => tickId(name, 0))).size, names.length);
});

test("schedule() names what is wrong, and stores nothing", async () => {
  const bq = new BabelQueue(memory(), { companion: memoryCompanion() });
  const every = { everyMs: HOUR };
  for (
    const [given, cause] of [
      [["", every, URN, {}], /name/],
      [["a", "0 3 * * *", URN, {}], /croner/],
      [["a", { everyMs: 0 }, URN, {}], /rule\.everyMs/],
      [["a", { ...every, timezone: "UTC" }, URN, {}], /timezone/],
      [["a", { nextRun: () => new Date(0) }, URN, {}], /a Date after/],
      [["a", { nextRun: (after: Date) => after }, URN, {}], /a Date after/],
      [["a", every, URN, []], /data/],
      [["a", every, URN, {}, { delayMs: 1 }], /delayMs/],
    ] as const
  ) await assert.rejects(Reflect.apply(bq.schedule, bq, given), cause);
  assert.deepEqual(await (await companionAdmin(bq)).schedules(), []);

  const bare = new BabelQueue(memory());
  await assert.rejects(bare.schedule("a", every, URN, {}), /option 'companion'/);
  const store = Object.assign(new MemoryCompanionStore(), { swap: undefined });
  const older = new BabelQueue(memory(), { companion: defineCompanion(store) });
  await assert.rejects(older.schedule("a", every, URN, {}), /no swap\(\) method/);
  await Promise.all([bq.close(), bare.close(), older.close()]);
});

scheduleTest(
  "a tick is as old as its time, and names its schedule to its own handler only",
  async ({ client, clock, declare, until }) => {
    const [{ bq }, seen] = [client(), [] as unknown[]];
    bq.handle(URN, async (_, { schedule, envelope: { meta }, publish }) => {
      seen.push({ schedule, createdAtMs: meta.created_at });
      const own = Object.entries(meta).filter(([name]) => name.startsWith("bq_"));
      if (schedule) await publish(URN, {}, { meta: Object.fromEntries(own) });
    });
    await Promise.all([start(bq, clock), declare(10)]);
    await until(10);
    const atMs = clock.now();
    assert.deepEqual(seen, [{ schedule: { name: "report", atMs }, createdAtMs: atMs }, {
      schedule: undefined,
      createdAtMs: atMs,
    }]);
  },
);

scheduleTest(
  "1,000 schedules share their calls, write nothing while idle, and warn once of an outage",
  async (instances) => {
    const { client, calls, until } = instances;
    const { bq, seen } = client();
    await Promise.all(
      Array.from(
        { length: 1_000 },
        (_, n) => bq.schedule(`${n}`, { everyMs: 100 * SECOND }, URN, {}),
      ),
    );
    await until(1);
    calls.length = 0;
    await until(99);
    assert.deepEqual([...new Set(calls)], ["find"]);
    await until(100);
    assert.ok(calls.length <= 40, `${calls.length} calls`);
    assert.equal((await bq.size()).timers, 2_000);
    instances.fault = () => Promise.reject(new Error("down"));
    await until(130);
    assert.deepEqual(warningsOf(seen), ["companionDown", "timerFailed"]);
  },
);

scheduleTest(
  "two weeks of a daily schedule take under 1,000 calls",
  async ({ declare, calls, until }) => {
    const bq = await declare(86_400);
    await until(14 * 86_400);
    assert.ok(calls.length < 1_000, `${calls.length} calls`);
    assert.equal((await bq.size()).timers, 15);
  },
);

scheduleTest("schedule() waits 30 s for its store", async (instances) => {
  const { declare, until } = instances;
  instances.fault = () => Promise.reject(new Error("starting"));
  await Promise.all([assert.rejects(declare(100), /starting/), until(30)]);
  const declaring = declare(100);
  await until(55);
  instances.fault = undefined;
  await until(56);
  assert.equal((await (await declaring).size()).timers, 1);
});

scheduleTest(
  "a disagreement is a warning after a deploy's time, or at once for another service",
  async ({ client, declare, until, worker, ran }) => {
    const [old, foreign, every] = [client(), client({ queue: "billing" }), {
      everyMs: 30 * SECOND,
    }];
    await old.bq.schedule("report", every, URN, { release: "old" });
    await declare(3_600, "new");
    await until(600);
    assert.deepEqual(warningsOf(old.seen), []);
    await until(1_000);
    await worker();
    await foreign.bq.schedule("report", every, "urn:babel:billing:clean", {});
    assert.deepEqual({ old: warningsOf(old.seen), foreign: warningsOf(foreign.seen), ran }, {
      old: ["scheduleConflict"],
      foreign: ["scheduleConflict"],
      ran: [],
    });
  },
);

scheduleTest("maxRuns and paused of a Cron are warnings", async ({ client }) => {
  const { bq, seen } = client();
  for (const options of [{}, { maxRuns: 2 }, { paused: true }]) {
    await bq.schedule("report", new Cron("0 3 * * *", options), URN, {});
  }
  assert.deepEqual(seen.of("warning").map(({ message }) => message.split(" has no effect")[0]), [
    "the Cron option 'maxRuns'",
    "the Cron option 'paused'",
  ]);
});
