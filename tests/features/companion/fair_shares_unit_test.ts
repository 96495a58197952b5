/**
 * The tenants of a fair queue share the time of its slots, at a bounded cost for the store.
 *
 * @module
 * @level unit
 * @portable long
 */

import type { Delivery, Transport } from "@bq/core/transport";
import assert from "node:assert/strict";
import { KeyRoom } from "../../../features/companion/fair/key_room.ts";
import { Picker } from "../../../features/companion/fair/picker.ts";
import { encodeTimer } from "../../../features/companion/timers/timer.ts";
import { FairDay, LINE } from "../../fixtures/fair_day.ts";
import { test } from "../../fixtures/harness.ts";

function dayTest(name: string, body: (day: FairDay) => Promise<void>) {
  test(name, async () => {
    const day = new FairDay();
    await body(day).finally(() => day.close());
  });
}

function assertWithin(value: number, least: number, most: number) {
  assert.ok(value >= least && value <= most, `${value} is not between ${least} and ${most}`);
}

for (const [workers, fails] of [[1, false], [1, true], [3, false]] as const) {
  dayTest(`quick jobs pass long ones: ${JSON.stringify({ workers, fails })}`, async (day) => {
    const { work } = day;
    day.work = async (tenant) => {
      await work(tenant);
      if (fails && tenant === "slow") throw new Error("no answer");
    };
    await day.publish("slow", 150);
    for (let n = 0; n < workers; n++) day.worker();
    await day.measure(45);
    await day.publish("quick", 500);
    await day.measure(60, () => day.startsOf("quick") === 500);
    assert.equal(day.startsOf("quick"), 500);
    await day.measure(2);
    assert.deepEqual(day.running, { slow: 10 * workers, quick: 0 });
  });
}

dayTest("a slow tenant that keeps publishing holds its share and no more", async (day) => {
  day.jobMs = (tenant) => tenant === "quick" ? 200 : 8_000 + 2_000 * day.random();
  await day.publish("slow", 30);
  await day.publish("quick", 700);
  day.worker();
  for (let second = 0; second < 30; second++) {
    await day.measure(1);
    await day.publish("slow", 1);
    if (second > 22) assertWithin(day.running.slow!, 4, 6);
  }
});

dayTest("two tenants share the time of one slot", async (day) => {
  day.jobMs = (tenant) => tenant === "quick" ? 200 : 2_000;
  await day.publish("slow", 40);
  await day.publish("quick", 200);
  day.worker({ max: 1 });
  await day.measure(15);
  await day.measure(40);
  assertWithin(day.startsOf("slow"), 8, 12);
});

dayTest("a slow tenant that has been idle for its share starts at its next turn", async (day) => {
  day.jobMs = (tenant) => tenant === "rare" ? 5_000 : 500;
  await day.publishFor(2, 100);
  day.worker({ max: 1 });
  for (let job = 1; job <= 5; job++) {
    await day.publish("rare", 1);
    await day.measure(3);
    assert.deepEqual({ job, starts: day.startsOf("rare") }, { job, starts: 1 });
    await day.measure(16);
  }
});

dayTest("slow tenants use the slots that a capped quick one cannot", async (day) => {
  day.jobMs = (tenant) => tenant === "quick" ? 500 : 5_000;
  await day.publishFor(12, 15);
  await day.publish("quick", 250);
  day.worker({ perKey: 2 });
  await day.measure(30);
  let busy = 0;
  for (let sample = 0; sample < 40; sample++) {
    await day.clock.advance(470);
    busy += Object.values(day.running).reduce((sum, count) => sum + count);
  }
  assertWithin(busy / 40, 9.5, 10);
});

dayTest("the buffers of capped slow tenants do not keep every slot", async (day) => {
  await day.publishFor(3, 40);
  day.worker({ perKey: 4 });
  await day.measure(120);
  await day.publish("quick", 200);
  await day.measure(75, () => day.startsOf("quick") === 200);
  assert.equal(day.startsOf("quick"), 200);
});

dayTest("a capped tenant beside many idle slots costs few put-backs", async (day) => {
  day.jobMs = () => 20;
  await day.publish("alone", 3_000);
  day.worker({ max: 100, perKey: 50 });
  await day.measure(1);
  assertWithin(day.starts.length, 2_250, 2_550);
  assertWithin(day.counts.putBacks / day.starts.length, 0, 2);
});

dayTest("many capped tenants cost few put-backs, and do not pace a quick one", async (day) => {
  const tenants = 80;
  day.jobMs = (tenant) => tenant === "quick" ? 20 : 5_000 + 10_000 * day.random();
  await day.publishFor(tenants, 12);
  day.worker({ max: 200, perKey: 2 });
  await day.measure(10);
  await day.measure(5);
  assertWithin(day.counts.putBacks / day.starts.length, 0, 30);
  const busy = Object.values(day.running).reduce((sum, count) => sum + count);
  assertWithin(busy / (2 * tenants), 0.9, 1);

  await day.publish("quick", 50);
  await day.clock.advance(1_000);
  assert.equal(day.startsOf("quick"), 50);
});

