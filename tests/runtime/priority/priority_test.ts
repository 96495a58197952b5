/**
 * Tests the option `priority`, and a queue's own options in `queues` (`runtime/priority/`,
 * `runtime/api/queue_options.ts`). Unless a test says otherwise, a handler takes 100 ms.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import {
  BabelQueue,
  type BabelQueueOptions,
  DependencyError,
  memory,
  monitor,
  type RunOptions,
} from "@bq/core";
import {
  type Fleet,
  key,
  keyPeakOf,
  type Member,
  peakOf,
  URN,
  withFleet,
} from "../../features/companion/fleet_fixture.ts";
import { test } from "../../fixtures/harness.ts";

const STRICT = { priority: ["paid", "free"], concurrency: 4 };

function start(fleet: Fleet, run: RunOptions, options: BabelQueueOptions = {}): Member {
  const member = fleet.member(options);
  void member.bq.handle(URN, member.work).run(run);
  return member;
}

async function fill(fleet: Fleet, counts: Record<string, number>, ms: number = 100): Promise<void> {
  for (const [queue, count] of Object.entries(counts)) {
    await fleet.publish(count, (n) => ({ key: `${queue}-${n % 10}`, ms }), queue);
  }
}

/** Advances the clock, and returns how many messages of each queue have started meanwhile. */
async function startsDuring(fleet: Fleet, ms: number): Promise<Record<string, number>> {
  const firstIndex = fleet.runs.length;
  await fleet.clock.advance(ms);
  const byQueue = Map.groupBy(fleet.runs.slice(firstIndex), ({ queue }) => queue);
  return Object.fromEntries([...byQueue].map(([queue, { length }]) => [queue, length]));
}

test("three queues in a strict order run one after another, and share their slots", () =>
  withFleet(async (fleet) => {
    await fill(fleet, { low: 20, middle: 20, high: 20 });
    start(fleet, { priority: ["high", "middle", "low"], concurrency: 4 });
    await fleet.clock.advance(2_000);
    const expected = ["high", "middle", "low"].flatMap((queue) => Array(20).fill(queue));
    assert.deepEqual(fleet.runs.map(({ queue }) => queue), expected);
    assert.equal(peakOf(fleet.runs), 4);
  }));

for (const ms of [0, 100]) {
  test(`weights divide the starts of three queues, with handlers of ${ms} ms`, () =>
    withFleet(async (fleet) => {
      await fill(fleet, { a: 200, b: 200, c: 200 }, ms);
      start(fleet, { priority: { a: 6, b: 3, c: 1 }, concurrency: 4 });
      await fleet.clock.advance(6_000);
      const counts = ["a", "b", "c"].map((name) =>
        fleet.runs.slice(0, 200).filter(({ queue }) => queue === name).length
      );
      const isWithinTenth = [120, 60, 20].every((share, n) =>
        Math.abs(counts[n]! - share) <= share / 10
      );
      assert.ok(isWithinTenth, `the starts were ${counts}`);
    }));
}

test("a queue that has been idle saves no turns", () =>
  withFleet(async (fleet) => {
    await fill(fleet, { a: 400 });
    start(fleet, { priority: { a: 1, b: 1 }, concurrency: 4 });
    await fleet.clock.advance(3_000);
    await fill(fleet, { b: 400 });
    const { a = 0, b = 0 } = await startsDuring(fleet, 1_000);
    assert.ok(Math.abs(a - b) <= 4 && a + b === 40, `the starts were ${a} and ${b}`);
  }));

// After a second without a start, a full worker stops watching the paid queue.
for (const waitMs of [300, 3_000]) {
  test(`an urgent message gets the slot that becomes free ${waitMs} ms later`, () =>
    withFleet(async (fleet) => {
      await fleet.publish(10, (n) => ({ ms: n === 0 ? 500 + waitMs : 9_000 }), "free");
      start(fleet, STRICT);
      await fleet.clock.advance(500);
      await fill(fleet, { paid: 1 });
      await fleet.clock.advance(waitMs + 300);
      assert.deepEqual(fleet.runs.slice(4).map(({ queue }) => queue), ["paid", "free"]);
    }));
}

test("a trickle of 50 urgent messages a second leaves the low queue 90 % of its speed", () =>
  withFleet(async (fleet) => {
    await fill(fleet, { free: 2_500 }, 10);
    start(fleet, { ...STRICT, concurrency: 20 });
    for (let n = 0; n < 50; n++) {
      await fill(fleet, { paid: 1 }, 10);
      await fleet.clock.advance(20);
    }
    // Twenty slots can start 2,000 such handlers in that second.
    const { length } = fleet.runs.filter(({ queue }) => queue === "free");
    assert.ok(length >= 1_800, `${length} free messages started`);
  }));

test("a higher queue's backlog goes first, even if subscribing to it takes three seconds", () =>
  withFleet(async (fleet) => {
    await fill(fleet, { paid: 100, free: 100 });
    const { bq, work } = fleet.member({});
    const subscribe = bq.transport.subscribe!.bind(bq.transport);
    bq.transport.subscribe = async (queue, options) => {
      if (queue === "paid") await fleet.clock.sleep(3_000);
      return subscribe(queue, options);
    };
    void bq.handle(URN, work).run(STRICT);
    assert.deepEqual(await startsDuring(fleet, 3_950), { paid: 40 });
  }));

