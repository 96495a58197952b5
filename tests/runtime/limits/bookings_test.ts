/**
 * Tests how a worker asks its shared rate limits (`runtime/limits/bookings.ts`), and how weights divide
 * their quota among several workers (`quota_shares.ts`). A _built-in_ store decides on all limits in
 * one call of `book`. A _custom_ store has only `take` and `pause`.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import type { RunOptions } from "@bq/core";
import { MemoryCompanionStore } from "@bq/core/companion";
import { Jobs } from "@bq/core/jobs";
import type { RateLimitStore } from "@bq/core/rate-limit";
import { type Book, bookOf, withBook } from "../../../runtime/api/booking.ts";
import { type Fleet, key, URN, withFleet } from "../../features/companion/fleet_fixture.ts";
import { test } from "../../fixtures/harness.ts";
import { advanceUntilSettled } from "../../fixtures/client.ts";

const STORE_KINDS = ["built-in", "custom"] as const;

/** Returns a store that is `roundTripMs` away, and the names of the methods that were called. */
function distantStore(fleet: Fleet, kind: typeof STORE_KINDS[number], roundTripMs: number) {
  const limits = fleet.store.rateLimits(fleet.clock);
  const calls: string[] = [];
  const away = <T>(method: string, call: () => Promise<T>): Promise<T> => {
    calls.push(method);
    return fleet.callAway(roundTripMs, call);
  };
  const store: RateLimitStore = {
    take: (name, request) => away("take", () => limits.take(name, request)),
    pause: (name, forMs) => away("pause", () => limits.pause!(name, forMs)),
  };
  const book: Book = (booking) => away("book", () => bookOf(limits)!(booking));
  return { store: kind === "built-in" ? bookingWith(store, book) : store, calls };
}

/** Returns a copy of `store` that has this `book`. */
function bookingWith(store: RateLimitStore, book: Book): RateLimitStore {
  return { ...store, take: withBook((name, request) => store.take(name, request), book) };
}

function startWorkers(fleet: Fleet, count: number, run: RunOptions): void {
  for (let n = 0; n < count; n++) {
    const { bq, work } = fleet.member({});
    void bq.handle(URN, work).run(run);
  }
}

function startsOf({ runs }: Fleet, queue: string, fromMs: number): number {
  return runs.filter((run) => run.queue === queue && run.fromMs >= fromMs).length;
}

test("a lower queue's job with a cost and a key starts after one call of the store", () =>
  withFleet(async (fleet) => {
    const { store, calls } = distantStore(fleet, "built-in", 50);
    const rateLimit = [
      { name: "requests", max: 500, perMs: 60_000, store },
      { name: "tokens", max: 200_000, perMs: 60_000, cost: () => 100, store },
      { name: "shop", max: 50, perMs: 60_000, key, store },
    ];
    const { bq, work } = fleet.member({ queue: "free" });
    const jobs = new Jobs(bq).handle(URN, (data) => work(data));
    void bq.run({ priority: ["paid", "free"], rateLimit });
    const runJob = () =>
      Promise.all([jobs.publish(URN, { key: "shop", ms: 0 }), fleet.clock.advance(2_000)]);
    // The first job finds out that its key has plenty of room.
    await runJob();
    calls.length = 0;
    await runJob();
    assert.equal(fleet.runs.length, 2);
    assert.deepEqual(calls, ["book"]);
  }));

const DAY_MS = 86_400_000;

function tokensOf({ data }: { data: Record<string, unknown> }): number {
  return Number(data.tokens);
}

for (const kind of STORE_KINDS) {
  test(`cancelled jobs spend none of an ample quota in a ${kind} store`, () =>
    withFleet(async (fleet) => {
      const { store } = distantStore(fleet, kind, 2);
      const { bq } = fleet.member({});
      const jobs = new Jobs(bq);
      const publish = (tokens: number) =>
        advanceUntilSettled(jobs.publish(URN, { tokens }), fleet.clock);
      const started: unknown[] = [];
      jobs.handle(URN, ({ tokens }) => void started.push(tokens));
      for (let n = 0; n < 5; n++) {
        await advanceUntilSettled(jobs.cancel(await publish(50)), fleet.clock);
      }
      void bq.run({
        concurrency: 10,
        rateLimit: { max: 1_000, perMs: DAY_MS, cost: tokensOf, store },
      });
      await fleet.clock.advance(5_000);

      // This job needs the whole quota.
      await publish(1_000);
      await fleet.clock.advance(5_000);

      assert.deepEqual(started, [1_000]);
    }));
}

