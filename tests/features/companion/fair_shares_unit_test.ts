/**
 * Tests that a fair queue's tenants share handler time, at a bounded cost to the companion's store
 * (`features/companion/fair/`, mainly `shares.ts`, `key_room.ts` and `picker.ts`).
 *
 * A worker _moves_ a backlog into the store, then _claims_ its entries and _releases_ them to the
 * broker. It _puts back_ an entry whose tenant is _capped_ (has reached `perKey`) with a full
 * buffer, or is slow and already has its _share_: the slots divided by the waiting tenants.
 *
 * By default, a `FairDay` worker has ten slots. A job takes 100 ms for the tenant "quick", and 45
 * to 75 s for any other. `measure(n)` resets `starts` and `counts`, and advances up to `n` seconds.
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
import { fakeClock } from "@bq/core/testing";
import { test } from "../../fixtures/harness.ts";

function dayTest(name: string, body: (day: FairDay) => Promise<void>) {
  test(name, async () => {
    const day = new FairDay();
    await body(day).finally(() => day.close());
  });
}

function assertWithin(value: number, min: number, max: number) {
  assert.ok(value >= min && value <= max, `${value} is not between ${min} and ${max}`);
}

function countBusySlots(day: FairDay): number {
  return Object.values(day.running).reduce((sum, count) => sum + count);
}

const SLOW_BACKLOGS = [
  { what: "slow jobs on one worker", workers: 1, fails: false },
  { what: "slow, failing jobs on one worker", workers: 1, fails: true },
  { what: "slow jobs on three workers", workers: 3, fails: false },
];

for (const { what, workers, fails } of SLOW_BACKLOGS) {
  dayTest(`quick jobs overtake a backlog of ${what}`, async (day) => {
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

    // The slow tenant then gets every slot back.
    await day.measure(2);
    assert.deepEqual(day.running, { slow: 10 * workers, quick: 0 });
  });
}

dayTest("a slow tenant that keeps publishing occupies about half the slots", async (day) => {
  day.jobMs = (tenant) => tenant === "quick" ? 200 : 8_000 + 2_000 * day.random();
  await day.publish("slow", 30);
  await day.publish("quick", 700);
  day.worker();
  for (let second = 0; second < 30; second++) {
    await day.measure(1);
    await day.publish("slow", 1);
    // Allow time for the worker to measure the jobs, and for the shares to settle.
    if (second > 22) {
      const slots = day.running.slow!;
      assert.ok(slots >= 4 && slots <= 6, `the slow tenant has ${slots} slots at ${second} s`);
    }
  }
});

dayTest("a slow and a quick tenant each get about half the time of a single slot", async (day) => {
  day.jobMs = (tenant) => tenant === "quick" ? 200 : 2_000;
  await day.publish("slow", 40);
  await day.publish("quick", 200);
  day.worker({ max: 1 });
  await day.measure(15);
  await day.measure(40);
  // Half of 40 s is enough for ten jobs of 2 s.
  assertWithin(day.startsOf("slow"), 8, 12);
});

dayTest("a slow tenant that stays below its share starts at its next turn", async (day) => {
  day.jobMs = (tenant) => tenant === "rare" ? 5_000 : 500;
  await day.publishFor(2, 100);
  day.worker({ max: 1 });
  // One job of 5 s every 19 s is less than a third of the slot's time.
  for (let job = 1; job <= 5; job++) {
    await day.publish("rare", 1);
    await day.measure(3);
    assert.deepEqual({ job, starts: day.startsOf("rare") }, { job, starts: 1 });
    await day.measure(16);
  }
});

dayTest("slow tenants use the slots that a capped quick tenant cannot use", async (day) => {
  day.jobMs = (tenant) => tenant === "quick" ? 500 : 5_000;
  await day.publishFor(12, 15);
  await day.publish("quick", 250);
  day.worker({ perKey: 2 });
  await day.measure(30);
  let busy = 0;
  for (let sample = 0; sample < 40; sample++) {
    await day.clock.advance(470);
    busy += countBusySlots(day);
  }
  const meanBusySlots = busy / 40;
  assertWithin(meanBusySlots, 9.5, 10);
});

dayTest("the buffered jobs of capped slow tenants do not starve a quick tenant", async (day) => {
  await day.publishFor(3, 40);
  day.worker({ perKey: 4 });
  await day.measure(120);
  await day.publish("quick", 200);
  await day.measure(75, () => day.startsOf("quick") === 200);
  assert.equal(day.startsOf("quick"), 200);
});

dayTest("a capped tenant with many idle slots costs at most two put-backs per job", async (day) => {
  day.jobMs = () => 20;
  await day.publish("alone", 3_000);
  day.worker({ max: 100, perKey: 50 });
  await day.measure(1);
  // At 20 ms per job, 50 slots run about 2,500 jobs per second.
  assertWithin(day.starts.length, 2_250, 2_550);
  assertWithin(day.counts.putBacks / day.starts.length, 0, 2);
});

dayTest("80 capped tenants cost few put-backs, and do not delay a quick tenant", async (day) => {
  const tenants = 80;
  day.jobMs = (tenant) => tenant === "quick" ? 20 : 5_000 + 10_000 * day.random();
  await day.publishFor(tenants, 12);
  day.worker({ max: 200, perKey: 2 });
  await day.measure(10);
  await day.measure(5);
  // The budget is 30 put-backs per job, with at least 90% of the permitted slots in use.
  assertWithin(day.counts.putBacks / day.starts.length, 0, 30);
  assertWithin(countBusySlots(day) / (2 * tenants), 0.9, 1);

  await day.publish("quick", 50);
  await day.clock.advance(1_000);
  assert.equal(day.startsOf("quick"), 50);
});

dayTest("a batch counts as one slot of its tenant's share", async (day) => {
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
  // The slow tenant has four to six of the ten slots, each with a batch of three.
  assertWithin(batched, 4 * 3, 6 * 3);
});

dayTest("tenants with the same mix of job durations cause no put-backs", async (day) => {
  day.jobMs = () => day.random() < 0.1 ? 5_000 : 100;
  await day.publishFor(5, 150);
  day.worker();
  await day.measure(40);
  assert.equal(day.counts.putBacks, 0);
});

dayTest("the put-backs for 20 slow tenants stay within the worker's budget", async (day) => {
  day.jobMs = (tenant) => tenant === "quick" ? 10 : 2_000;
  await day.publishFor(20, 15);
  await day.publish("quick", 400);
  day.worker();
  await day.measure(35);
  // The budget holds 1,000 put-backs, and gains 100 per second and two per released message.
  assertWithin(day.counts.putBacks, 1_000, 1_000 + 35 * 100 + 2 * day.starts.length);
});

dayTest("a quick tenant starts promptly while eight others hang at their caps", async (day) => {
  await day.publishFor(8, 40);
  day.worker({ max: 30, perKey: 2 });
  await day.measure(3);
  for (let count = 1; count <= 10; count++) {
    await day.publishFor(8, 2);
    await day.publish("quick", 1);
    await day.clock.advance(500);
    assert.equal(day.startsOf("quick"), count);
  }

  // At a cap of two, a burst of 100 quick jobs needs 5 s. The rest is a margin.
  await day.publish("quick", 100);
  await day.clock.advance(7_000);
  assert.equal(day.startsOf("quick"), 10 + 100);
});

const CAPPED_WORKERS = [
  { tenants: 1, lookAhead: 0 },
  { tenants: 1, lookAhead: 3 },
  { tenants: 30, lookAhead: 100 },
];

for (const { tenants, lookAhead } of CAPPED_WORKERS) {
  dayTest(
    `with lookAhead ${lookAhead} and all tenants capped, a worker claims at most ten times a second`,
    async (day) => {
      await day.publishFor(tenants, 25);
      day.worker({ max: 2 * tenants + 1, perKey: 2, lookAhead });
      await day.measure(5);
      assert.equal(day.starts.length, 2 * tenants);
      await day.measure(10);
      assertWithin(day.counts.claims / 10, 0, 10);
    },
  );
}

dayTest(
  "with a long and a short capped backlog, a worker claims at most ten times a second",
  async (day) => {
    await day.publish("big", 200);
    await day.publish("small", 6);
    day.worker({ max: 40, perKey: 2 });
    await day.measure(5);
    await day.measure(10);
    assertWithin(day.counts.claims / 10, 0, 10);
  },
);

test("a capped key buffers a quarter of the free look-ahead, and released messages may fill the rest", () => {
  const room = new KeyRoom({
    perKey: 2,
    lookAhead: 100,
    startsSoon: () => 50,
    mustYield: () => false,
  });
  /** Adds messages until the key is refused, and returns how many exceed its cap of two. */
  const fillBuffer = (key: string, isReleased = false) => {
    while (room.admits(key, isReleased)) room.add(key);
    return room.countOf(key) - 2;
  };
  // The keys find 100, 80, 60 and 45 places free. Each gets a quarter, but at most 20.
  assert.deepEqual([..."abcd"].map((key) => fillBuffer(key)), [20, 20, 15, 11]);
  assert.equal(fillBuffer("e", true), 45 - 11);
  assert.equal(fillBuffer("f"), 0);
  assert.equal(room.runsLow("f"), false);
});