test("a burst that follows a single urgent message still goes first", () =>
  withFleet(async (fleet) => {
    await fill(fleet, { free: 400 });
    start(fleet, STRICT);
    await fleet.clock.advance(550);
    await fill(fleet, { paid: 1 });
    await fleet.clock.advance(300);
    await fill(fleet, { paid: 100 });
    assert.deepEqual(await startsDuring(fleet, 2_000), { paid: 80 });
  }));

test("a capped higher queue keeps the rate limit that it can use", () =>
  withFleet(async (fleet) => {
    await fill(fleet, { paid: 200, free: 200 });
    const rateLimit = { max: 20, perMs: 1_000 };
    start(fleet, { ...STRICT, concurrency: 10, queues: { paid: 4, free: 10 }, rateLimit });
    await fleet.clock.advance(950);
    assert.deepEqual(await startsDuring(fleet, 4_000), { paid: 80 });
  }));

test("messages that wait for their key's rate limit leave the group's limit to the lower queue", () =>
  withFleet(async (fleet) => {
    await fleet.publish(3, () => ({ key: "one", ms: 100 }), "paid");
    await fleet.publish(200, () => ({ ms: 100 }), "free");
    const rateLimit = [{ max: 10, perMs: 1_000 }, { max: 1, perMs: 60_000, key }];
    start(fleet, { ...STRICT, rateLimit });
    await fleet.clock.advance(950);
    assert.deepEqual(await startsDuring(fleet, 5_000), { free: 50 });
  }));

test("a worker gives back the messages that a higher queue keeps it from starting", () =>
  withFleet(async (fleet) => {
    start(fleet, STRICT);
    await fleet.clock.advance(1_000);
    await fill(fleet, { paid: 8 }, 5_000);
    await fleet.clock.advance(100);
    await fill(fleet, { free: 10 });
    await fleet.clock.advance(100);
    start(fleet, { queue: "free", concurrency: 4 });
    await fleet.clock.advance(2_500);
    const freeRuns = fleet.runs.filter(({ queue }) => queue === "free");
    assert.deepEqual(
      freeRuns.map(({ worker, attempt }) => ({ worker, attempt })),
      Array(10).fill({ worker: 1, attempt: 1 }),
    );
  }));

test("a paused queue lends its slots, and takes them back when it is resumed", () =>
  withFleet(async (fleet) => {
    await fill(fleet, { paid: 200, free: 200 });
    const { bq } = start(fleet, STRICT);
    await fleet.clock.advance(550);
    bq.pause("paid");
    assert.deepEqual(await startsDuring(fleet, 1_000), { free: 40 });
    bq.resume("paid");
    assert.deepEqual(await startsDuring(fleet, 1_000), { paid: 40 });
  }));

test("a queue's cap keeps a slot free for the other", () =>
  withFleet(async (fleet) => {
    await fill(fleet, { free: 50 });
    start(fleet, { ...STRICT, queues: { paid: 4, free: 3 } });
    await fleet.clock.advance(1_000);
    assert.equal(peakOf(fleet.runs), 3);
  }));

test("a starved queue whose dependency has failed still recovers", () =>
  withFleet(async (fleet) => {
    const { bq, work } = fleet.member({});
    let isDown = true;
    void bq.handle(URN, (data, ctx) => {
      if (isDown && ctx.queue === "free") throw new DependencyError("the database is down");
      return work(data, ctx);
    }).run(STRICT);
    await fill(fleet, { free: 4 });
    await fleet.clock.advance(500);
    await fill(fleet, { paid: 400 });
    await fleet.clock.advance(950);
    assert.equal(fleet.runs.length, 40);
    isDown = false;
    assert.equal((await startsDuring(fleet, 5_000))["free"], 4);
    assert.equal(bq.health().ok, true);
  }));

test("the queues share a rate limit, and the higher one goes first", () =>
  withFleet(async (fleet) => {
    await fill(fleet, { paid: 30, free: 30 });
    start(fleet, { ...STRICT, rateLimit: { max: 10, perMs: 1_000 } });
    assert.deepEqual(await startsDuring(fleet, 2_900), { paid: 30 });
    assert.deepEqual(await startsDuring(fleet, 2_000), { free: 20 });
  }));

test("under a shared rate limit, other workers yield to the one that has the paid messages", () =>
  withFleet(async (fleet) => {
    const run = {
      priority: ["paid", "free"],
      concurrency: { max: 20, key, lookAhead: 400, shared: { perKey: 5 } },
      rateLimit: { max: 18, perMs: 1_000, shared: true },
    };
    await fleet.publish(150, () => ({ key: "one", ms: 150 }), "paid");
    await fill(fleet, { free: 200 }, 500);
    for (let n = 0; n < 3; n++) start(fleet, run);
    await fleet.clock.advance(3_000);
    const { paid = 0, free = 0 } = await startsDuring(fleet, 4_000);
    assert.ok(paid >= 60 && paid + free <= 72, `${paid} paid and ${free} free messages started`);
  }));

