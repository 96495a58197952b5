/**
 * Tests the load that metrics scrapes, `statuses()` and idle workers put on the companion's store
 * (`features/companion/timers/timer_counts.ts` and `features/companion/fair/lines.ts`).
 *
 * The store holds _timers_ (delayed messages) and _lines_ (the backlogs of fair queues). A SQL
 * store reads each row that it counts, so a _cheap_ count of 100 or more timers is cached. The
 * cache lasts 10 ms for each timer in it, up to two minutes.
 *
 * @module
 * @level short
 * @portable long
 */

import { BabelQueue, memory, monitor } from "@bq/core";
import {
  companionAdmin,
  defineCompanion,
  MemoryCompanionStore,
  type TimerCount,
} from "@bq/core/companion";
import { statuses, workers } from "@bq/core/operations";
import { type FakeClock, fakeClock, type Recorder, recorder } from "@bq/core/testing";
import assert from "node:assert/strict";
import { linkOf } from "../../../features/companion/admin.ts";
import { dropTimers } from "../../../features/companion/timer_changes.ts";
import { test } from "../../fixtures/harness.ts";
import { HOUR, SECOND, URN, warningsOf } from "./fixture.ts";
import { timer } from "./store_suite.ts";

const QUEUES = Array.from({ length: 50 }, (_, index) => `q${index}`);

/** A store that records its load. Like a SQL store, it stops counting at `max`. */
class CountingStore extends MemoryCompanionStore {
  countCalls = 0;
  countedRows = 0;
  reportReads = 0;
  readonly claimedLines: Set<string> = new Set();

  async countEach(
    queues: readonly string[],
    _: AbortSignal,
    max = Infinity,
  ): Promise<TimerCount[]> {
    this.countCalls++;
    const counts = (await Promise.all(queues.map((queue) => this.count(queue))))
      .map((exact): TimerCount =>
        exact.count < max ? exact : { ...exact, count: max, isLowerBound: true }
      );
    for (const { count } of counts) this.countedRows += count;
    return counts;
  }

  override workers(nowMs: number): Promise<readonly string[]> {
    this.reportReads++;
    return super.workers(nowMs);
  }

  override claim(
    claim: Parameters<MemoryCompanionStore["claim"]>[0],
  ): ReturnType<MemoryCompanionStore["claim"]> {
    for (const name of claim.queues) if (name.startsWith("line ")) this.claimedLines.add(name);
    return super.claim(claim);
  }
}

interface Fleet {
  readonly bq: BabelQueue;
  readonly store: CountingStore;
  readonly clock: FakeClock;
  readonly seen: Recorder;
}

function fleetTest(name: string, work: (fleet: Fleet) => Promise<void>): void {
  test(name, async () => {
    const store = new CountingStore();
    const clock = fakeClock();
    const seen = recorder();
    const companion = defineCompanion(store);
    const bq = new BabelQueue(memory(), { companion, clock, deadLetter: true, onEvent: seen });
    try {
      await work({ bq, store, clock, seen });
    } finally {
      await Promise.all([bq.close(), clock.advance(60 * SECOND)]);
    }
  });
}

async function publishTimers(bq: BabelQueue, queue: string, count: number): Promise<void> {
  const reminder = { message: URN, data: {}, queue, delayMs: HOUR, cancelable: true };
  await bq.publishMany(Array(count).fill(reminder));
}

fleetTest(
  "a cheap count of 3,000 timers is cached for 30 s, and statuses() notes its age",
  async (fleet) => {
    const { bq, store, clock, seen } = fleet;
    const metrics = monitor(bq, { queues: ["q0", "q1"] });
    const scrapeDelayedCounts = async (): Promise<number[]> => {
      const text = await (await metrics(new Request("http://localhost/metrics"))).text();
      return Array.from(text.matchAll(/state="delayed"\} (\d+)/g), ([, count]) => Number(count))
        .sort((a, b) => b - a);
    };
    await publishTimers(bq, "q0", 3_000);
    assert.deepEqual(await scrapeDelayedCounts(), [3_000, 0]);

    // After 15 s, the count of q0 is still cached. The count of q1 is below 100, so it is fresh.
    await publishTimers(bq, "q0", 5);
    await publishTimers(bq, "q1", 99);
    await clock.advance(15 * SECOND);
    store.countedRows = 0;
    assert.deepEqual(await scrapeDelayedCounts(), [3_000, 99]);
    const [many, few] = await statuses(bq, { queues: ["q0", "q1"], cheap: true });
    assert.ok(store.countedRows < 500, `${store.countedRows} rows were counted`);
    assert.match(many!.limitation!, /can be up to two minutes old/);
    assert.equal(few!.limitation, undefined);

    // The cached count expires after 3,000 × 10 ms.
    await clock.advance(15 * SECOND);
    assert.deepEqual(await scrapeDelayedCounts(), [3_005, 99]);
    assert.deepEqual(warningsOf(seen), []);
  },
);

