/**
 * Tests the option `concurrency.shared` in a fleet on a fake clock (`features/companion/limits/`,
 * `runtime/flow/permit_waits.ts` and `runtime/delivery/permit.ts`). The store is 2 ms away.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, type BabelQueueOptions, memory } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import { drain, fakeClock } from "@bq/core/testing";
import { receiveMessages } from "@bq/core/webhook";
import { advanceUntilSettled } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { key, keyPeakOf, meanOf, peakOf, URN, withFleet } from "./fleet_fixture.ts";

const ONE_AT_A_TIME = { concurrency: { shared: { max: 1 } } };

for (const max of [1, 10]) {
  test(`three workers use a busy cap of ${max} to 90 %, evenly, with at most 30 calls a second`, () =>
    withFleet(async (fleet) => {
      for (let n = 0; n < 3; n++) fleet.start({ concurrency: { shared: { max } } });
      await fleet.publish(70 * max, () => ({ ms: 200 }));
      await fleet.clock.advance(2_000);
      const callsBefore = fleet.capCalls;
      await fleet.clock.advance(10_000);

      const used = meanOf(fleet.runs, 2_000, 12_000) / max;
      const callsPerSecond = (fleet.capCalls - callsBefore) / 10;
      const shares = [0, 1, 2].map((n) =>
        fleet.runs.filter(({ worker }) => worker === n).length / fleet.runs.length
      );
      assert.equal(peakOf(fleet.runs), max);
      assert.ok(used >= 0.9, `${used} of the cap was used`);
      assert.ok(callsPerSecond <= 30, `${callsPerSecond} calls a second`);
      assert.ok(Math.min(...shares) >= 0.2, `the workers' shares were ${shares}`);
    }));
}

test("a key at its cap takes no slot and no attempt, so other keys run meanwhile", () =>
  withFleet(async (fleet) => {
    const concurrency = { max: 2, key, shared: { perKey: 1 } };
    for (let n = 0; n < 3; n++) fleet.start({ concurrency, maxAttempts: 1 });
    await fleet.publish(9, (n) => ({ key: "busy", ms: n === 0 ? 10_000 : 100 }));
    await fleet.clock.advance(2_000);
    await fleet.publish(20, (n) => ({ key: `other-${n}`, ms: 1_000 }));
    await fleet.clock.advance(20_000);
    assert.equal(fleet.runs.length, 29);
    assert.equal(keyPeakOf(fleet.runs), 1);
    assert.equal(peakOf(fleet.runs), 6);
    assert.equal(await fleet.records(), 0);
  }));

test("a key with a backlog does not keep an older message of another key from the only slot", () =>
  withFleet(async (fleet) => {
    const concurrency = { max: 1, key, fair: false, shared: { perKey: 5 } };
    fleet.start({ concurrency, prefetch: 10 });
    await fleet.publish(50, (n) => ({ key: n === 3 ? "rare" : "busy", ms: 500 }));
    await fleet.clock.advance(3_000);
    assert.equal(fleet.runs.findIndex((run) => run.key === "rare"), 3);
  }));

test("while workers disagree on a cap, the lowest applies", () =>
  withFleet(async (fleet) => {
    for (const max of [6, 2]) fleet.start({ concurrency: { max: 6, shared: { max } } });
    await fleet.publish(200, () => ({ ms: 200 }));
    await fleet.clock.advance(6_000);
    assert.equal(peakOf(fleet.runs, 2_000), 2);
  }));

test("caps with the same name count together across queues, and others count apart", () =>
  withFleet(async (fleet) => {
    const named = { shared: { name: "ocr", max: 1 } };
    for (const queue of ["a", "b"]) fleet.start({ queue, concurrency: named });
    for (const queue of ["c", "d"]) fleet.start({ queue, ...ONE_AT_A_TIME });
    for (const queue of "abcd") await fleet.publish(10, () => ({ ms: 200 }), queue);
    await fleet.clock.advance(6_000);
    assert.equal(fleet.runs.length, 40);
    assert.equal(peakOf(fleet.runs.filter(({ queue }) => queue < "c")), 1);
    assert.equal(peakOf(fleet.runs), 3);
  }));

test("a batch takes one total permit, and one for each distinct key", () =>
  withFleet(async (fleet) => {
    const sizes: number[] = [];
    for (let n = 0; n < 2; n++) {
      const concurrency = { max: 4, key, perKey: 4, shared: { max: 1, perKey: 1 } };
      const { bq, work } = fleet.member({ concurrency });
      void bq.handleBatch(URN, (items) => {
        sizes.push(items.length);
        return work(items[0]!.data);
      }, { maxSize: 8 }).run();
    }
    await fleet.publish(64, (n) => ({ key: `customer-${n % 2}`, ms: 200 }));
    await fleet.clock.advance(10_000);
    assert.equal(sizes.reduce((sum, size) => sum + size), 64);
    assert.equal(Math.max(...sizes), 8);
    assert.equal(peakOf(fleet.runs), 1);
  }));

test("batches that gather for longer than a turn still run", () =>
  withFleet(async (fleet) => {
    let handled = 0;
    for (let n = 0; n < 3; n++) {
      const { bq } = fleet.member({ concurrency: { max: 1, key, shared: { perKey: 1 } } });
      const options = { maxSize: 4, maxWaitMs: 5_000 };
      void bq.handleBatch(URN, ({ length }) => void (handled += length), options).run();
    }
    await fleet.clock.advance(100);
    for (let n = 0; n < 6; n++) await fleet.publish(1, () => ({ key: "one", ms: 0 }));
    await fleet.clock.advance(20_000);
    assert.equal(handled, 6);
  }));

test("a batch that is still filling does not count as waiting for the cap", () =>
  withFleet(async (fleet) => {
    const { bq } = fleet.member(ONE_AT_A_TIME);
    void bq.handleBatch(URN, () => {}, { maxWaitMs: 20_000 }).run();
    await fleet.publish(3, () => ({ ms: 0 }));
    await fleet.clock.advance(1_000);
    assert.deepEqual(bq.health().queues[0]!.shared, { running: 0, waiting: 0 });
  }));

test("a failure of the store while the worker was idle does not make it unready later", () =>
  withFleet(async (fleet) => {
    const { bq } = fleet.start(ONE_AT_A_TIME);
    const { network } = fleet;
    fleet.network = () => Promise.reject(new Error("connection refused"));
    await fleet.clock.advance(6_000);
    fleet.network = network;
    await fleet.clock.advance(10_000);
    await fleet.publish(1, () => ({ ms: 100 }));
    await fleet.clock.advance(1);
    assert.deepEqual(bq.health().reasons, []);
  }));

// A killed worker renewed its permit at most four seconds before, for the 30 s lease of `memory()`.
for (
  const [end, minWaitMs, maxWaitMs] of [["is killed", 26_000, 32_000], ["stops", 0, 500]] as const
) {
  test(`when a worker ${end}, its permit is in use again after ${minWaitMs} to ${maxWaitMs} ms`, () =>
    withFleet(async (fleet) => {
      const first = fleet.start(ONE_AT_A_TIME);
      await fleet.publish(1, () => ({ ms: 5_000 }));
      await fleet.clock.advance(100);
      fleet.start(ONE_AT_A_TIME);
      await fleet.publish(1, () => ({ ms: 100 }));
      await fleet.clock.advance(3_000);
      if (end === "stops") void first.bq.close();
      else first.kill();
      await fleet.clock.advance(40_000);
      const waitMs = fleet.runs[1]!.fromMs - fleet.runs[0]!.toMs;
      assert.ok(waitMs >= minWaitMs && waitMs <= maxWaitMs, `the permit was idle for ${waitMs} ms`);
    }));
}

test("a silent worker keeps the permit that it holds, but loses its claim to others", () =>
  withFleet(async (fleet) => {
    const concurrency = { max: 4, shared: { max: 4 } };
    fleet.start({ concurrency });
    await fleet.publish(1, () => ({ ms: 60_000 }));
    await fleet.clock.advance(1_000);
    const { network } = fleet;
    fleet.network = (call) =>
      call.worker === 0 ? Promise.reject(new Error("refused")) : network(call);
    fleet.start({ concurrency });
    await fleet.publish(100, () => ({ ms: 1_000 }));
    await fleet.clock.advance(25_000);
    fleet.network = network;

    assert.equal(peakOf(fleet.runs), 4);
    assert.equal(peakOf(fleet.runs.filter(({ worker }) => worker === 1)), 3);
    await fleet.clock.advance(40_000);
  }));

test("a worker that stops during a write leaves no record", () =>
  withFleet(async (fleet) => {
    const { bq } = fleet.start(ONE_AT_A_TIME);
    fleet.network = async ({ method, apply }) => {
      if (method === "swap") {
        void bq.close();
        await fleet.clock.sleep(50);
      }
      return await apply();
    };
    await fleet.publish(1, () => ({ ms: 100 }));
    await fleet.clock.advance(1_000);
    assert.equal(bq.health().state, "closed");
    assert.equal(await fleet.records(), 0);
  }));

test("an idle worker sweeps the records of a dead one", () =>
  withFleet(async (fleet) => {
    const options = { concurrency: { key, shared: { perKey: 1 } } };
    const victim = fleet.start(options);
    await fleet.publish(5, (n) => ({ key: `customer-${n}`, ms: 60_000 }));
    await fleet.clock.advance(100);
    victim.kill();
    fleet.start({ ...options, queue: "other" });
    await fleet.clock.advance(29_000);
    assert.equal(await fleet.records(), 5);
    await fleet.clock.advance(11_000);
    assert.equal(await fleet.records(), 0);
  }));

test("the cap holds through an outage of 22 s, even if the store comes back empty", () =>
  withFleet(async (fleet) => {
    const options = { concurrency: { shared: { max: 2 } }, stallAfterMs: 3_000 };
    fleet.start(options);
    await fleet.publish(2, () => ({ ms: 35_000 }));
    await fleet.clock.advance(100);
    const { bq, seen } = fleet.start(options);
    await fleet.publish(10, () => ({ ms: 200 }));
    await fleet.clock.advance(1_000);

    const { network } = fleet;
    fleet.network = () => Promise.reject(new Error("connection refused"));
    await fleet.clock.advance(22_000);
    assert.deepEqual(seen.of("stalled").map(({ reason }) => reason), ["rateLimitStore"]);
    assert.match(bq.health().reasons.join(), /cannot get permits.*connection refused/);

    fleet.store = new MemoryCompanionStore();
    fleet.network = network;
    await fleet.clock.advance(20_000);
    assert.equal(fleet.runs.length, 12);
    assert.equal(peakOf(fleet.runs), 2);
    assert.equal(bq.health().ok, true);
  }));

test("workers that have already reported a full cap also warn when its store fails", () =>
  withFleet(async (fleet) => {
    const options = { concurrency: { max: 4, shared: { max: 2 } }, stallAfterMs: 3_000 };
    const holding = fleet.start(options);
    await fleet.publish(2, () => ({ ms: 35_000 }));
    await fleet.clock.advance(100);
    const waiting = fleet.start(options);
    await fleet.publish(10, () => ({ ms: 200 }));
    await fleet.clock.advance(6_000);

    const { network } = fleet;
    fleet.network = () => Promise.reject(new Error("connection refused"));
    await fleet.clock.advance(22_000);
    fleet.network = network;
    const stallsOf = ({ seen }: typeof holding) =>
      seen.of("stalled").map(({ level, reason }) => `${level} ${reason}`);
    assert.deepEqual(stallsOf(waiting), ["info sharedConcurrency", "warn rateLimitStore"]);
    assert.deepEqual(stallsOf(holding), ["warn blocked", "warn rateLimitStore"]);
    await fleet.clock.advance(20_000);
  }));

test("an unreadable record holds up its cap for 15 s, and is then replaced", () =>
  withFleet(async (fleet) => {
    fleet.start(ONE_AT_A_TIME);
    await fleet.publish(1, () => ({ ms: 1_000 }));
    await fleet.clock.advance(100);
    const [record] = await fleet.store.list("limits memory:", { max: 1 });
    await fleet.store.put([{ ...record!, version: "other", data: new Uint8Array([0xff]) }]);
    await fleet.clock.advance(2_000);
    await fleet.publish(1, () => ({ ms: 100 }));
    await fleet.clock.advance(12_000);
    assert.equal(fleet.runs.length, 1);
    await fleet.clock.advance(4_000);
    assert.equal(fleet.runs.length, 2);
    assert.equal(await fleet.records(), 0);
  }));

for (const kind of ["handler", "job", "batch"]) {
  test(`a ${kind} that outlasts its timeout keeps its permit, for at most a minute`, () =>
    withFleet(async (fleet) => {
      const { bq, work } = fleet.member({
        ...ONE_AT_A_TIME,
        handlerTimeoutMs: 1_000,
        maxAttempts: 1,
      });
      if (kind === "job") new Jobs(bq).handle(URN, (data) => work(data));
      else if (kind === "handler") bq.handle(URN, work);
      else bq.handleBatch(URN, (items) => work(items[0]!.data), { maxSize: 1 });
      void bq.run();
      await fleet.publish(3, (n) => ({ ms: [20_000, 100_000, 100][n]! }));
      await fleet.clock.advance(130_000);
      // The second handler times out at 21 s.
      assert.deepEqual(fleet.runs.map(({ fromMs }) => Math.round(fromMs / 1_000)), [0, 20, 81]);
    }));
}

test("a full cap is the stall 'sharedConcurrency' for a waiting worker, and 'blocked' for its holder", () =>
  withFleet(async (fleet) => {
    const options = {
      concurrency: { max: 2, shared: { name: "ocr", max: 1 } },
      stallAfterMs: 5_000,
    };
    const holder = fleet.start({ ...options, queue: "first" });
    const waiter = fleet.start(options);
    await fleet.publish(1, () => ({ ms: 20_000 }), "first");
    await fleet.clock.advance(100);
    await fleet.publish(2, () => ({ ms: 100 }));
    await fleet.clock.advance(10_000);
    const [holderStalls, waiterStalls] = [holder, waiter].map(({ seen }) =>
      seen.of("stalled").map(({ level, reason }) => `${level} ${reason}`)
    );
    assert.deepEqual(holderStalls, ["warn blocked"]);
    assert.deepEqual(waiterStalls, ["info sharedConcurrency"]);
    assert.deepEqual(holder.bq.health().queues[0]!.shared, { running: 1, waiting: 0 });
    assert.deepEqual(waiter.bq.health().queues[0]!.shared, { running: 0, waiting: 2 });
    assert.equal(waiter.bq.health().ok, true);
  }));

test("consume() returns after 30 s without a permit, and requeues its messages", () =>
  withFleet(async (fleet) => {
    const concurrency = { max: 5, shared: { name: "ocr", max: 1 } };
    fleet.start({ concurrency, queue: "first" });
    await fleet.publish(1, () => ({ ms: 40_000 }), "first");
    await fleet.clock.advance(100);
    await fleet.publish(3, () => ({ ms: 100 }));
    const { bq, work } = fleet.member({ concurrency });
    let result;
    void bq.handle(URN, work).consume({ waitMs: 0 }).then((counts) => result = counts);
    await fleet.clock.advance(29_000);
    assert.equal(result, undefined);
    await fleet.clock.advance(2_000);
    assert.partialDeepStrictEqual(result, { handled: 0, returned: 3 });
  }));

test("drain() handles every message under shared caps, while the fake clock stands still", async () => {
  const concurrency = { key, shared: { max: 3, perKey: 2 } };
  const clock = fakeClock();
  const bq = new BabelQueue(memory(), { clock, companion: true, concurrency }).handle(
    URN,
    () => {},
  );
  for (let n = 0; n < 20; n++) await bq.publish(URN, { key: n % 3 });
  assert.equal((await drain(bq)).handled, 20);
  await bq.close();
});

test("workers without the option make no call for a cap", () =>
  withFleet(async (fleet) => {
    const methods = new Set<string>();
    fleet.network = ({ method, apply }) => (methods.add(method), apply());
    fleet.start({ concurrency: { max: 4, perKey: 2, key } });
    await fleet.publish(20, () => ({ key: "one", ms: 100 }));
    await fleet.clock.advance(20_000);
    assert.equal(fleet.runs.length, 20);
    assert.deepEqual(["find", "swap", "list"].filter((method) => methods.has(method)), []);
  }));

const store = { take: () => Promise.resolve({ taken: 0, left: 0, waitMs: 1 }) };
const RATE = { max: 1, perMs: 1, shared: true };

const MISTAKES: readonly { what: string; options: object; error: RegExp }[] = [
  {
    what: "a cap without a companion",
    options: { ...ONE_AT_A_TIME, companion: false },
    error: /'concurrency.shared'.*set the option 'companion'/,
  },
  {
    what: "a rate without a companion",
    options: { rateLimit: RATE, companion: false },
    error: /'rateLimit.shared'.*set the option 'companion'/,
  },
  {
    what: "a rate with a store too",
    options: { rateLimit: { ...RATE, store } },
    error: /'store' already shares/,
  },
  {
    what: "'shared: true' as a cap",
    options: { concurrency: { max: 5, shared: true } },
    error: /an object with 'max', 'perKey' or both/,
  },
  {
    what: "a cap with only a name",
    options: { concurrency: { shared: { name: "ocr" } } },
    error: /an object with 'max', 'perKey' or both/,
  },
  {
    what: "a cap of 0",
    options: { concurrency: { shared: { max: 0 } } },
    error: /'concurrency.shared.max'/,
  },
  {
    what: "a key's cap above the total",
    options: { concurrency: { key, shared: { max: 1, perKey: 2 } } },
    error: /at most 'shared.max'/,
  },
  {
    what: "a key that nothing uses",
    options: { concurrency: { key, shared: { max: 1 } } },
    error: /'concurrency.shared.perKey'/,
  },
];

for (const { what, options, error } of MISTAKES) {
  test(`the client refuses ${what}`, () => {
    assert.throws(
      () => new BabelQueue(memory(), { companion: true, ...options as BabelQueueOptions }),
      { code: "invalid_option", message: error },
    );
  });
}

test("run() refuses a concurrency that would drop the client's shared cap", async () => {
  const bq = new BabelQueue(memory(), { companion: true, ...ONE_AT_A_TIME }).handle(URN, () => {});
  await assert.rejects(bq.run({ concurrency: { key, perKey: 2 } }), /Repeat 'shared' here/);
  await bq.close();
});

test("a pushed message is refused under a shared cap", async () => {
  const bq = new BabelQueue(memory(), { companion: true, ...ONE_AT_A_TIME });
  await assert.rejects(receiveMessages(bq, []), /'concurrency.shared'.*webhook or Lambda/);
  await bq.close();
});

test("run() refuses a shared rate limit if a custom store has no rateLimits()", async () => {
  const customStore = Object.assign(new MemoryCompanionStore(), { rateLimits: undefined });
  const clock = fakeClock();
  const bq = new BabelQueue(memory(), { clock, companion: defineCompanion(customStore as never) });
  await assert.rejects(bq.handle(URN, () => {}).run({ rateLimit: RATE }), /has no rateLimits\(\)/);
  await advanceUntilSettled(bq.close(), clock);
});

test("fair workers that take each other's released messages keep a key's shared cap in use", () =>
  withFleet(async (fleet) => {
    const concurrency = { max: 10, key, fair: true, shared: { perKey: 5 } };
    for (let worker = 0; worker < 3; worker++) fleet.start({ concurrency });
    await fleet.publish(2_850, (n) => ({ key: "big", ms: Math.round(10 + 20 * (n * 0.618 % 1)) }));
    await fleet.clock.advance(7_000);

    const meanRunning = meanOf(fleet.runs, 2_000, 7_000);
    assert.equal(peakOf(fleet.runs), 5);
    assert.ok(meanRunning >= 0.95 * 5, `${meanRunning} of 5 permits were in use`);
  }));

test("three workers that take turns use 90 % of a cap of one, in total and for its key", () =>
  withFleet(async (fleet) => {
    await fleet.publish(200, () => ({ key: "a", ms: 200 }));
    const concurrency = { key, fair: false, shared: { max: 1, perKey: 1 } };
    for (let n = 0; n < 3; n++) fleet.start({ concurrency });
    await fleet.clock.advance(25_000);
    const use = meanOf(fleet.runs, 3_000, 25_000);
    assert.ok(use >= 0.9, `the cap is ${use} used`);
  }));

test("a worker that has used up its own rate limit passes its permit on without lingering", () =>
  withFleet(async (fleet) => {
    await fleet.publish(300, () => ({ ms: 100 }));
    const options = { concurrency: { shared: { max: 1 } }, rateLimit: { max: 4, perMs: 1_000 } };
    for (let n = 0; n < 3; n++) fleet.start(options);
    await fleet.clock.advance(25_000);
    // A turn lasts 400 ms, and the next worker notices within a poll of 60 ms and a few calls.
    const use = meanOf(fleet.runs, 3_000, 25_000);
    assert.ok(use >= 400 / (400 + 100), `the cap is ${use} used`);
  }));