test("a worker with many slots receives few more jobs than an unused quota admits", () =>
  withFleet(async (fleet) => {
    const { store } = distantStore(fleet, "built-in", 2);
    const { bq, seen } = fleet.member({});
    let startCount = 0;
    const jobs = new Jobs(bq).handle(URN, () => void startCount++);
    const publishes = Array.from({ length: 60 }, () => jobs.publish(URN, {}));
    await advanceUntilSettled(Promise.all(publishes), fleet.clock);

    void bq.run({ concurrency: 50, rateLimit: { max: 100, perMs: DAY_MS, cost: () => 10, store } });
    await fleet.clock.advance(1_000);

    assert.equal(startCount, 10);
    // The bound is a budget. A worker that filled its slots would defer the 40 jobs that do not fit.
    const deferredCount = seen.events.filter(({ type }) => type === "deferred").length;
    assert.ok(deferredCount <= 10, `${deferredCount} jobs were deferred`);
  }));

test("jobs under an ample quota wait for the pause of their key without reading their records", () =>
  withFleet(async (fleet) => {
    const { store } = distantStore(fleet, "built-in", 2);
    const { bq, seen } = fleet.member({});
    let startCount = 0;
    const jobs = new Jobs(bq).handle(URN, () => void startCount++);
    const rateLimit = { name: "api", max: 1_000_000, perMs: 60_000, key, cost: () => 10, store };
    void bq.run({ concurrency: 10, rateLimit });
    const publish = () => advanceUntilSettled(jobs.publish(URN, { key: "shop" }), fleet.clock);
    await publish();
    await fleet.clock.advance(1_000);

    // Another worker gets an HTTP 429. This worker learns of the pause when it counts its next job.
    await fleet.store.rateLimits(fleet.clock).pause!("api/60000/shop", 10_000);
    await publish();
    await fleet.clock.advance(1_000);
    for (let n = 0; n < 3; n++) await publish();
    await fleet.clock.advance(1_000);
    const deferredCount = seen.events.filter(({ type }) => type === "deferred").length;
    assert.deepEqual({ startCount, deferredCount }, { startCount: 1, deferredCount: 1 });

    await fleet.clock.advance(20_000);
    assert.equal(startCount, 5);
  }));

test("one booking in a near store asks for at most 2 % of a limit without a cost", () =>
  withFleet(async (fleet) => {
    const { store: near } = distantStore(fleet, "built-in", 2);
    const sizes: number[] = [];
    const store = bookingWith(near, (booking) => {
      sizes.push(booking.messages.length);
      return bookOf(near)!(booking);
    });
    await fleet.publish(12, () => ({ ms: 1_000 }));
    fleet.start({ concurrency: 12, rateLimit: { max: 200, perMs: 60_000, store } });
    await fleet.clock.advance(500);
    assert.deepEqual(sizes, [4, 4, 4]);
  }));

test("if two messages of one booking compete for room, the earlier promise wins", () =>
  withFleet(async (fleet) => {
    let limits = fleet.store.rateLimits(fleet.clock);
    const store = bookingWith(limits, (booking) => bookOf(limits)!(booking));
    const limit = { max: 100, perMs: 60_000 };
    const { bq } = fleet.member({});
    const started: unknown[] = [];
    bq.handle(URN, ({ tokens }) => void started.push(tokens));
    // Other workers use half of the quota until 60 s, and almost all the rest until 80 s.
    await limits.take("api/60000", { ...limit, count: 50 });
    await fleet.clock.advance(20_000);
    await limits.take("api/60000", { ...limit, count: 49 });

    // The first message fits at 60 s, so it is promised an earlier start than the second.
    for (const tokens of [10, 95]) await bq.publish(URN, { tokens });
    const rateLimit = { ...limit, name: "api", cost: tokensOf, store };
    void bq.run({ concurrency: 2, rateLimit });
    await fleet.clock.advance(10_000);

    // The store loses its data. Both messages try again at 50 s, and only one of them fits.
    limits = new MemoryCompanionStore().rateLimits(fleet.clock);
    await fleet.clock.advance(25_000);

    assert.deepEqual(started, [10]);
  }));

test("a store that declines to book is asked once, and its limit still holds", () =>
  withFleet(async (fleet) => {
    let bookCount = 0;
    const store = bookingWith(fleet.rateLimitStore(2), () => Promise.resolve(void bookCount++));
    await fleet.publish(20, () => ({ ms: 0 }));
    fleet.start({ concurrency: 10, rateLimit: { max: 5, perMs: 60_000, store } });
    await fleet.clock.advance(5_000);
    assert.deepEqual({ starts: fleet.runs.length, bookCount }, { starts: 5, bookCount: 1 });
  }));

type Take = RateLimitStore["take"];

