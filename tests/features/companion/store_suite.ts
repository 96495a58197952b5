/**
 * The tests that every `CompanionStore` (`features/companion/store/store.ts`) must pass.
 *
 * A _timer_ is a delayed message in the store. Timers are ordered by due time, then by id. A
 * _claim_ leases the due timers, by moving their due time to the end of the lease. A _swap_ is a
 * write that applies only if one timer has the expected version. A worker's _row_ is its serialized
 * status.
 *
 * @module
 */

import { BabelQueue, memory } from "@bq/core";
import {
  type CompanionStore,
  defineCompanion,
  KEPT_MS,
  type ReplacementResult,
  type StoredTimer,
  type TimerClaim,
  type TimerReplacement,
} from "@bq/core/companion";
import assert from "node:assert/strict";
import type { Link } from "../../../features/companion/link.ts";
import { hasParkedTimers } from "../../../features/companion/timers/waiting_timers.ts";
import { eventually, test, type TestOptions } from "../../fixtures/harness.ts";
import { BOOKING_CASES } from "../rate_limit/booking_suite.ts";

/** The storage behind one test's stores, such as a key prefix or tables. It starts empty. */
export interface StoreBackend {
  /** Creates another store on the same data. */
  newStore(): CompanionStore;
  /** Closes whatever was opened besides the stores. */
  close?(): unknown;
}

/** A signal that never aborts. */
export const NEVER_ABORTED: AbortSignal = new AbortController().signal;
/** The start of a minute. */
export const NOW = 1_800_000_000_000;

/** Returns a timer of the queue `q` that is due at {@linkcode NOW}. */
export function timer(id: string, overrides: Partial<StoredTimer> = {}): StoredTimer {
  return { id, version: "v1", queue: "q", dueAtMs: NOW, data: Uint8Array.of(1, 2), ...overrides };
}

/** Like {@linkcode timer}, with a text as its data. */
export function withText(
  id: string,
  text: string,
  overrides: Partial<StoredTimer> = {},
): StoredTimer {
  return timer(id, { data: new TextEncoder().encode(text), ...overrides });
}

/** Returns a claim of the queue `q` at {@linkcode NOW}, with a lease of a second. */
export function claimOf(overrides: Partial<TimerClaim> = {}): TimerClaim {
  return {
    queues: ["q"],
    nowMs: NOW,
    untilMs: NOW + 1_000,
    max: 500,
    maxBytes: 2 ** 30,
    ...overrides,
  };
}

function idsOf(timers: readonly StoredTimer[]): string[] {
  return timers.map(({ id }) => id);
}

async function claimIds(
  store: CompanionStore,
  overrides: Partial<TimerClaim> = {},
): Promise<string[]> {
  return idsOf((await store.claim(claimOf(overrides), NEVER_ABORTED)).timers);
}

/** Registers the tests for one kind of store. */
export function testStore(
  title: string,
  open: () => StoreBackend | Promise<StoreBackend>,
  options: TestOptions = {},
): void {
  for (const [name, run] of Object.entries(CASES)) {
    test(`companion store, ${title}: ${name}`, async () => {
      const backend = await open();
      const stores: CompanionStore[] = [];
      const newStore = (): CompanionStore => {
        const store = backend.newStore();
        stores.push(store);
        return store;
      };
      try {
        await run(newStore(), newStore);
      } finally {
        for (const store of stores) await store.close?.();
        await backend.close?.();
      }
    }, options);
  }
}

type Case = (store: CompanionStore, newStore: () => CompanionStore) => Promise<void>;