dayTest("the messages of a batch count as one slot", async (day) => {
  const urn = "urn:babel:files:index";
  let batched = 0;
  day.jobMs = () => 200;
  await day.publish("slow", 150, urn);
  await day.publish("quick", 600);
  day.worker().handleBatch(urn, async ({ length }) => {
    batched += length;
    await day.clock.sleep(6_000);
    batched -= length;
  }, { maxSize: 3, maxWaitMs: 500 });
  await day.measure(22);
  assertWithin(batched, 12, 18);
});

dayTest("tenants with the same mix of durations skip no turns", async (day) => {
  day.jobMs = () => day.random() < 0.1 ? 5_000 : 100;
  await day.publishFor(5, 150);
  day.worker();
  await day.measure(40);
  assert.equal(day.counts.putBacks, 0);
});

dayTest("the skips of many slow tenants are bounded in time", async (day) => {
  day.jobMs = (tenant) => tenant === "quick" ? 10 : 2_000;
  await day.publishFor(20, 15);
  await day.publish("quick", 400);
  day.worker();
  await day.measure(35);
  assertWithin(day.counts.putBacks, 1_000, 1_000 + 35 * 100 + 2 * day.starts.length);
});

dayTest("a healthy tenant starts at once beside eight that hang at their caps", async (day) => {
  await day.publishFor(8, 40);
  day.worker({ max: 30, perKey: 2 });
  await day.measure(3);
  for (let count = 1; count <= 10; count++) {
    await day.publishFor(8, 2);
    await day.publish("quick", 1);
    await day.clock.advance(500);
    assert.equal(day.startsOf("quick"), count);
  }
  await day.publish("quick", 100);
  await day.clock.advance(7_000);
  assert.equal(day.startsOf("quick"), 110);
});

for (const [tenants, lookAhead] of [[1, 0], [1, 3], [30, 100]] as const) {
  dayTest(`a worker that can start nothing rests: look-ahead ${lookAhead}`, async (day) => {
    await day.publishFor(tenants, 25);
    day.worker({ max: 2 * tenants + 1, perKey: 2, lookAhead });
    await day.measure(5);
    assert.equal(day.starts.length, 2 * tenants);
    await day.measure(10);
    assertWithin(day.counts.claims / 10, 0, 10);
  });
}

dayTest("a worker rests beside one long and one short capped backlog", async (day) => {
  await day.publish("big", 200);
  await day.publish("small", 6);
  day.worker({ max: 40, perKey: 2 });
  await day.measure(5);
  await day.measure(10);
  assertWithin(day.counts.claims / 10, 0, 10);
});

test("each capped key buffers a quarter of what is free, and released messages fill only the rest", () => {
  const room = new KeyRoom({
    perKey: 2,
    lookAhead: 100,
    startsSoon: () => 50,
    mustYield: () => false,
  });
  const fill = (key: string, isDue = false) => {
    while (room.admits(key, isDue)) room.add(key);
    return room.countOf(key) - 2;
  };
  assert.deepEqual([..."abcd"].map((key) => fill(key)), [20, 20, 15, 11]);
  assert.deepEqual({ released: fill("e", true), last: fill("f") }, { released: 34, last: 0 });
  assert.equal(room.runsLow("f"), false);
});

dayTest("a sweep ends although other workers have taken what it has counted", async (day) => {
  const transport = day.transport();
  let takenByOthers = 10_000;
  const size: Transport["size"] = async (queue) => {
    const counted = await transport.size!(queue);
    const ready = counted.ready + takenByOthers;
    takenByOthers = 0;
    return { ...counted, ready };
  };
  day.jobMs = () => 200;
  await day.publish("big", 100);
  day.worker({}, { ...transport, size });
  for (let step = 0; step < 100; step++) {
    await day.clock.advance(80);
    await day.publish("steady", 1);
  }
  assert.equal(day.startsOf("big"), 100);
});

dayTest("a released message starts only when its entry is removed", async (day) => {
  day.jobMs = () => 1_000;
  const { remove } = day.store;
  const startsInRemoval: number[] = [];
  day.store.remove = async (...args) => {
    const before = day.starts.length;
    await day.clock.sleep(50);
    startsInRemoval.push(day.starts.length - before);
    return await remove(...args);
  };
  await day.publish("big", 10);
  day.worker({ max: 1 });
  await day.measure(12);
  assert.deepEqual({ starts: day.starts.length, early: Math.max(...startsInRemoval) }, {
    starts: 10,
    early: 0,
  });
});

dayTest("a long stop tries a failed removal again, so nothing runs twice", async (day) => {
  day.jobMs = () => day.starts.length === 1 ? 28_000 : 500;
  const { remove } = day.store;
  day.store.remove = () => {
    day.store.remove = remove;
    void first.stop();
    return Promise.reject(new Error("connection refused"));
  };
  await day.publish("big", 40);
  const first = day.worker();
  await day.clock.advance(3_000);
  day.worker();
  await day.clock.advance(35_000);
  assert.equal(day.starts.length, 40);
});