test("a customer's shared cap spans the queues, and the higher queue gets its permits", () =>
  withFleet(async (fleet) => {
    for (const queue of ["free", "paid"]) {
      await fleet.publish(60, () => ({ key: "one", ms: 200 }), queue);
    }
    const concurrency = { max: 10, key, shared: { perKey: 2 } };
    start(fleet, { ...STRICT, concurrency });
    await fleet.clock.advance(1_000);
    assert.deepEqual(Object.keys(await startsDuring(fleet, 3_000)), ["paid"]);
    await fleet.clock.advance(12_000);
    assert.equal(fleet.runs.length, 120);
    assert.equal(keyPeakOf(fleet.runs), 2);
  }));

test("a starved queue reports 'priority' and passes its probes, until every handler hangs", () =>
  withFleet(async (fleet) => {
    const { bq, seen } = start(fleet, STRICT, { stallAfterMs: 5_000 });
    const probe = monitor(bq, { maxStallMs: 10_000 });
    const isLive = async (): Promise<boolean> => (await probe(new Request("http://x/live"))).ok;
    // The paid queue is busy for 20 s, and its last handlers then hang.
    await fleet.publish(44, (n) => ({ ms: n < 40 ? 2_000 : 25_000 }), "paid");
    await fill(fleet, { free: 10 });
    await fleet.clock.advance(24_000);
    const stalls = seen.of("stalled").map(({ level, queue, reason }) => ({ level, queue, reason }));
    assert.deepEqual(stalls, [{ level: "info", queue: "free", reason: "priority" }]);
    assert.equal(bq.health().ok, true);

    await fleet.clock.advance(4_000);
    assert.equal(bq.health().queues[1]!.stalled?.reason, "handlersBusy");
    assert.equal(await isLive(), true);
    await fleet.clock.advance(4_000);
    assert.equal(await isLive(), false);
  }));

test("a queue in 'queues' can have its own concurrency, rate limit and circuit breaker", () =>
  withFleet(async (fleet) => {
    const { bq, work } = fleet.member({ maxAttempts: 1 });
    bq.handle(URN, async (data, ctx) => {
      await work(data, ctx);
      if (ctx.queue === "hooks") throw new Error("status 503");
    });
    await fill(fleet, { ocr: 100, mail: 100, hooks: 100 });
    const ocr = { concurrency: 10, rateLimit: { max: 10, perMs: 1_000 } };
    void bq.run({ queues: { ocr, mail: 2, hooks: { circuitBreaker: true } } });
    assert.partialDeepStrictEqual(await startsDuring(fleet, 1_950), { ocr: 20, mail: 40 });
    const paused = bq.health().queues.filter(({ paused }) => paused).map(({ queue }) => queue);
    assert.deepEqual(paused, ["hooks"]);
  }));

const rateLimit = { max: 1, perMs: 1 };

const MISTAKES: readonly { what: string; run: object; error: RegExp }[] = [
  { what: "one queue", run: { priority: ["paid"] }, error: /two or more different queues/ },
  { what: "a queue listed twice", run: { priority: ["a", "a"] }, error: /two or more different/ },
  { what: "a number as 'priority'", run: { priority: 1 }, error: /an array of queue names/ },
  { what: "a weight of 0", run: { priority: { a: 1, b: 0 } }, error: /'priority\.b'/ },
  { what: "'queue' too", run: { ...STRICT, queue: "paid" }, error: /either 'queue' or 'priority'/ },
  {
    what: "an omitted member",
    run: { ...STRICT, queues: ["paid"] },
    error: /'free' is in 'priority', but not in 'queues'/,
  },
  {
    what: "a cap above 'concurrency'",
    run: { ...STRICT, queues: { paid: 5, free: 1 } },
    error: /'queues\.paid'.*at most 'concurrency'/,
  },
  {
    what: "a member's own rate limit",
    run: { ...STRICT, queues: { paid: { rateLimit }, free: 1 } },
    error: /'paid'.*shares the run's 'rateLimit'/,
  },
  {
    what: "a member's own keys",
    run: { ...STRICT, queues: { paid: 1, free: { concurrency: { key, perKey: 1 } } } },
    error: /'free'.*shares the run's 'concurrency'/,
  },
  {
    what: "a queue's unknown option",
    run: { queues: { mail: { limit: 1 } } },
    error: /'queues\.mail\.limit'/,
  },
  {
    what: "a queue's shared limit without a companion",
    run: { queues: { mail: { rateLimit: { ...rateLimit, shared: true } } } },
    error: /'queues\.mail\.rateLimit\.shared'/,
  },
  {
    what: "a queue's invalid option",
    run: { queues: { mail: { rateLimit: { max: 0 } } } },
    error: /'queues\.mail\.rateLimit\.max'/,
  },
];

for (const { what, run, error } of MISTAKES) {
  test(`run() refuses ${what}`, async () => {
    const bq = new BabelQueue(memory()).handle(URN, () => {});
    await assert.rejects(bq.run(run), { code: "invalid_option", message: error });
    await bq.close();
  });
}