fleetTest("a cached count expires after at most two minutes", async ({ bq, clock }) => {
  const cheapCount = async (): Promise<unknown> => (await bq.size("q0", { cheap: true })).timers;
  // Without that limit, the counts of 14,000 timers would be cached for 140 s.
  for (const queue of ["q0", "q1"]) {
    await publishTimers(bq, queue, 7_000);
    await bq.size(queue, { cheap: true });
  }
  await publishTimers(bq, "q0", 1);
  await clock.advance(119 * SECOND);
  assert.equal(await cheapCount(), 7_000);
  await clock.advance(SECOND);
  assert.equal(await cheapCount(), 7_001);
});

fleetTest(
  "a count bypasses the cache if it is exact, follows dropTimers(), or is small",
  async (fleet) => {
    const { bq, store } = fleet;
    const cheapCount = async (): Promise<unknown> => (await bq.size("q0", { cheap: true })).timers;
    // Exact counts ignore the cached count of 500.
    await publishTimers(bq, "q0", 500);
    await cheapCount();
    await publishTimers(bq, "q0", 1);
    assert.equal((await (await companionAdmin(bq)).countTimers("q0")).count, 501);
    assert.equal((await bq.size("q0")).timers, 501);

    // Dropping timers through the client clears the cache.
    await cheapCount();
    await dropTimers(await linkOf(bq), await store.list("memory:q0", { max: 200 }));
    assert.equal(await cheapCount(), 501 - 200);

    // The client is unaware of this removal, but fewer than 100 timers remain.
    await store.remove(await store.list("memory:q0", { max: 300 }));
    assert.equal(await cheapCount(), 1);
  },
);

fleetTest("a cheap count of a long line is exact and not cached", async ({ bq, store }) => {
  for (const length of [150, 160]) {
    await store.put(Array.from({ length }, (_, n) => timer(`${n}`, { queue: "line memory:q0" })));
    assert.equal((await bq.size("q0", { cheap: true })).ready, length);
  }
});

fleetTest("a scrape and statuses() batch their counts of 50 queues", async ({ bq, store }) => {
  for (const queue of QUEUES) await publishTimers(bq, queue, 2);
  await monitor(bq, { queues: QUEUES })(new Request("http://localhost/metrics"));
  // Both bounds are budgets, well below one call per queue.
  assert.ok(store.countCalls <= 5, `${store.countCalls} calls for a scrape`);
  store.countCalls = 0;
  const rows = await statuses(bq, { cheap: true, queues: QUEUES });
  assert.deepEqual(rows.map(({ timers }) => timers), Array(50).fill(2));
  assert.ok(store.countCalls <= 20, `${store.countCalls} calls for the statuses`);
});

fleetTest(
  "statuses() and workers() each read the workers' reports once",
  async ({ bq, store, clock }) => {
    void bq.run({ queues: QUEUES });
    await clock.advance(0);
    for (const queues of [["q0"], undefined]) {
      store.reportReads = 0;
      const [first] = await statuses(bq, { queues, cheap: true });
      const { reason } = first!.status;
      assert.match(reason, /^1 worker/, `the reason for ${queues ?? "all queues"} is: ${reason}`);
      assert.deepEqual({ queues, reads: store.reportReads }, { queues, reads: 1 });
      await workers(bq, { queues });
      assert.deepEqual({ queues, reads: store.reportReads }, { queues, reads: 2 });
    }
  },
);

fleetTest(
  "a worker polls 50 idle fair queues with one call per second, and claims only from a line with entries",
  async (fleet) => {
    const { bq, store, clock } = fleet;
    bq.handle(URN, () => {});
    void bq.run({ queues: QUEUES, concurrency: { max: 1, key: () => "tenant", fair: true } });
    await clock.advance(500);
    store.countCalls = 0;
    await clock.advance(3 * SECOND);
    assert.equal(store.countCalls, 3);

    // In a line, `dueAtMs` is a position, and an empty line starts at 1e9.
    await store.put([timer("a", { queue: "line memory:q7", dueAtMs: 1e9 })]);
    await clock.advance(SECOND);
    assert.deepEqual([...store.claimedLines], ["line memory:q7"]);
  },
);