/** Each function returns a store in which `own` replaces or wraps the built-in `take`. */
const TAKE_WRAPPERS: Record<string, (builtIn: RateLimitStore, own: Take) => RateLimitStore> = {
  "a copy of the store": (builtIn, own) => ({ ...builtIn, take: own }),
  "a proxy that calls every method of the store without `this`": (builtIn, own) =>
    new Proxy(builtIn, {
      get(target, name) {
        const method = name === "take" ? own : Reflect.get(target, name);
        return method && ((...args: unknown[]) => method(...args));
      },
    }),
  "a proxy of the function": (builtIn, own) => ({
    ...builtIn,
    take: new Proxy(builtIn.take, { apply: (_, __, [name, request]) => own(name, request) }),
  }),
  "a function with copied properties": (builtIn, own) => ({
    ...builtIn,
    take: Object.assign(own, builtIn.take),
  }),
};

for (const [what, wrap] of Object.entries(TAKE_WRAPPERS)) {
  for (const place of ["a limit", "the companion"]) {
    test(`every start passes through a take() that is wrapped by ${what}, in ${place}`, () =>
      withFleet(async (fleet) => {
        const builtIn = fleet.store.rateLimits(fleet.clock);
        let takenCount = 0;
        const store = wrap(builtIn, async (name, request) => {
          const grant = await builtIn.take(name, request);
          takenCount += grant.taken;
          return grant;
        });
        if (place === "the companion") fleet.store.rateLimits = () => store;
        const where = place === "the companion" ? { shared: true } : { store };
        await fleet.publish(20, () => ({ ms: 0 }));
        fleet.start({ concurrency: 10, rateLimit: { max: 5, perMs: 60_000, ...where } });
        await fleet.clock.advance(5_000);
        assert.deepEqual({ starts: fleet.runs.length, takenCount }, { starts: 5, takenCount: 5 });
      }));
  }
}

test("while bookings fail, nothing starts, the worker backs off, and no attempt is used", () =>
  withFleet(async (fleet) => {
    const { store: healthy } = distantStore(fleet, "built-in", 2);
    let failureCount = 0;
    const store = bookingWith(healthy, (booking) => {
      if (fleet.clock.elapsed() >= 10_000) return bookOf(healthy)!(booking);
      failureCount++;
      return Promise.reject(new Error("down"));
    });
    const rateLimit = [
      { name: "requests", max: 100, perMs: 1_000, store },
      { name: "tokens", max: 1_000, perMs: 60_000, cost: () => 10, store },
    ];
    await fleet.publish(4, () => ({ ms: 0 }));
    fleet.start({ concurrency: 4, rateLimit });
    await fleet.clock.advance(9_999);
    assert.equal(fleet.runs.length, 0);
    // The bound is a budget. Without a backoff, there would be hundreds of calls.
    assert.ok(failureCount > 0 && failureCount <= 100, `${failureCount} bookings failed`);

    await fleet.clock.advance(10_000);
    assert.deepEqual(fleet.runs.map(({ attempt }) => attempt), [1, 1, 1, 1]);
  }));

test("a job with a cost is deferred only twice while bookings of an ample quota fail", () =>
  withFleet(async (fleet) => {
    const { store: healthy } = distantStore(fleet, "built-in", 2);
    let isDown = false;
    const store = bookingWith(
      healthy,
      (booking) => isDown ? Promise.reject(new Error("down")) : bookOf(healthy)!(booking),
    );
    const { bq, seen } = fleet.member({});
    let startCount = 0;
    const jobs = new Jobs(bq).handle(URN, () => void startCount++);
    void bq.run({ rateLimit: { max: 1_000_000, perMs: 60_000, cost: () => 10, store } });
    await fleet.clock.advance(1_000);

    // The worker learns of the outage when it counts the job, after reading its record. After two
    // such runs (`MAX_LOOKS`), the job is counted before its run, and so waits without running.
    isDown = true;
    await advanceUntilSettled(jobs.publish(URN, {}), fleet.clock);
    await fleet.clock.advance(10_000);
    const deferredCount = seen.events.filter(({ type }) => type === "deferred").length;
    assert.deepEqual({ startCount, deferredCount }, { startCount: 0, deferredCount: 2 });

    isDown = false;
    await fleet.clock.advance(20_000);
    assert.equal(startCount, 1);
  }));

test("a booking that is too late for a short period does not waste a daily quota", () =>
  withFleet(async (fleet) => {
    const { store: punctual } = distantStore(fleet, "built-in", 2);
    let bookCount = 0;
    const store = bookingWith(punctual, async (booking) => {
      const isHeldUp = ++bookCount % 5 === 0;
      const result = await bookOf(punctual)!(booking);
      if (isHeldUp) await fleet.clock.sleep(400);
      return result;
    });
    const rateLimit = [
      { name: "all", max: 5, perMs: 1_000, store },
      { name: "each", max: 1, perMs: 86_400_000, key, store },
    ];
    await fleet.publish(50, (n) => ({ key: `customer-${n % 40}`, ms: 0 }));
    startWorkers(fleet, 2, { concurrency: 10, rateLimit });
    await fleet.clock.advance(60_000);
    assert.equal(new Set(fleet.runs.map(({ key }) => key)).size, 40);
    assert.equal(fleet.runs.length, 40);
  }));

