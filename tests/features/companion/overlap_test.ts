/**
 * Tests schedules with `overlap: "skip"` (`features/companion/schedules/last_run.ts`).
 *
 * A _tick_ is a message that a schedule publishes. Here one is due every ten seconds, and is
 * identified by its due second. A running tick holds a _lease_ of 30 s, which its worker renews.
 * While the lease is taken, new ticks are skipped, and ticks that have started before wait.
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

/**
 * Declares the schedule. `runs.ticks` lists the ticks as they start, and `runs.overlapped` lists
 * the ticks that started while another was running.
 */
async function scheduleEveryTenSeconds({ clock, client }: Fixture) {
  await clock.advance(HOUR - clock.now() % HOUR);
  const zeroMs = clock.now();
  await client().bq.schedule("sync", { everyMs: 10 * SECOND }, URN, {}, { overlap: "skip" });
  const ticks: number[] = [];
  const overlapped: number[] = [];
  let running = 0;
  return {
    runs: { ticks, overlapped },
    advanceToSecond: (second: number) => clock.advance(zeroMs + second * SECOND - clock.now()),
    /** Starts a worker. `work` gets the run's number, counted from 1 across all workers. */
    async startWorker(work: (run: number) => unknown, options: BabelQueueOptions = {}) {
      const worker = client({ concurrency: 50, ...options });
      worker.bq.handle(URN, async (_, { schedule }) => {
        const tick = (schedule!.atMs - zeroMs) / SECOND;
        if (running > 0) overlapped.push(tick);
        running++;
        ticks.push(tick);
        try {
          await work(ticks.length);
        } finally {
          running--;
        }
      });
      await start(worker.bq, clock);
      return worker;
    },
  };
}

const hang = () => new Promise<never>(() => {});

function overlapTest(
  title: string,
  work: (
    tools: Awaited<ReturnType<typeof scheduleEveryTenSeconds>>,
    fixture: Fixture,
  ) => Promise<void>,
) {
  for (const broker of ["redis", "redis zset", "kafka", "sqs"] as const) {
    test(`${broker}: ${title}`, () =>
      withFixture(
        BROKERS[broker],
        async (fixture) => work(await scheduleEveryTenSeconds(fixture), fixture),
      ));
  }
}

overlapTest(
  "no other tick starts during a run that takes longer than one lease",
  async ({ startWorker, advanceToSecond, runs }, { clock }) => {
    for (let n = 0; n < 2; n++) await startWorker(() => clock.sleep(45 * SECOND));
    await advanceToSecond(65);
    // Tick 10 runs until 55 s, so ticks 20 to 50 are skipped.
    assert.deepEqual(runs, { ticks: [10, 60], overlapped: [] });
  },
);

overlapTest(
  "only the first tick of a backlog runs, and each other tick emits tickSkipped",
  async ({ startWorker, advanceToSecond, runs }) => {
    await advanceToSecond(1_005);
    const { seen } = await startWorker(() => {});
    await advanceToSecond(1_015);
    // The backlog consists of the 100 ticks from 10 to 1,000.
    assert.deepEqual(runs.ticks, [10, 1_010]);
    assert.equal(seen.of("handled").length, 2);
    assert.equal(seen.of("tickSkipped").length, 99);
  },
);

overlapTest(
  "a retry that is due while a later tick is running waits, and then runs",
  async ({ startWorker, advanceToSecond, runs }, { clock }) => {
    await startWorker(
      (run) => run === 1 ? Promise.reject(new Error("busy")) : clock.sleep(4 * SECOND),
      {
        retry: { baseMs: 12 * SECOND, jitter: "none" },
      },
    );
    await advanceToSecond(29);
    // The retry of tick 10 is due at 22 s, but tick 20 runs until 24 s.
    assert.deepEqual(runs, { ticks: [10, 20, 10], overlapped: [] });
  },
);

