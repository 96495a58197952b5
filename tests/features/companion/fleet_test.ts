/**
 * What idle workers, scrapes and statuses ask of a store that counts its timers one by one.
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

const QUEUES = Array.from({ length: 50 }, (_, at) => `q${at}`);

/** It stops a count at its maximum, as SQL does, and notes its work. */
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
      .map((one): TimerCount => one.count < max ? one : { ...one, count: max, isLowerBound: true });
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
    const [store, clock, seen] = [new CountingStore(), fakeClock(), recorder()];
    const companion = defineCompanion(store);
    const bq = new BabelQueue(memory(), { companion, clock, deadLetter: true, onEvent: seen });
    try {
      await work({ bq, store, clock, seen });
    } finally {
      await Promise.all([bq.close(), clock.advance(60 * SECOND)]);
    }
  });
}

async function remind(bq: BabelQueue, queue: string, count: number): Promise<void> {
  const reminder = { message: URN, data: {}, queue, delayMs: HOUR, cancelable: true };
  await bq.publishMany(Array(count).fill(reminder));
}

fleetTest("a cheap count of many timers is used again, and says so", async (fleet) => {
  const { bq, store, clock, seen } = fleet;
  const metrics = monitor(bq, { queues: ["q0", "q1"] });
  const scraped = async (): Promise<number[]> => {
    const text = await (await metrics(new Request("http://localhost/metrics"))).text();
    return Array.from(text.matchAll(/state="delayed"\} (\d+)/g), ([, count]) => Number(count))
      .sort((a, b) => b - a);
  };
  await remind(bq, "q0", 3_000);
  assert.deepEqual(await scraped(), [3_000, 0]);
  await remind(bq, "q0", 5);
  await remind(bq, "q1", 99);
  await clock.advance(15 * SECOND);
  store.countedRows = 0;
  assert.deepEqual(await scraped(), [3_000, 99]);
  const [many, few] = await statuses(bq, { queues: ["q0", "q1"], cheap: true });
  assert.ok(store.countedRows < 500, `${store.countedRows} rows`);
  assert.match(many!.limitation!, /can be up to two minutes old/);
  assert.equal(few!.limitation, undefined);
  await clock.advance(15 * SECOND);
  assert.deepEqual(await scraped(), [3_005, 99]);
  assert.deepEqual(warningsOf(seen), []);
});

fleetTest("no count is used for more than two minutes", async ({ bq, clock }) => {
  const counted = async (): Promise<unknown> => (await bq.size("q0", { cheap: true })).timers;
  for (const queue of ["q0", "q1"]) {
    await remind(bq, queue, 7_000);
    await bq.size(queue, { cheap: true });
  }
  await remind(bq, "q0", 1);
  await clock.advance(119 * SECOND);
  assert.equal(await counted(), 7_000);
  await clock.advance(SECOND);
  assert.equal(await counted(), 7_001);
});

fleetTest("an exact count, a count after a drop and a small one are fresh", async (fleet) => {
  const { bq, store } = fleet;
  const counted = async (): Promise<unknown> => (await bq.size("q0", { cheap: true })).timers;
  await remind(bq, "q0", 500);
  await counted();
  await remind(bq, "q0", 1);
  assert.equal((await (await companionAdmin(bq)).countTimers("q0")).count, 501);
  assert.equal((await bq.size("q0")).timers, 501);
  await counted();
  await dropTimers(await linkOf(bq), await store.list("memory:q0", { max: 200 }));
  assert.equal(await counted(), 301);
  await store.remove(await store.list("memory:q0", { max: 300 }));
  assert.equal(await counted(), 1);
});

fleetTest("a long line is counted in full and anew each time", async ({ bq, store }) => {
  for (const length of [150, 160]) {
    await store.put(Array.from({ length }, (_, n) => timer(`${n}`, { queue: "line memory:q0" })));
    assert.equal((await bq.size("q0", { cheap: true })).ready, length);
  }
});

fleetTest("a scrape and the statuses of 50 queues share their calls", async ({ bq, store }) => {
  for (const queue of QUEUES) await remind(bq, queue, 2);
  await monitor(bq, { queues: QUEUES })(new Request("http://localhost/metrics"));
  assert.ok(store.countCalls <= 5, `${store.countCalls} calls for a scrape`);
  store.countCalls = 0;
  const rows = await statuses(bq, { cheap: true, queues: QUEUES });
  assert.deepEqual(rows.map(({ timers }) => timers), Array(50).fill(2));
  assert.ok(store.countCalls <= 20, `${store.countCalls} calls for the statuses`);
});

fleetTest("statuses and workers read the reports once", async ({ bq, store, clock }) => {
  void bq.run({ queues: QUEUES });
  await clock.advance(0);
  for (const queues of [["q0"], undefined]) {
    store.reportReads = 0;
    const [first] = await statuses(bq, { queues, cheap: true });
    assert.match(first!.status.reason, /^1 worker/);
    assert.equal(store.reportReads, 1);
    await workers(bq, { queues });
    assert.equal(store.reportReads, 2);
  }
});

fleetTest(
  "50 fair queues look once a second, and claim only a line with entries",
  async (fleet) => {
    const { bq, store, clock } = fleet;
    bq.handle(URN, () => {});
    void bq.run({ queues: QUEUES, concurrency: { max: 1, key: () => "tenant", fair: true } });
    await clock.advance(500);
    store.countCalls = 0;
    await clock.advance(3 * SECOND);
    assert.equal(store.countCalls, 3);
    await store.put([timer("a", { queue: "line memory:q7", dueAtMs: 1e9 })]);
    await clock.advance(SECOND);
    assert.deepEqual([...store.claimedLines], ["line memory:q7"]);
  },
);