for (const kind of STORE_KINDS) {
  test(`customers over their quota cause no excess starts of the total in a ${kind} store`, () =>
    withFleet(async (fleet) => {
      await fleet.publish(900, (n) => ({ key: `customer-${Math.floor(n / 20)}`, ms: 0 }));
      const { store } = distantStore(fleet, kind, 6);
      const rateLimit = [
        { name: "all", max: 20, perMs: 1_000, store },
        { name: "each", max: 5, perMs: 60_000, key, store },
      ];
      startWorkers(fleet, 4, { concurrency: 10, rateLimit });
      await fleet.clock.advance(8_000);

      const startsMs = fleet.runs.map(({ fromMs }) => fromMs);
      const startsInSecondFrom = (fromMs: number): number =>
        startsMs.filter((atMs) => atMs >= fromMs && atMs < fromMs + 1_000).length;
      assert.equal(Math.max(...startsMs.map(startsInSecondFrom)), 20);
    }));

  for (
    const { what, limit } of [
      { what: "starts", limit: { max: 30 } },
      { what: "tokens", limit: { max: 21_000, cost: () => 700 } },
    ]
  ) {
    test(`weights divide a quota of ${what} among two workers in a ${kind} store`, () =>
      withFleet(async (fleet) => {
        await fleet.publish(150, (n) => ({ key: `free-${n % 5}`, ms: 500 }), "free");
        // The paying tenant's cap keeps most of its messages from being ready when the quota returns.
        await fleet.publish(150, () => ({ key: "paying", ms: 500 }), "paid");
        const { store } = distantStore(fleet, kind, 2);
        startWorkers(fleet, 2, {
          priority: { paid: 9, free: 1 },
          concurrency: { max: 10, key, shared: { perKey: 3 } },
          rateLimit: { ...limit, perMs: 15_000, store },
        });
        await fleet.clock.advance(59_500);

        // The three periods after the first have 90 starts, and the weights give 81 and 9 of them.
        // The margin is one start in each period.
        const [paid, free] = [startsOf(fleet, "paid", 15_000), startsOf(fleet, "free", 15_000)];
        assert.equal(paid + free, 90);
        assert.ok(Math.abs(paid - 81) <= 3, `paid had ${paid} starts, and free ${free}`);
      }));
  }

  test(`a queue with a low weight gets all of an idle queue's share in a ${kind} store`, () =>
    withFleet(async (fleet) => {
      await fleet.publish(150, () => ({ ms: 10 }), "free");
      const { store } = distantStore(fleet, kind, 2);
      const rateLimit = { max: 30, perMs: 15_000, store };
      startWorkers(fleet, 2, { priority: { paid: 9, free: 1 }, concurrency: 10, rateLimit });
      await fleet.clock.advance(59_500);
      assert.equal(fleet.runs.length, 4 * 30);
    }));
}

test("weights cost a custom store no further call while its quota is plentiful", () =>
  withFleet(async (fleet) => {
    const { store, calls } = distantStore(fleet, "custom", 2);
    const rateLimit = { max: 5_000, perMs: 1_000, store };
    startWorkers(fleet, 1, { priority: { paid: 9, free: 1 }, concurrency: 1, rateLimit });
    await fleet.clock.advance(1_000);
    calls.length = 0;
    for (const queue of ["paid", "free"]) await fleet.publish(20, () => ({ ms: 10 }), queue);
    await fleet.clock.advance(5_000);
    assert.deepEqual({ starts: fleet.runs.length, calls: calls.length }, { starts: 40, calls: 40 });
  }));

test("weights count under the names that workers of other releases must agree on", () =>
  withFleet(async (fleet) => {
    const remote = fleet.rateLimitStore(2);
    const names = new Set<string>();
    const store: RateLimitStore = {
      ...remote,
      take: (name, request) => (names.add(name), remote.take(name, request)),
    };
    await fleet.publish(20, () => ({ ms: 10 }), "free");
    const rateLimit = { name: "api", max: 100, perMs: 1_000, cost: () => 10, store };
    startWorkers(fleet, 1, { priority: { paid: 9, free: 1 }, rateLimit });
    await fleet.clock.advance(3_000);
    assert.deepEqual([...names].filter((name) => name.startsWith("api>")).sort(), [
      "api>>starts/1000",
      "api>free>share/1000",
      "api>paid/1000",
    ]);
  }));