const RETRIES: readonly (readonly [Partial<Delivery>, isMoved: boolean])[] = [
  [{ counting: { beside: 1 } }, true],
  [{ counting: { beside: 2 } }, false],
  [{ counting: { beside: 1 }, redelivered: true }, false],
];
for (const [facts, isMoved] of RETRIES) {
  dayTest(
    `a retry is moved only if its body has its count: ${JSON.stringify(facts)}`,
    async (day) => {
      const transport = day.transport();
      const asRetry = (delivery: Delivery) => {
        const text = new TextDecoder().decode(delivery.body).replace(
          '"attempts":0',
          '"attempts":1',
        );
        return Object.assign(delivery, facts, { body: new TextEncoder().encode(text) });
      };
      const subscribe: Transport["subscribe"] = async (queue, options) => {
        const source = await transport.subscribe(queue, options);
        const receive = source.receive.bind(source);
        source.receive = async (max, waitMs) => (await receive(max, waitMs)).map(asRetry);
        return source;
      };
      await day.publish("big", 30);
      day.worker({}, { ...transport, subscribe });
      await day.measure(1);
      assert.equal((await day.store.count(LINE)).count > 0, isMoved);
    },
  );
}

/** Returns a transport whose deliveries take time. Like any `memory()`, it serves the oldest open receive first. */
function distant(day: FairDay): Transport {
  const transport = day.transport();
  const subscribe = transport.subscribe.bind(transport);
  transport.subscribe = async (...args) => {
    const subscription = await subscribe(...args);
    const receive = subscription.receive.bind(subscription);
    subscription.receive = async (max, waitMs) => {
      const deliveries = await receive(max, waitMs);
      if (deliveries.length > 0) await day.clock.sleep(10);
      return deliveries;
    };
    return subscription;
  };
  return transport;
}

for (const full of [1, 2]) {
  for (const laterMs of [0, 250]) {
    const name = `a message passes ${full} full workers for one that starts ${laterMs} ms later`;
    dayTest(name, async (day) => {
      const capped = { perKey: 2, lookAhead: 2 };
      for (let n = 0; n < full; n++) {
        day.worker(capped, distant(day));
        await day.publish("slow", 2);
        await day.measure(5);
      }
      await day.publish("slow", 1);
      await day.clock.advance(2_000 + laterMs);
      day.worker(capped, distant(day));
      await day.measure(10, () => day.starts.length > 0);
      assert.equal(day.running.slow, 2 * full + 1);
    });
  }
}

const RUN_MS = 10_000;

/** Returns a picker that has met every tenant. Each is at its cap of one job, and each claim reads one round. */
async function amongFullTenants(length: number) {
  const waiting = Array.from({ length }, (_, n) => `tenant-${n}`);
  const running = new Set(waiting);
  const entryOf = (key: string) => ({
    data: encodeTimer({ queue: "default", dueAtMs: 0, message: { body: Uint8Array.of(1), key } }),
  });
  const mustYield = () => false;
  const parts = {
    line: { hasWaiting: true, claim: () => waiting.map(entryOf) },
    worker: { keyOf: ({ key }: { key: string }) => ({ key }) },
    demand: {
      hasCap: true,
      filtersReleases: true,
      shares: { skipsBefore: () => 0, mustYield, findSlowKeys() {}, recordRelease() {} },
      quickestMsOf: () => RUN_MS,
      keyRoom(coming: readonly string[]) {
        const room = new KeyRoom({ perKey: 1, lookAhead: 0, startsSoon: () => 0, mustYield });
        for (const key of [...running, ...coming]) room.add(key);
        return room;
      },
    },
  };
  const picker = new Picker(parts as unknown as ConstructorParameters<typeof Picker>[0]);
  await picker.claim(1);
  return { picker, waiting, running };
}

test("after a costly claim, the gap is a twentieth of a run, once its message has come", async () => {
  const { picker, running } = await amongFullTenants(40);
  running.delete("tenant-7");
  assert.deepEqual((await picker.claim(1))!.toRelease.map(({ key }) => key), ["tenant-7"]);
  assert.equal(picker.gapMs(), 0);
  picker.expectOnly(0);
  assert.equal(picker.gapMs(), RUN_MS / 20);
});

test("no gap follows a release that has gone to another worker", async () => {
  const { picker, running } = await amongFullTenants(40);
  running.delete("tenant-7");
  await picker.claim(1);
  picker.expectOnly(0);
  picker.cancelGap();
  assert.equal(picker.gapMs(), 0);
});

test("no gap follows a claim that has found a new tenant", async () => {
  const { picker, waiting } = await amongFullTenants(40);
  waiting.push("newcomer");
  await picker.claim(1);
  picker.expectOnly(0);
  assert.equal(picker.gapMs(), 0);
});

test("no gap follows a claim among a few full tenants", async () => {
  const { picker } = await amongFullTenants(10);
  await picker.claim(1);
  assert.equal(picker.gapMs(), 0);
});