overlapTest(
  "a redriven tick runs even though a later tick has already run",
  async ({ startWorker, advanceToSecond, runs }) => {
    const { bq } = await startWorker((run) =>
      run === 1 ? Promise.reject(new NonRetriableError("no")) : undefined
    );
    await advanceToSecond(25);
    await Promise.all([
      (await planRedrive(bq, bq.internals.deadLetterQueueOf("default")!)).apply(),
      advanceToSecond(28),
    ]);
    await advanceToSecond(29);
    assert.deepEqual(runs.ticks, [10, 20, 10]);
  },
);

overlapTest(
  "a tick that its worker abandoned runs again once the lease has expired",
  async ({ startWorker, advanceToSecond, runs }) => {
    const { bq } = await startWorker(hang, { shutdownTimeoutMs: 0 });
    await advanceToSecond(11);
    await bq.close();
    await startWorker(() => {});

    // The lease was taken at 10 s, so it expires at 40 s.
    await advanceToSecond(39);
    assert.deepEqual(runs.ticks, [10]);
    await advanceToSecond(49);
    assert.deepEqual(runs.ticks.filter((tick) => tick < 40), [10, 10]);
  },
);

overlapTest(
  "a tick waits while the store is down, and uses no attempt",
  async ({ startWorker, advanceToSecond, runs }, fixture) => {
    const { seen } = await startWorker(() => {});
    fixture.fault = (method) => method === "swap" ? Promise.reject(new Error("down")) : undefined;
    await advanceToSecond(12);
    assert.deepEqual(runs.ticks, []);
    fixture.fault = undefined;
    await advanceToSecond(19);
    assert.deepEqual(seen.of("handled").map(({ attempt }) => attempt), [1]);
  },
);

overlapTest(
  "a tick that two workers abandoned waits in the third without a requeue",
  async ({ startWorker, advanceToSecond, runs }, { client }) => {
    // Two workers in turn start tick 10, and close while it hangs.
    for (const second of [11, 49]) {
      const { bq } = await startWorker(hang, { shutdownTimeoutMs: 0 });
      await advanceToSecond(second);
      await client().bq.unschedule("sync");
      await bq.close();
    }
    const { seen } = await startWorker(() => {});
    await advanceToSecond(110);
    const problemsAndRequeues = seen.events.filter(({ type, level }) =>
      level !== "info" || ["returned", "released", "retried"].includes(type)
    );
    assert.deepEqual(runs.ticks, [10, 10, 10]);
    // A deferral would publish a copy of the tick, which has no crash count.
    assert.deepEqual(problemsAndRequeues, []);
  },
);

overlapTest(
  "a tick that two workers abandoned gets the lease before any new tick",
  async ({ startWorker, advanceToSecond, runs }, { client, clock }) => {
    // Two workers in turn start tick 10, and close while it hangs.
    for (const second of [11, 49]) {
      const { bq } = await startWorker(hang, { shutdownTimeoutMs: 0 });
      await advanceToSecond(second);
      await client().bq.unschedule("sync");
      await bq.close();
    }

    // A new tick now competes for the lease every second.
    await client().bq.schedule("sync", { everyMs: SECOND }, URN, {}, { overlap: "skip" });
    await startWorker(() => clock.sleep(50 * SECOND), { random: () => 0.5 });
    await advanceToSecond(110);
    assert.deepEqual(runs.ticks, [10, 10, 10]);
  },
);

overlapTest(
  "of the ticks that were due during a dependency's outage, only one runs afterwards",
  async ({ startWorker, advanceToSecond, runs }) => {
    const { bq } = await startWorker(() => {}, { random: () => 0 });
    let isDown = true;
    bq.use((_, next) => isDown ? Promise.reject(new DependencyError("store down")) : next());
    await advanceToSecond(125);
    const { inFlight } = bq.health().queues[0]!;
    await bq.unschedule("sync");
    isDown = false;
    await advanceToSecond(165);
    assert.ok(inFlight <= 4, `${inFlight} ticks waited, more than become due in one backoff`);
    assert.equal(runs.ticks.filter((tick) => tick < 125).length, 1);
  },
);