dayTest(
  "a worker finishes moving a backlog even if others took the messages that it counted",
  async (day) => {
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
  },
);

dayTest("a released message starts only after its entry is removed from the store", async (day) => {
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
  assert.equal(day.starts.length, 10);
  assert.equal(Math.max(...startsInRemoval), 0);
});

dayTest("a slow stop() retries a failed removal, so that no job runs twice", async (day) => {
  // The first job keeps `stop()` waiting for longer than a claim's lease of 15 s.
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

// Each body has an attempt count of 1. `beside` is the count that is stored outside the body.
const RETRIES: readonly { what: string; overrides: Partial<Delivery>; isMoved: boolean }[] = [
  {
    what: "whose body has its attempt count",
    overrides: { counting: { beside: 1 } },
    isMoved: true,
  },
  {
    what: "whose body has an outdated attempt count",
    overrides: { counting: { beside: 2 } },
    isMoved: false,
  },
  {
    what: "that the broker has redelivered",
    overrides: { counting: { beside: 1 }, redelivered: true },
    isMoved: false,
  },
];

for (const { what, overrides, isMoved } of RETRIES) {
  dayTest(
    `a retry ${what} is ${isMoved ? "moved" : "not moved"} to the store`,
    async (day) => {
      const transport = day.transport();
      const asRetry = (delivery: Delivery) => {
        const text = new TextDecoder().decode(delivery.body).replace(
          '"attempts":0',
          '"attempts":1',
        );
        return Object.assign(delivery, overrides, { body: new TextEncoder().encode(text) });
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
      const { count } = await day.store.count(LINE);
      assert.equal(count > 0, isMoved, `${count} messages were moved`);
    },
  );
}

/**
 * Returns a transport whose deliveries take 10 ms. Like any `memory()`, it serves the oldest
 * pending receive first.
 */
function transportWithLatency(day: FairDay): Transport {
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

for (const cappedWorkers of [1, 2]) {
  for (const laterMs of [0, 250]) {
    const name =
      `with ${cappedWorkers} worker(s) at the cap, a message reaches a worker that starts ${
        2_000 + laterMs
      } ms later`;
    dayTest(name, async (day) => {
      const capped = { perKey: 2, lookAhead: 2 };
      for (let n = 0; n < cappedWorkers; n++) {
        day.worker(capped, transportWithLatency(day));
        await day.publish("slow", 2);
        await day.measure(5);
      }
      await day.publish("slow", 1);
      await day.clock.advance(2_000 + laterMs);
      day.worker(capped, transportWithLatency(day));
      await day.measure(10, () => day.starts.length > 0);
      assert.equal(day.running.slow, 2 * cappedWorkers + 1);
    });
  }
}

const RUN_MS = 10_000;

/**
 * Returns a picker that has already seen `length` tenants. Each is at its cap of one job, and each
 * claim reads one entry per tenant.
 *
 * A claim is _costly_ if it skips more than 20 capped entries and finds no new tenant. `gapMs()` is
 * the time to wait before the next claim.
 */
async function pickerWithCappedTenants(length: number) {
  const waiting = Array.from({ length }, (_, n) => `tenant-${n}`);
  const running = new Set(waiting);
  const entryOf = (key: string) => ({
    id: `cancelable ${key}`,
    data: encodeTimer({ queue: "default", dueAtMs: 0, message: { body: Uint8Array.of(1), key } }),
  });
  const mustYield = () => false;
  const parts = {
    line: {
      hasWaiting: true,
      hasRounds: true,
      claim: () => waiting.map(entryOf),
      listShelved: () => [],
    },
    worker: { options: { queue: "work" }, keyOf: ({ key }: { key: string }) => ({ key }) },
    demand: {
      hasCap: true,
      filtersReleases: true,
      shares: { skipsBefore: () => 0, mustYield, findSlowKeys() {}, recordRelease() {} },
      quickestMsOf: () => RUN_MS,
      keyRoom(inTransit: readonly string[]) {
        const room = new KeyRoom({ perKey: 1, lookAhead: 0, startsSoon: () => 0, mustYield });
        for (const key of [...running, ...inTransit]) room.add(key);
        return room;
      },
    },
  };
  const picker = new Picker(
    parts as unknown as ConstructorParameters<typeof Picker>[0],
    fakeClock(),
  );
  await picker.claim(1);
  return { picker, waiting, running };
}

test("after a costly claim, gapMs() is a twentieth of a run once the released message has arrived", async () => {
  const { picker, running } = await pickerWithCappedTenants(40);
  running.delete("tenant-7");
  assert.deepEqual((await picker.claim(1))!.toRelease.map(({ key }) => key), ["tenant-7"]);
  assert.equal(picker.gapMs(), 0);

  // The released message is no longer in transit.
  picker.expectOnly(0);
  assert.equal(picker.gapMs(), RUN_MS / 20);
});

test("gapMs() is 0 after cancelGap() reports that another worker got the released message", async () => {
  const { picker, running } = await pickerWithCappedTenants(40);
  running.delete("tenant-7");
  await picker.claim(1);
  picker.expectOnly(0);
  picker.cancelGap();
  assert.equal(picker.gapMs(), 0);
});

test("gapMs() is 0 after a claim that finds a new tenant", async () => {
  const { picker, waiting } = await pickerWithCappedTenants(40);
  waiting.push("newcomer");
  await picker.claim(1);
  picker.expectOnly(0);
  assert.equal(picker.gapMs(), 0);
});

test("gapMs() is 0 after a claim that skips only ten capped tenants", async () => {
  const { picker } = await pickerWithCappedTenants(10);
  await picker.claim(1);
  assert.equal(picker.gapMs(), 0);
});
