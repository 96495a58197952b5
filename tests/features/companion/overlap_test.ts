/**
 * The ticks of a schedule with `overlap: "skip"`, on the fake clock.
 *
 * @module
 * @level short
 * @portable long
 */

import { type BabelQueueOptions, DependencyError, NonRetriableError } from "@bq/core";
import { planRedrive } from "@bq/core/operations";
import assert from "node:assert/strict";
import { test } from "../../fixtures/harness.ts";
import { BROKERS, type Fixture, HOUR, SECOND, start, URN, withFixture } from "./fixture.ts";

/** Declares a tick for every ten seconds. Ticks are named by their second. */
async function everyTenSeconds({ clock, client }: Fixture) {
  await clock.advance(HOUR - clock.now() % HOUR);
  const zeroMs = clock.now();
  await client().bq.schedule("sync", { everyMs: 10 * SECOND }, URN, {}, { overlap: "skip" });
  const [ticks, overlapped] = [[] as number[], [] as number[]];
  let running = 0;
  return {
    runs: { ticks, overlapped },
    until: (second: number) => clock.advance(zeroMs + second * SECOND - clock.now()),
    async worker(work: (run: number) => unknown, options: BabelQueueOptions = {}) {
      const made = client({ concurrency: 50, ...options });
      made.bq.handle(URN, async (_, { schedule }) => {
        const tick = (schedule!.atMs - zeroMs) / SECOND;
        if (running++ > 0) overlapped.push(tick);
        try {
          await work(ticks.push(tick));
        } finally {
          running--;
        }
      });
      await start(made.bq, clock);
      return made;
    },
  };
}

function overlapTest(
  title: string,
  work: (tools: Awaited<ReturnType<typeof everyTenSeconds>>, fixture: Fixture) => Promise<void>,
) {
  for (const broker of ["redis", "redis zset", "kafka", "sqs"] as const) {
    test(`${broker}: ${title}`, () =>
      withFixture(
        BROKERS[broker],
        async (fixture) => work(await everyTenSeconds(fixture), fixture),
      ));
  }
}

overlapTest(
  "a run that outlasts its lease has the schedule to itself",
  async ({ worker, until, runs }, { clock }) => {
    for (let n = 0; n < 2; n++) await worker(() => clock.sleep(45 * SECOND));
    await until(65);
    assert.deepEqual(runs, { ticks: [10, 60], overlapped: [] });
  },
);

overlapTest(
  "one tick of a backlog runs, and each other is an event",
  async ({ worker, until, runs }) => {
    await until(1_005);
    const { seen } = await worker(() => {});
    await until(1_015);
    assert.deepEqual({
      ticks: runs.ticks,
      handled: seen.of("handled").length,
      skipped: seen.of("tickSkipped").length,
    }, { ticks: [10, 1_010], handled: 2, skipped: 99 });
  },
);

overlapTest(
  "a retry waits for a later tick, and then runs",
  async ({ worker, until, runs }, { clock }) => {
    await worker((run) => run === 1 ? Promise.reject(new Error("busy")) : clock.sleep(4 * SECOND), {
      retry: { baseMs: 12 * SECOND, jitter: "none" },
    });
    await until(29);
    assert.deepEqual(runs, { ticks: [10, 20, 10], overlapped: [] });
  },
);

overlapTest("a redrive runs after later ticks", async ({ worker, until, runs }) => {
  const { bq } = await worker((run) => run === 1 && Promise.reject(new NonRetriableError("no")));
  await until(25);
  await Promise.all([
    (await planRedrive(bq, bq.internals.deadLetterQueueOf("default")!)).apply(),
    until(28),
  ]);
  await until(29);
  assert.deepEqual(runs.ticks, [10, 20, 10]);
});

overlapTest(
  "a tick whose worker is gone runs again after one lease",
  async ({ worker, until, runs }) => {
    const { bq } = await worker(() => new Promise(() => {}), { shutdownTimeoutMs: 0 });
    await until(11);
    await bq.close();
    await worker(() => {});
    await until(39);
    assert.deepEqual(runs.ticks, [10]);
    await until(49);
    assert.deepEqual(runs.ticks.filter((tick) => tick < 40), [10, 10]);
  },
);

overlapTest(
  "a tick waits while the store is down, and uses no attempt",
  async ({ worker, until, runs }, fixture) => {
    const { seen } = await worker(() => {});
    fixture.fault = (method) => method === "swap" ? Promise.reject(new Error("down")) : undefined;
    await until(12);
    assert.deepEqual(runs.ticks, []);
    fixture.fault = undefined;
    await until(19);
    assert.deepEqual(seen.of("handled").map(({ attempt }) => attempt), [1]);
  },
);

overlapTest(
  "a tick that has lost two workers stays in the third, so that its crashes stay counted",
  async ({ worker, until, runs }, { client }) => {
    for (const second of [11, 49]) {
      const { bq } = await worker(() => new Promise(() => {}), { shutdownTimeoutMs: 0 });
      await until(second);
      await client().bq.unschedule("sync");
      await bq.close();
    }
    const { seen } = await worker(() => {});
    await until(110);
    const others = seen.events.filter(({ type, level }) =>
      level !== "info" || ["returned", "released", "retried"].includes(type)
    );
    assert.deepEqual({ ticks: runs.ticks, others }, { ticks: [10, 10, 10], others: [] });
  },
);

overlapTest(
  "new ticks leave the lease to the tick that stays",
  async ({ worker, until, runs }, { client, clock }) => {
    for (const second of [11, 49]) {
      const { bq } = await worker(() => new Promise(() => {}), { shutdownTimeoutMs: 0 });
      await until(second);
      await client().bq.unschedule("sync");
      await bq.close();
    }
    await client().bq.schedule("sync", { everyMs: SECOND }, URN, {}, { overlap: "skip" });
    await worker(() => clock.sleep(50 * SECOND), { random: () => 0.5 });
    await until(110);
    assert.deepEqual(runs.ticks, [10, 10, 10]);
  },
);

overlapTest("one tick of an outage runs after it", async ({ worker, until, runs }) => {
  const { bq } = await worker(() => {}, { random: () => 0 });
  let isDown = true;
  bq.use((_, next) => isDown ? Promise.reject(new DependencyError("store down")) : next());
  await until(125);
  const { inFlight } = bq.health().queues[0]!;
  await bq.unschedule("sync");
  isDown = false;
  await until(165);
  assert.ok(inFlight <= 4, `${inFlight} ticks waited, more than come in one backoff`);
  assert.equal(runs.ticks.filter((tick) => tick < 125).length, 1);
});