const CASES: Readonly<Record<string, Case>> = {
  async "an empty store returns empty results"(store) {
    assert.deepEqual(await store.claim(claimOf(), NEVER_ABORTED), { timers: [] });
    assert.deepEqual(await store.count("q", NEVER_ABORTED), { count: 0 });
    assert.deepEqual(await store.list("q", { max: 10 }, NEVER_ABORTED), []);
    assert.deepEqual(await store.queues(NEVER_ABORTED), []);
    assert.deepEqual(await store.workers(NOW, NEVER_ABORTED), []);
    assert.deepEqual(await store.minutes("q", 0, NEVER_ABORTED), []);
    assert.deepEqual(await store.pauses(NEVER_ABORTED), []);
    assert.deepEqual(await store.change([], NOW, NEVER_ABORTED), []);
    assert.equal(await store.cancel("a", NEVER_ABORTED), false);
  },

  async "list() stops after the timer that reaches `maxBytes`, and returns at least one timer"(
    store,
  ) {
    const data = new Uint8Array(10_000);
    await store.put(["a", "b", "c", "d"].map((id) => timer(id, { data })), NEVER_ABORTED);
    const listIds = async (maxBytes: number, after?: StoredTimer) =>
      idsOf(await store.list("q", { max: 3, maxBytes, after }, NEVER_ABORTED)).join("");
    assert.equal(await listIds(1), "a");
    assert.equal(await listIds(10_001), "ab");
    assert.equal(await listIds(1e6), "abc"); // Limited by `max`.
    assert.equal(await listIds(20_000, timer("a")), "bc");
  },

  async "listBack() returns one queue's timers before a position, within `max` and `maxBytes`"(
    store,
  ) {
    const data = new Uint8Array(10_000);
    const late = timer("0", { data, dueAtMs: timer("a").dueAtMs + 1 });
    await store.put([
      late,
      timer("x", { queue: "r" }),
      ...["a", "b", "c"].map((id) => timer(id, { data })),
    ], NEVER_ABORTED);
    const listIdsBack = async (after?: StoredTimer, maxBytes?: number) =>
      idsOf(await store.listBack!("q", { max: 3, maxBytes, after }, NEVER_ABORTED)).join("");

    // The forward order is a, b, c, 0.
    assert.equal(await listIdsBack(), "0cb");
    assert.equal(await listIdsBack(late, 10_001), "cb");
    assert.equal(await listIdsBack(timer("c")), "ba");
    assert.equal(await listIdsBack(timer("bb")), "ba"); // No timer is at this position.
    assert.equal(await listIdsBack(timer("a")), "");
  },

  async "swap() writes all of a swap's timers if `expected` matches, and otherwise none"(store) {
    await store.put([timer("a"), timer("b"), timer("c"), timer("d")], NEVER_ABORTED);
    const moved = (id: string) => timer(id, { version: "v2", queue: "moved" });
    const swaps = {
      sameVersion: { expected: timer("a"), timers: [moved("a"), moved("with a")] },
      otherVersion: {
        expected: timer("b", { version: "v0" }),
        timers: [moved("b"), timer("x", { queue: "x" })],
      },
      takenId: { expected: null, timers: [moved("c")] },
      checkOnly: { expected: timer("d"), timers: [] },
      missingTimer: { expected: timer("gone"), timers: [moved("gone")] },
      freeId: { expected: null, timers: [moved("new"), moved("with new")] },
    };

    const applied = await store.swap(Object.values(swaps), NEVER_ABORTED);

    const names = Object.keys(swaps);
    assert.deepEqual(Object.fromEntries(applied.map((result, index) => [names[index], result])), {
      sameVersion: true,
      otherVersion: false,
      takenId: false,
      checkOnly: true,
      missingTimer: false,
      freeId: true,
    });
    assert.deepEqual((await store.queues(NEVER_ABORTED)).toSorted(), ["moved", "q"]);
    assert.deepEqual(await claimIds(store), ["b", "c", "d"]);
    assert.deepEqual(await claimIds(store, { queues: ["moved"] }), [
      "a",
      "new",
      "with a",
      "with new",
    ]);
  },

  // That is more than one SQL statement takes (512 rows), or one request to Redis (900 timers).
  async "one swap of 2,100 timers in three queues writes all of them or none"(store) {
    const queues = ["q0", "q1", "q2"];
    const parts = Array.from({ length: 2_100 }, (_, index) =>
      timer(`é:${1_000 + index}`, {
        queue: queues[index % queues.length]!,
        // Empty data, every byte value, and bytes that look like a length and a colon.
        data: Uint8Array.of(index % 256, 0x31, 0x3a).slice(0, index % 4),
      }));
    await store.put([timer("parent")], NEVER_ABORTED);
    const timers = [timer("parent", { version: "v2", queue: "moved" }), ...parts];
    const swapIf = (version: string) =>
      store.swap([{ expected: timer("parent", { version }), timers }], NEVER_ABORTED);

    assert.deepEqual(await swapIf("v0"), [false]);
    assert.deepEqual(await store.queues(NEVER_ABORTED), ["q"]);

    assert.deepEqual(await swapIf("v1"), [true]);
    assert.deepEqual((await store.queues(NEVER_ABORTED)).toSorted(), ["moved", ...queues]);
    for (const queue of queues) {
      const stored = await store.list(queue, { max: parts.length }, NEVER_ABORTED);
      assert.deepEqual(
        stored.map((each) => ({ ...each, data: new Uint8Array(each.data) })),
        parts.filter((part) => part.queue === queue),
      );
    }
  },

  // By default, MariaDB refuses a statement of more than 16 MiB.
  async "one swap stores 64 timers with 17 MiB of data in total"(store) {
    const data = new Uint8Array(17 * 2 ** 20 / 64).fill(0x61);
    const timers = Array.from({ length: 64 }, (_, index) => timer(`${index}`, { data }));
    await store.put([timer("parent")], NEVER_ABORTED);

    const applied = await store.swap([{ expected: timer("parent"), timers }], NEVER_ABORTED);

    assert.deepEqual(applied, [true]);
    assert.equal((await store.count("q", NEVER_ABORTED)).count, 65);
    const [last] = await store.find(["63"], NEVER_ABORTED);
    assert.equal(last?.data.length, data.length);
  },

  async "find() returns timers by id, including claimed timers, and undefined for a missing id"(
    store,
  ) {
    const stored = [timer("Zoë", { version: "v2" }), timer("b", { queue: "other" })];
    await store.put(stored, NEVER_ABORTED);
    await claimIds(store);
    const found = await store.find(["b", "gone", "Zoë"], NEVER_ABORTED);
    // `find()` need not return due times, so compare only the other fields.
    const normalized = found.map((result) => {
      if (result === undefined) return undefined;
      const { id, version, queue, data } = result;
      return timer(id, { version, queue, data: new Uint8Array(data) });
    });
    assert.deepEqual(normalized, [stored[1], undefined, stored[0]]);
  },

  async "list() and listBack() apply max and maxBytes to a page of hundreds of timers"(store) {
    // MySQL reads such a page in three statements, for 16, 128 and the remaining timers.
    const ids = Array.from({ length: 200 }, (_, index) => `${index}`.padStart(3, "0"));
    const data = new Uint8Array(10).fill(0x61);
    await store.put(ids.map((id) => timer(id, { data })), NEVER_ABORTED);

    for (const [method, ordered] of [["list", ids], ["listBack", ids.toReversed()]] as const) {
      const listIds = async (max: number, maxBytes: number): Promise<string[]> =>
        (await store[method]!("q", { max, maxBytes }, NEVER_ABORTED)).map(({ id }) => id);
      assert.deepEqual(await listIds(500, 10_000), ordered);
      assert.deepEqual(await listIds(150, 10_000), ordered.slice(0, 150));
      assert.deepEqual(await listIds(500, 160), ordered.slice(0, 16));
      assert.deepEqual(await listIds(500, 1_441), ordered.slice(0, 145));
    }
  },

  async "find() with maxBytes stops after the timer that reaches it"(store) {
    // The ids span three of the Redis store's reads, and `gone` counts for nothing.
    const ids = ["gone", ...Array.from({ length: 20 }, (_, index) => `${index}`)];
    const data = new Uint8Array(100).fill(0x61);
    await store.put(ids.slice(1).map((id) => timer(id, { data })), NEVER_ABORTED);
    const findIds = async (maxBytes: number): Promise<string[]> =>
      (await store.find(ids, NEVER_ABORTED, maxBytes)).map((found) => found?.id ?? "gone");

    assert.deepEqual(await findIds(1), ids.slice(0, 2));
    assert.deepEqual(await findIds(700), ids.slice(0, 8));
    assert.deepEqual(await findIds(701), ids.slice(0, 9));
    assert.deepEqual(await findIds(2_000), ids);
    assert.deepEqual(await findIds(Number.MAX_SAFE_INTEGER), ids);
  },

  async "find() with maxBytes returns large, small, missing and repeated ids in order"(store) {
    const large = timer("large", { version: "v2", data: new Uint8Array(2 ** 20).fill(0xfe) });
    const [small, unread] = [timer("small"), timer("unread")];
    await store.put([large, small, unread], NEVER_ABORTED);

    const ids = ["small", "large", "gone", "small", "large", "unread"];
    const found = await store.find(ids, NEVER_ABORTED, 2 * large.data.length);

    const normalized = found.map((result) =>
      result && timer(result.id, { version: result.version, data: new Uint8Array(result.data) })
    );
    assert.deepEqual(normalized, [small, large, undefined, small, large]);
  },

  async "a worker stores a retry under its message's id, and parks an unreadable timer"(store) {
    await store.put([timer("junk", { queue: "memory:default", dueAtMs: 0 })], NEVER_ABORTED);
    const companion = defineCompanion(store);
    const bq = new BabelQueue(memory(), {
      companion,
      deadLetter: true,
      retry: { baseMs: 3_600_000 },
      onEvent() {},
    });
    let runs = 0;
    bq.handle("urn:babel:a:b", () => Promise.reject(new Error(`run ${++runs}`)));
    const id = await bq.publish("urn:babel:a:b", {}, { cancelable: true });
    await eventually(() => bq.consume({ waitMs: 0 }).then(() => runs > 0));
    assert.equal(await bq.cancel(id), true);

    // Parking moves "junk" to the latest possible due time, so it is no longer overdue.
    const link = await bq.internals.companion as Link;
    assert.equal(await link.overdueMs("default"), 0);
    assert.equal(await hasParkedTimers(link, "default"), true);
    await bq.close();
  },

  async "exactly one of four concurrent swaps of a timer is applied"(store, newStore) {
    const stores = [store, newStore(), newStore(), newStore()];
    for (const round of ["create", "change"]) {
      const [expected = null] = await store.list("q", { max: 1 }, NEVER_ABORTED);
      const applied = await Promise.all(
        stores.map((rival, n) =>
          rival.swap([{ expected, timers: [timer("a", { version: round + n })] }], NEVER_ABORTED)
        ),
      );
      const [stored] = await store.list("q", { max: 1 }, NEVER_ABORTED);
      const winningVersions = applied.flatMap(([won], n) => won ? [round + n] : []);
      assert.deepEqual(winningVersions, [stored!.version]);
    }
  },

  async "a schedule that three clients declare concurrently has one timer for its next run"(
    store,
    newStore,
  ) {
    const clients = [store, newStore(), newStore()]
      .map((ownStore) => new BabelQueue(memory(), { companion: defineCompanion(ownStore) }));
    const rule = { nextRun: () => new Date("2300-01-01") };
    for (const name of ["Zoë 2", "Zoë"]) {
      await Promise.all(clients.map((bq) => bq.schedule(name, rule, "urn:babel:a:b", {})));
    }
    assert.equal((await clients[0]!.size()).timers, 2);

    // Removing "Zoë" leaves "Zoë 2", although one name is a prefix of the other.
    assert.equal(await clients[1]!.unschedule("Zoë"), true);
    assert.equal((await clients[0]!.size()).timers, 1);
    await Promise.all(clients.map((bq) => bq.close()));
  },

  async "count() stops at `max` and sets `isLowerBound` on SQL, and is exact on other stores"(
    store,
  ) {
    await store.put(
      [3, 1, 2].map((n) => timer(`t${n}`, { queue: "q", dueAtMs: NOW + n })),
      NEVER_ABORTED,
    );
    const exact = { count: 3, nextDueAtMs: NOW + 1 };
    assert.deepEqual(await store.count("q", NEVER_ABORTED, 4), exact);
    assert.deepEqual(
      await store.count("q", NEVER_ABORTED, 2),
      /SQL/.test(store.name) ? { ...exact, count: 2, isLowerBound: true } : exact,
    );
  },

  async "countEach() counts each of 75 queues, and claim() finds the only due timer among them"(
    store,
  ) {
    const queues = Array.from({ length: 75 }, (_, index) => `q${index}`);
    const sizeOf = (index: number): number => index % 3;
    // Later queues are due earlier, and only the first timer of the last queue is due at `NOW`.
    await store.put(
      queues.flatMap((queue, index) =>
        Array.from(
          { length: sizeOf(index) },
          (_, n) => timer(`${queue} ${n}`, { queue, dueAtMs: NOW + 74 - index + n }),
        )
      ),
      NEVER_ABORTED,
    );
    for (const max of store.countEach ? [undefined, 3, 10_000] : []) {
      const counts = await store.countEach!(queues, NEVER_ABORTED, max);
      const expected = queues.map((_, index) => ({
        count: sizeOf(index),
        ...(sizeOf(index) > 0 && { nextDueAtMs: NOW + 74 - index }),
      }));
      assert.deepEqual({ max, counts }, { max, counts: expected });
    }

    const { timers, nextDueAtMs } = await store.claim(claimOf({ queues }), NEVER_ABORTED);
    assert.deepEqual({ ids: idsOf(timers), nextDueAtMs }, { ids: ["q74 0"], nextDueAtMs: NOW + 1 });
  },

  async "now() returns the server's time, or undefined if the store has no server"(store) {
    for (const id of ["before a report", "after one"]) {
      const fromMs = Date.now();
      const nowMs = await store.now?.(NEVER_ABORTED);
      const toMs = Date.now();
      if (/memory|SQLite/.test(store.name)) {
        assert.equal(nowMs, undefined);
      } else {
        const marginMs = 1_000;
        assert.ok(
          nowMs! >= fromMs - marginMs && nowMs! <= toMs + marginMs,
          `${id}: now() returned ${nowMs} during a call from ${fromMs} to ${toMs}`,
        );
      }
      await store.report(
        { id, row: "{}", nowMs: NOW, untilMs: NOW + 1, counts: [] },
        NEVER_ABORTED,
      );
    }
  },

  async "a counter can hold a value as large as a Unix time in milliseconds"(store) {
    await store.change([{ key: "t", by: null }, { key: "t", by: NOW + 1 }], NOW, NEVER_ABORTED);
    assert.deepEqual(await store.change([{ key: "t", by: 0 }], NOW, NEVER_ABORTED), [NOW + 1]);
  },

  async "claim() returns the due timers in order, and hides them until the lease expires"(store) {
    const early = timer("z", { dueAtMs: NOW - 1 });
    await store.put(
      [timer("a"), timer("B"), early, timer("l", { dueAtMs: NOW + 1 })],
      NEVER_ABORTED,
    );
    assert.deepEqual(await store.claim(claimOf(), NEVER_ABORTED), {
      timers: ["z", "B", "a"].map((id) => timer(id, { dueAtMs: NOW + 1_000 })),
      nextDueAtMs: NOW + 1,
    });

    // The lease expires after 1,000 ms. The three timers are then due together, so they sort by id.
    assert.deepEqual(await claimIds(store, { nowMs: NOW + 999, untilMs: NOW + 5_000 }), ["l"]);
    const reclaimed = await claimIds(store, { nowMs: NOW + 1_000, untilMs: NOW + 2_000 });
    assert.deepEqual(reclaimed, ["B", "a", "z"]);
    assert.deepEqual(await store.count("q", NEVER_ABORTED), { count: 4, nextDueAtMs: NOW + 2_000 });
  },

  async "claim() applies `max` and `maxBytes` to all its queues together"(store) {
    const queues = ["q", "r"];
    const data = new Uint8Array(100);
    const all = [..."abcdefgh"].map((id, index) => timer(id, { queue: queues[index % 2]!, data }));
    await store.put([...all, timer("other", { queue: "s", dueAtMs: 1 })], NEVER_ABORTED);
    const claimWith = async (limit: Partial<TimerClaim>) => {
      const claim = claimOf({ queues, ...limit });
      const { timers, nextDueAtMs } = await store.claim(claim, NEVER_ABORTED);
      return { count: timers.length, nextDueAtMs };
    };

    assert.deepEqual(await claimWith({ maxBytes: 1 }), { count: 1, nextDueAtMs: NOW });
    assert.deepEqual(await claimWith({ maxBytes: 200 }), { count: 2, nextDueAtMs: NOW });
    assert.deepEqual(await claimWith({ max: 3 }), { count: 3, nextDueAtMs: NOW });
    // Two of the eight timers remain. After that, nothing is due until the leases expire.
    assert.deepEqual(await claimWith({}), { count: 2, nextDueAtMs: NOW + 1_000 });
  },

  async "arbitrary bytes, unusual names and the latest due time are returned unchanged"(store) {
    const large = Uint8Array.from({ length: 2 ** 20 }, (_, index) => index * 7);
    // A store must accept 700 characters in a queue name, 400 in an id, and 40 in a version.
    // 8.64e15 is the latest time that a `Date` allows.
    const names = ["q", "Q", "q ", "é", "e", 'a\n"b\\{c}?', "a\0b", "a\\0b", "語".repeat(700)];
    // The first value of a CSV file often starts with a byte order mark.
    names.push("\ufeffq");
    const timers = names.map((queue, index) =>
      timer(queue.slice(0, 400), {
        queue,
        version: index === 0 ? queue : `${index}`.repeat(40),
        dueAtMs: 8.64e15 - index,
        data: index === 0 ? large : large.slice(0, (index - 1) * 256),
      })
    );
    await store.put(timers, NEVER_ABORTED);
    assert.deepEqual([...await store.queues(NEVER_ABORTED)].sort(), names.toSorted());
    for (const stored of timers) {
      const { queue, dueAtMs } = stored;
      assert.deepEqual(await store.list(queue, { max: 9 }, NEVER_ABORTED), [stored]);
      const claim = claimOf({ queues: [queue], nowMs: dueAtMs, untilMs: dueAtMs });
      assert.deepEqual(await store.claim(claim, NEVER_ABORTED), {
        timers: [stored],
        nextDueAtMs: dueAtMs,
      });
    }
    await store.remove(timers, NEVER_ABORTED);
    assert.deepEqual(await store.queues(NEVER_ABORTED), []);
  },

  async "put() replaces the timer with the same id, even if it is claimed or in another queue"(
    store,
  ) {
    await store.put([timer("a"), timer("b")], NEVER_ABORTED);
    await claimIds(store);
    const moved = timer("a", { version: "v2", queue: "r", data: Uint8Array.of(9) });
    const later = timer("b", { version: "v2", dueAtMs: NOW + 7 });
    await store.put([moved, later], NEVER_ABORTED);

    // `remove()` and `postpone()` name the old version, so they have no effect.
    await store.remove([timer("a"), timer("b")], NEVER_ABORTED);
    await store.postpone([timer("a"), timer("b")], NOW + 99, NEVER_ABORTED);
    assert.deepEqual(await store.list("q", { max: 9 }, NEVER_ABORTED), [later]);
    assert.deepEqual(await store.list("r", { max: 9 }, NEVER_ABORTED), [moved]);

    // The replacement is not marked as claimed, so it can be cancelled.
    assert.equal(await store.cancel("b", NEVER_ABORTED), true);
    assert.deepEqual(await store.queues(NEVER_ABORTED), ["r"]);

    // Moving a queue's last timer removes that queue from the list.
    await store.put([timer("a", { version: "v3" })], NEVER_ABORTED);
    assert.deepEqual(await store.queues(NEVER_ABORTED), ["q"]);
  },

  async "cancel() succeeds only until the timer's first claim"(
    store,
  ) {
    await store.put([timer("a"), timer("b")], NEVER_ABORTED);
    assert.equal(await store.cancel("A", NEVER_ABORTED), false);
    assert.equal(await store.cancel("a", NEVER_ABORTED), true);
    assert.equal(await store.cancel("a", NEVER_ABORTED), false);

    // After a claim, the message may have reached the broker, even if the timer is then postponed.
    assert.deepEqual(await claimIds(store), ["b"]);
    assert.equal(await store.cancel("b", NEVER_ABORTED), false);
    await store.postpone([timer("b")], NOW + 5, NEVER_ABORTED);
    assert.deepEqual(await store.count("q", NEVER_ABORTED), { count: 1, nextDueAtMs: NOW + 5 });
    assert.equal(await store.cancel("b", NEVER_ABORTED), false);
  },

  async "list() continues after a position, even if the timer at that position is gone"(store) {
    const ids = ["B", "Z", "_", "a", "a-b", "ab", "b", "é"];
    // The earlier timers get the higher id prefix, to show that the due time is compared first.
    const timers = [NOW, NOW + 1].flatMap((dueAtMs, index) =>
      ids.map((id) => timer(`${1 - index}${id}`, { dueAtMs }))
    );
    await store.put(timers.toReversed(), NEVER_ABORTED);
    for (const [index, after] of timers.entries()) {
      if (index % 2 === 0) await store.cancel(after.id, NEVER_ABORTED);
      const page = await store.list("q", { max: 3, after }, NEVER_ABORTED);
      assert.deepEqual(page, timers.slice(index + 1, index + 4));
    }
    assert.deepEqual(await store.list("q", { max: 0 }, NEVER_ABORTED), []);
  },

  async "concurrent claims never return the same timer"(store, newStore) {
    const queues = ["q", "r"];
    const all = Array.from(
      { length: 1_200 },
      (_, index) => timer(`${index}`, { queue: queues[index % 2]! }),
    );
    await store.put(all, NEVER_ABORTED);
    const taken = await Promise.all(
      [store, newStore(), newStore(), newStore()].map(async (ownStore) => {
        const ids: string[] = [];
        for (;;) {
          const { timers, nextDueAtMs = Infinity } = await ownStore.claim(
            claimOf({ queues, max: 70 }),
            NEVER_ABORTED,
          );
          ids.push(...idsOf(timers));
          await ownStore.remove(timers, NEVER_ABORTED);
          if (nextDueAtMs > NOW) return ids;
        }
      }),
    );
    assert.deepEqual(taken.flat().sort(), idsOf(all).sort());
    assert.deepEqual(await store.queues(NEVER_ABORTED), []);
  },

  async "concurrent puts, claims and cancels of the same ids all succeed, and the last put wins"(
    store,
    newStore,
  ) {
    const ids = Array.from({ length: 40 }, (_, index) => `id${index}`);
    const repeatOnNewStore = async (
      work: (ownStore: CompanionStore, round: number) => Promise<unknown>,
    ) => {
      const ownStore = newStore();
      for (let round = 0; round < 15; round++) await work(ownStore, round);
    };
    const write = (order: readonly string[], name: string): Promise<void> =>
      repeatOnNewStore((ownStore, round) => {
        const overrides = { version: `${name}${round}`, queue: round % 2 === 0 ? "q" : "r" };
        return ownStore.put(order.map((id) => timer(id, overrides)), NEVER_ABORTED);
      });
    const release = (queues: readonly string[]): Promise<void> =>
      repeatOnNewStore(async (ownStore, round) => {
        const { timers } = await ownStore.claim(claimOf({ queues, max: 25 }), NEVER_ABORTED);
        await (round % 2 === 0
          ? ownStore.remove(timers, NEVER_ABORTED)
          : ownStore.postpone(timers, NOW, NEVER_ABORTED));
      });
    await Promise.all([
      write(ids, "up"),
      write(ids.toReversed(), "down"),
      release(["q", "r"]),
      release(["r", "q"]),
      repeatOnNewStore((ownStore, round) => ownStore.cancel(ids[round]!, NEVER_ABORTED)),
    ]);

    await store.put(ids.map((id) => timer(id, { version: "last" })), NEVER_ABORTED);
    const { timers } = await store.claim(claimOf({ queues: ["r", "q"] }), NEVER_ABORTED);
    assert.deepEqual(idsOf(timers), ids.toSorted());
    assert.deepEqual(timers.map(({ version }) => version), ids.map(() => "last"));
    assert.deepEqual(await store.queues(NEVER_ABORTED), ["q"]);
  },

  async "workers() returns a worker's latest row until it expires or is removed"(store) {
    const report = (id: string, row: string | null, untilMs: number): Promise<unknown> =>
      store.report({ id, row, nowMs: NOW, untilMs, counts: [] }, NEVER_ABORTED);
    const long = "語😀".repeat(30_000);
    await report("a", "old", NOW + 10);
    await report("a", long, NOW + 20);
    await report("A", "other", NOW + 10);
    assert.deepEqual([...await store.workers(NOW + 9, NEVER_ABORTED)].sort(), ["other", long]);
    assert.deepEqual(await store.workers(NOW + 10, NEVER_ABORTED), [long]);

    await report("a", null, NOW + 20);
    assert.deepEqual(await store.workers(NOW, NEVER_ABORTED), ["other"]);
  },

  async "report() adds up the workers' minute counts, and deletes those older than a day"(
    store,
    newStore,
  ) {
    const counts = [
      { queue: "q", minuteMs: NOW, handled: 3, failed: 1 },
      { queue: "Q", minuteMs: NOW, handled: 5, failed: 0 },
      { queue: "q", minuteMs: NOW - 60_000, handled: 0, failed: 2 },
    ];
    await Promise.all([store, newStore(), newStore(), newStore()].map((ownStore, index) => {
      const orderedCounts = index % 2 === 0 ? counts : counts.toReversed();
      return ownStore.report(
        { id: `${index}`, row: "", nowMs: NOW, untilMs: NOW + 1, counts: orderedCounts },
        NEVER_ABORTED,
      );
    }));
    // Each of the four workers has reported the same counts.
    const last = { minuteMs: NOW, handled: 12, failed: 4 };
    const first = { minuteMs: NOW - 60_000, handled: 0, failed: 8 };
    assert.deepEqual(await store.minutes("q", 0, NEVER_ABORTED), [first, last]);
    assert.deepEqual(await store.minutes("q", NOW, NEVER_ABORTED), [last]);

    // `KEPT_MS` is one day, so `last` is now exactly a day old, and `first` is older.
    const nowMs = NOW + KEPT_MS;
    const next = { minuteMs: nowMs, handled: 1, failed: 0 };
    const report = { id: "0", row: "", nowMs, untilMs: nowMs, counts: [{ ...next, queue: "q" }] };
    await store.report(report, NEVER_ABORTED);
    assert.deepEqual(await store.minutes("q", 0, NEVER_ABORTED), [last, next]);
  },

  async "report() returns a paused queue until the queue is resumed"(store, newStore) {
    const report = { id: "a", row: "", nowMs: NOW, untilMs: NOW + 1, counts: [] };
    // `setPause()` returns whether the queue was already paused. A null note resumes the queue.
    assert.equal(await store.setPause("q", "", NEVER_ABORTED), false);
    assert.equal(await store.setPause("q", "für 😀", NEVER_ABORTED), true);
    assert.equal(await store.setPause("q", "für 😀", NEVER_ABORTED), true);
    assert.equal(await store.setPause("Q", null, NEVER_ABORTED), false);
    assert.deepEqual(await store.pauses(NEVER_ABORTED), [{ queue: "q", note: "für 😀" }]);
    assert.deepEqual(await newStore().report(report, NEVER_ABORTED), ["q"]);

    assert.equal(await store.setPause("q", null, NEVER_ABORTED), true);
    assert.deepEqual(await store.report(report, NEVER_ABORTED), []);
  },

  async "change() applies changes in order, stops at 0, and loses no concurrent change"(
    store,
    newStore,
  ) {
    const steps = [
      { key: "a", by: 2, result: 2 },
      { key: "a", by: 0, result: 2 },
      { key: "a", by: -5, result: 0 },
      { key: "a", by: 1, result: 1 },
      { key: "a", by: null, result: 0 }, // Null removes the counter.
      { key: "a", by: 0, result: 0 },
      { key: "a", by: 4, result: 4 },
      { key: "A", by: 1, result: 1 },
    ];
    const changes = steps.map(({ key, by }) => ({ key, by }));
    assert.deepEqual(
      await store.change(changes, NOW, NEVER_ABORTED),
      steps.map(({ result }) => result),
    );

    // Four stores increment two counters concurrently, so each counter goes from 1 to 4.
    const both = [{ key: "b", by: 1 }, { key: "c", by: 1 }];
    const values = await Promise.all(
      [0, 1, 2, 3].map((index) =>
        newStore().change(index % 2 ? both : both.toReversed(), NOW, NEVER_ABORTED)
      ),
    );
    assert.deepEqual(values.flat().sort(), [1, 1, 2, 2, 3, 3, 4, 4]);
  },

  async "a store can be closed twice, and then used again"(store) {
    await store.put([timer("a")], NEVER_ABORTED);
    await store.close?.();
    await store.close?.();
    assert.deepEqual(await claimIds(store), ["a"]);
  },

  async "replace() stores a timer only if both ids are free or hold its kind of body"(store) {
    const held = {
      alike: "head\nü1 and more",
      unlike: "ü1\nü2\nü1",
      short: "head\nü",
      otherCase: "head\nÜ1",
      noBody: "ü1",
    };
    await store.put([
      ...Object.entries(held).map(([id, text]) => withText(id, text, { queue: "old" })),
      withText("spare", held.alike),
      withText("blocked", held.alike),
    ], NEVER_ABORTED);
    const replacement = (id: string, otherId = "unused"): TimerReplacement => ({
      timer: withText(id, "new\nü1", { version: "new" }),
      otherId,
      bodyStart: "ü1",
    });
    const entries = [
      ...Object.keys(held).map((id) => replacement(id)),
      replacement("free", "spare"),
      replacement("blocked", "unlike"),
    ];

    const results = await store.replace(entries, NEVER_ABORTED);

    const describe = (holder: ReplacementResult["holders"][0]) =>
      holder && [holder.id, holder.version, holder.queue, new TextDecoder().decode(holder.data)];
    assert.deepEqual(results.map(({ isStored, holders }) => [isStored, ...holders.map(describe)]), [
      ...Object.entries(held).map((
        [id, text],
      ) => [id === "alike", [id, "v1", "old", text], undefined]),
      [true, undefined, ["spare", "v1", "q", held.alike]],
      [false, ["blocked", "v1", "q", held.alike], ["unlike", "v1", "old", held.unlike]],
    ]);
    const listed = await store.list("q", { max: 9 }, NEVER_ABORTED);
    assert.deepEqual(listed.map(({ id, version }) => `${id} ${version}`), [
      "alike new",
      "blocked v1",
      "free new",
      "spare v1",
    ]);
    assert.equal((await store.count("old", NEVER_ABORTED)).count, 4);
    assert.deepEqual(await store.replace([], NEVER_ABORTED), []);
  },

  async "replace() writes every field of a timer, and clears its claim"(store) {
    await store.put([withText("a", "1\nkind", { queue: "old" })], NEVER_ABORTED);
    assert.deepEqual(await claimIds(store, { queues: ["old"] }), ["a"]);
    // The new body lacks the start, which must not affect the check of the old one.
    const next = withText("a", "2\nother", { version: "v2", dueAtMs: NOW + 5 });

    await store.replace([{ timer: next, otherId: "b", bodyStart: "kind" }], NEVER_ABORTED);

    assert.deepEqual(await store.list("q", { max: 9 }, NEVER_ABORTED), [next]);
    assert.deepEqual(await store.queues(NEVER_ABORTED), ["q"]);
    assert.equal(await store.cancel("a", NEVER_ABORTED), true);
  },

  async "replace() judges each entry of a large call by its own body start"(store) {
    const ids = Array.from({ length: 700 }, (_, index) => `${index}`);
    const replaceAll = (version: string, kindOf: (id: string) => string) =>
      store.replace(
        ids.map((id) => ({
          timer: withText(id, `\n${kindOf(id)},`, { version }),
          otherId: `${id}+`,
          bodyStart: `${kindOf(id)},`,
        })),
        NEVER_ABORTED,
      );
    await replaceAll("v1", (id) => id);
    const keepsKind = (id: string): boolean => Number(id) % 7 > 0;

    const results = await replaceAll("v2", (id) => keepsKind(id) ? id : "1");

    assert.deepEqual(
      results.map(({ isStored, holders: [main] }) => [main?.id, main?.version, isStored]),
      ids.map((id) => [id, "v1", keepsKind(id)]),
    );
    assert.deepEqual(
      (await store.find(ids.slice(-500), NEVER_ABORTED)).map((found) => found?.version),
      ids.slice(-500).map((id) => keepsKind(id) ? "v2" : "v1"),
    );
  },

  async "concurrent cancelable publishes under one id succeed for only one URN, which then waits"(
    _,
    newStore,
  ) {
    const urns = ["urn:babel:test:a", "urn:babel:test:ab", "urn:babel:test:ab"];
    const clients = urns.map(() =>
      new BabelQueue(memory(), { companion: defineCompanion(newStore()), onEvent() {} })
    );
    const publish = (index: number, messageId: string, urn = urns[index]!): Promise<string[]> =>
      clients[index]!.publish(urn, {}, { messageId, delayMs: 3_600_000, cancelable: true }).then(
        () => [urn],
        (error) => (assert.match(error.message, /is waiting under its id/), []),
      );
    try {
      for (let round = 0; round < 10; round++) {
        const id = `id${round}`;
        // In every other round, a third URN is already waiting.
        const earlier = round % 2 === 0 ? [] : await publish(0, id, "urn:babel:test:earlier");
        const concurrent = await Promise.all(urns.map((_, index) => publish(index, id)));

        const waitingUrns = (await Array.fromAsync(clients[0]!.peek()))
          .map(({ body }) => JSON.parse(new TextDecoder().decode(body)).job);
        assert.deepEqual(waitingUrns, [...new Set([...earlier, ...concurrent.flat()])]);
        assert.equal(await clients[0]!.cancel(id), true);
      }
    } finally {
      for (const bq of clients) await bq.close();
    }
  },

  async "rateLimits() of two stores grant `max` starts in total, and leave no timer"(
    store,
    newStore,
  ) {
    const limits = [store, newStore()].map((each) => each.rateLimits!());
    const request = { count: 3, max: 20, perMs: 3_600_000 };
    assert.deepEqual(await limits[0]!.take("a", { ...request, count: 0 }), {
      taken: 0,
      left: 20,
      waitMs: 0,
    });

    const grants = await Promise.all(
      Array.from({ length: 10 }, (_, index) => limits[index % 2]!.take("a", request)),
    );

    assert.equal(grants.reduce((sum, { taken }) => sum + taken, 0), 20);
    const { taken, waitMs } = await limits[1]!.take("a", request);
    assert.equal(taken, 0);
    assert.ok(waitMs > 3_000_000 && waitMs <= 3_600_001, `the wait is ${waitMs} ms`);
    assert.deepEqual(await store.queues(NEVER_ABORTED), []);
  },

  async "rateLimits() of two stores grant a `whole` count entirely or not at all"(store, newStore) {
    const limits = [store, newStore()].map((each) => each.rateLimits!());
    const request = { count: 3_000, max: 10_000, perMs: 3_600_000, whole: true };

    const grants = await Promise.all(
      Array.from({ length: 6 }, (_, index) => limits[index % 2]!.take("a", request)),
    );

    assert.deepEqual(grants.map(({ taken }) => taken).filter(Boolean), [3_000, 3_000, 3_000]);
    assert.equal((await limits[0]!.take("a", { ...request, count: 0 })).left, 1_000);
  },

  async "rateLimits() keeps similar and unusual names apart"(store) {
    const limits = store.rateLimits!();
    const names = ["a", "A", "a ", "{a}", "é😀", "\ud83d", "a\0", "x".repeat(300)];
    for (const expected of [1, 0]) {
      for (const name of names) {
        const { taken } = await limits.take(name, { count: 1, max: 1, perMs: 3_600_000 });
        assert.equal(taken, expected, JSON.stringify(name));
      }
    }
  },

  async "rateLimits() grants again after the period, but not during another store's pause"(
    store,
    newStore,
  ) {
    const limits = store.rateLimits!();
    const take = () => limits.take("a", { count: 1, max: 1, perMs: 20 });
    assert.equal((await take()).taken, 1);
    await eventually(async () => (await take()).taken === 1);

    await newStore().rateLimits!().pause!("a", 3_600_000);

    const { taken, waitMs } = await take();
    assert.equal(taken, 0);
    assert.ok(waitMs > 3_000_000 && waitMs <= 3_600_001, `the wait is ${waitMs} ms`);
  },

  ...Object.fromEntries(
    Object.entries(BOOKING_CASES).map((
      [behaviour, run],
    ): [string, Case] => [behaviour, (store) => run(store.rateLimits!())]),
  ),

  async "a delayed message reaches a worker, and a cancelled one does not"(store) {
    const bq = new BabelQueue(memory(), { companion: defineCompanion(store), deadLetter: true });
    const handled: unknown[] = [];
    bq.handle("urn:babel:test:remind", (data) => void handled.push(data));
    try {
      const remind = (n: number, delayMs: number): Promise<string> =>
        bq.publish("urn:babel:test:remind", { n }, { delayMs, cancelable: true });
      assert.equal(await bq.cancel(await remind(1, 3_600_000)), true);
      await remind(2, 20);
      await eventually(async () => {
        await bq.consume({ waitMs: 0 });
        return handled.length > 0 && (await store.queues(NEVER_ABORTED)).length === 0;
      });
      assert.deepEqual(handled, [{ n: 2 }]);
    } finally {
      await bq.close();
    }
  },
};
