/**
 * What every store of a companion does.
 *
 * @module
 */

import { BabelQueue, memory } from "@bq/core";
import {
  type CompanionStore,
  defineCompanion,
  KEPT_MS,
  type StoredTimer,
  type TimerClaim,
} from "@bq/core/companion";
import assert from "node:assert/strict";
import type { Link } from "../../../features/companion/link.ts";
import { hasParkedTimers } from "../../../features/companion/timers/waiting_timers.ts";
import { eventually, test, type TestOptions } from "../../fixtures/harness.ts";

/** An empty place for a companion. */
export interface StorePlace {
  /** Makes a further store on the same data. */
  make(): CompanionStore;
  /** Ends what the test has opened beside the stores. */
  close?(): unknown;
}

/** A signal that never aborts. */
export const NEVER_ABORTED: AbortSignal = new AbortController().signal;
/** The start of a minute. */
export const NOW = 1_800_000_000_000;

/** Returns a timer of the queue `q` that is due at {@linkcode NOW}. */
export function timer(id: string, more: Partial<StoredTimer> = {}): StoredTimer {
  return { id, version: "v1", queue: "q", dueAtMs: NOW, data: Uint8Array.of(1, 2), ...more };
}

/** Returns a claim of the queue `q` at {@linkcode NOW}, with a lease of a second. */
export function claimOf(more: Partial<TimerClaim> = {}): TimerClaim {
  return { queues: ["q"], nowMs: NOW, untilMs: NOW + 1_000, max: 500, maxBytes: 2 ** 30, ...more };
}

function idsOf(timers: readonly StoredTimer[]): string[] {
  return timers.map(({ id }) => id);
}

async function claimed(store: CompanionStore, more: Partial<TimerClaim> = {}): Promise<string[]> {
  return idsOf((await store.claim(claimOf(more), NEVER_ABORTED)).timers);
}

/** Registers the tests for one kind of store. */
export function testStore(
  title: string,
  open: () => StorePlace | Promise<StorePlace>,
  options: TestOptions = {},
): void {
  for (const [name, run] of Object.entries(CASES)) {
    test(`companion store, ${title}: ${name}`, async () => {
      const place = await open();
      const stores: CompanionStore[] = [];
      const make = (): CompanionStore => stores[stores.push(place.make()) - 1]!;
      try {
        await run(make(), make);
      } finally {
        for (const store of stores) await store.close?.();
        await place.close?.();
      }
    }, options);
  }
}

type Case = (store: CompanionStore, another: () => CompanionStore) => Promise<void>;

const CASES: Readonly<Record<string, Case>> = {
  async "an empty store has nothing"(store) {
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

  async "a list ends with the timer that reaches its bytes, and always has one"(store) {
    const data = new Uint8Array(10_000);
    await store.put(["a", "b", "c", "d"].map((id) => timer(id, { data })), NEVER_ABORTED);
    const idsOf = async (maxBytes: number, after?: StoredTimer) =>
      (await store.list("q", { max: 3, maxBytes, after }, NEVER_ABORTED)).map(({ id }) => id).join(
        "",
      );
    assert.deepEqual(
      [await idsOf(1), await idsOf(10_001), await idsOf(1e6), await idsOf(20_000, timer("a"))],
      ["a", "ab", "abc", "bc"],
    );
  },

  async "a list backwards starts before its position, and keeps to its queue and limits"(store) {
    const data = new Uint8Array(10_000);
    const late = timer("0", { data, dueAtMs: timer("a").dueAtMs + 1 });
    await store.put([
      late,
      timer("x", { queue: "r" }),
      ...["a", "b", "c"].map((id) => timer(id, { data })),
    ], NEVER_ABORTED);
    const idsOf = async (after?: StoredTimer, maxBytes?: number) =>
      (await store.listBack!("q", { max: 3, maxBytes, after }, NEVER_ABORTED)).map(({ id }) => id)
        .join("");
    assert.deepEqual({
      fromEnd: await idsOf(),
      fitting: await idsOf(late, 10_001),
      sameTime: await idsOf(timer("c")),
      removed: await idsOf(timer("bb")),
      atStart: await idsOf(timer("a")),
    }, { fromEnd: "0cb", fitting: "cb", sameTime: "ba", removed: "ba", atStart: "" });
  },

  async "a swap writes all its timers or none, by the version of one"(store) {
    await store.put([timer("a"), timer("b"), timer("c"), timer("d")], NEVER_ABORTED);
    const moved = (id: string) => timer(id, { version: "v2", queue: "moved" });
    const made = await store.swap!([
      { expected: timer("a"), timers: [moved("a"), moved("with a")] },
      { expected: timer("b", { version: "v0" }), timers: [moved("b"), timer("x", { queue: "x" })] },
      { expected: null, timers: [moved("c")] },
      { expected: timer("d"), timers: [] },
      { expected: timer("gone"), timers: [moved("gone")] },
      { expected: null, timers: [moved("new"), moved("with new")] },
    ], NEVER_ABORTED);
    assert.deepEqual(made, [true, false, false, true, false, true]);
    assert.deepEqual((await store.queues(NEVER_ABORTED)).toSorted(), ["moved", "q"]);
    assert.deepEqual(await claimed(store), ["b", "c", "d"]);
    assert.deepEqual(await claimed(store, { queues: ["moved"] }), [
      "a",
      "new",
      "with a",
      "with new",
    ]);
  },

  async "find reads timers by their ids, also claimed ones"(store) {
    const stored = [timer("Zoë", { version: "v2" }), timer("b", { queue: "other" })];
    await store.put(stored, NEVER_ABORTED);
    await claimed(store);
    const found = await store.find!(["b", "gone", "Zoë"], NEVER_ABORTED);
    assert.deepEqual(
      found.map((one) =>
        one &&
        timer(one.id, { version: one.version, queue: one.queue, data: new Uint8Array(one.data) })
      ),
      [stored[1], undefined, stored[0]],
    );
  },

  async "a retry waits under the id of its message, and an unreadable timer is parked"(store) {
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
    const link = await bq.internals.companion as Link;
    assert.equal(await link.overdueMs("default"), 0);
    assert.equal(await hasParkedTimers(link, "default"), true);
    await bq.close();
  },

  async "one of several swaps at the same time wins"(store, another) {
    const stores = [store, another(), another(), another()];
    for (const round of ["create", "change"]) {
      const [expected = null] = await store.list("q", { max: 1 }, NEVER_ABORTED);
      const made = await Promise.all(
        stores.map((one, n) =>
          one.swap!([{ expected, timers: [timer("a", { version: round + n })] }], NEVER_ABORTED)
        ),
      );
      const [stored] = await store.list("q", { max: 1 }, NEVER_ABORTED);
      assert.deepEqual(made.flatMap(([won], n) => won ? [round + n] : []), [stored!.version]);
    }
  },

  async "a schedule that three clients declare has one tick in the store"(store, another) {
    const clients = [store, another(), another()]
      .map((one) => new BabelQueue(memory(), { companion: defineCompanion(one) }));
    const rule = { nextRun: () => new Date("2300-01-01") };
    for (const name of ["Zoë 2", "Zoë"]) {
      await Promise.all(clients.map((bq) => bq.schedule(name, rule, "urn:babel:a:b", {})));
    }
    assert.equal((await clients[0]!.size()).timers, 2);
    assert.equal(await clients[1]!.unschedule("Zoë"), true);
    assert.equal((await clients[0]!.size()).timers, 1);
    await Promise.all(clients.map((bq) => bq.close()));
  },

  async "a SQL store stops a count at its maximum, and says so"(store) {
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

  async "many queues are counted and claimed together, each with its own answer"(store) {
    const queues = Array.from({ length: 75 }, (_, at) => `q${at}`);
    const sizeOf = (at: number): number => at % 3;
    await store.put(
      queues.flatMap((queue, at) =>
        Array.from(
          { length: sizeOf(at) },
          (_, n) => timer(`${queue} ${n}`, { queue, dueAtMs: NOW + 74 - at + n }),
        )
      ),
      NEVER_ABORTED,
    );
    for (const max of store.countEach ? [undefined, 3, 10_000] : []) {
      assert.deepEqual(
        await store.countEach!(queues, NEVER_ABORTED, max),
        queues.map((_, at) => ({
          count: sizeOf(at),
          ...(sizeOf(at) > 0 && { nextDueAtMs: NOW + 74 - at }),
        })),
      );
    }
    const { timers, nextDueAtMs } = await store.claim(claimOf({ queues }), NEVER_ABORTED);
    assert.deepEqual({ ids: idsOf(timers), nextDueAtMs }, { ids: ["q74 0"], nextDueAtMs: NOW + 1 });
  },

  async "a server tells its time"(store) {
    for (const id of ["before a report", "after one"]) {
      const [fromMs, nowMs, toMs] = [Date.now(), await store.now?.(NEVER_ABORTED), Date.now()];
      if (/memory|SQLite/.test(store.name)) assert.equal(nowMs, undefined);
      else assert.ok(nowMs! >= fromMs - 1_000 && nowMs! <= toMs + 1_000, `${id}: ${nowMs}`);
      await store.report(
        { id, row: "{}", nowMs: NOW, untilMs: NOW + 1, counts: [] },
        NEVER_ABORTED,
      );
    }
  },

  async "a counter can hold a time"(store) {
    await store.change([{ key: "t", by: null }, { key: "t", by: NOW + 1 }], NOW, NEVER_ABORTED);
    assert.deepEqual(await store.change([{ key: "t", by: 0 }], NOW, NEVER_ABORTED), [NOW + 1]);
  },

  async "a claim takes the due timers in order, and keeps them for its lease"(store) {
    const early = timer("z", { dueAtMs: NOW - 1 });
    await store.put(
      [timer("a"), timer("B"), early, timer("l", { dueAtMs: NOW + 1 })],
      NEVER_ABORTED,
    );
    assert.deepEqual(await store.claim(claimOf(), NEVER_ABORTED), {
      timers: ["z", "B", "a"].map((id) => timer(id, { dueAtMs: NOW + 1_000 })),
      nextDueAtMs: NOW + 1,
    });
    assert.deepEqual(await claimed(store, { nowMs: NOW + 999, untilMs: NOW + 5_000 }), ["l"]);
    const again = await claimed(store, { nowMs: NOW + 1_000, untilMs: NOW + 2_000 });
    assert.deepEqual(again, ["B", "a", "z"]);
    assert.deepEqual(await store.count("q", NEVER_ABORTED), { count: 4, nextDueAtMs: NOW + 2_000 });
  },

  async "a claim ends at its count and at its bytes, over all its queues"(store) {
    const queues = ["q", "r"];
    const data = new Uint8Array(100);
    const all = [..."abcdefgh"].map((id, at) => timer(id, { queue: queues[at % 2]!, data }));
    await store.put([...all, timer("other", { queue: "s", dueAtMs: 1 })], NEVER_ABORTED);
    const counts = [];
    for (const limit of [{ maxBytes: 1 }, { maxBytes: 200 }, { max: 3 }, {}]) {
      const { timers, nextDueAtMs } = await store.claim(
        claimOf({ queues, ...limit }),
        NEVER_ABORTED,
      );
      counts.push([timers.length, nextDueAtMs]);
    }
    assert.deepEqual(counts, [[1, NOW], [2, NOW], [3, NOW], [2, NOW + 1_000]]);
  },

  async "any bytes, any name and the latest time come back as they were"(store) {
    const large = Uint8Array.from({ length: 2 ** 20 }, (_, at) => at * 7);
    const names = ["q", "Q", "q ", "é", "e", 'a\n"b\\{c}?', "a\0b", "a\\0b", "語".repeat(700)];
    const timers = names.map((queue, at) =>
      timer(queue.slice(0, 400), {
        queue,
        version: at === 0 ? queue : `${at}`.repeat(40),
        dueAtMs: 8.64e15 - at,
        data: at === 0 ? large : large.slice(0, (at - 1) * 256),
      })
    );
    await store.put(timers, NEVER_ABORTED);
    assert.deepEqual([...await store.queues(NEVER_ABORTED)].sort(), names.toSorted());
    for (const one of timers) {
      const { queue, dueAtMs } = one;
      assert.deepEqual(await store.list(queue, { max: 9 }, NEVER_ABORTED), [one]);
      const claim = claimOf({ queues: [queue], nowMs: dueAtMs, untilMs: dueAtMs });
      assert.deepEqual(await store.claim(claim, NEVER_ABORTED), {
        timers: [one],
        nextDueAtMs: dueAtMs,
      });
    }
    await store.remove(timers, NEVER_ABORTED);
    assert.deepEqual(await store.queues(NEVER_ABORTED), []);
  },

  async "a timer takes the place of the one with its id, also in another queue"(store) {
    await store.put([timer("a"), timer("b")], NEVER_ABORTED);
    await claimed(store);
    const moved = timer("a", { version: "v2", queue: "r", data: Uint8Array.of(9) });
    const later = timer("b", { version: "v2", dueAtMs: NOW + 7 });
    await store.put([moved, later], NEVER_ABORTED);
    await store.remove([timer("a"), timer("b")], NEVER_ABORTED);
    await store.postpone([timer("a"), timer("b")], NOW + 99, NEVER_ABORTED);
    assert.deepEqual(await store.list("q", { max: 9 }, NEVER_ABORTED), [later]);
    assert.deepEqual(await store.list("r", { max: 9 }, NEVER_ABORTED), [moved]);
    assert.equal(await store.cancel("b", NEVER_ABORTED), true);
    assert.deepEqual(await store.queues(NEVER_ABORTED), ["r"]);
    await store.put([timer("a", { version: "v3" })], NEVER_ABORTED);
    assert.deepEqual(await store.queues(NEVER_ABORTED), ["q"]);
  },

  async "a cancel comes in time until the first claim, after which the message may have arrived"(
    store,
  ) {
    await store.put([timer("a"), timer("b")], NEVER_ABORTED);
    assert.equal(await store.cancel("A", NEVER_ABORTED), false);
    assert.equal(await store.cancel("a", NEVER_ABORTED), true);
    assert.equal(await store.cancel("a", NEVER_ABORTED), false);
    assert.deepEqual(await claimed(store), ["b"]);
    assert.equal(await store.cancel("b", NEVER_ABORTED), false);
    await store.postpone([timer("b")], NOW + 5, NEVER_ABORTED);
    assert.deepEqual(await store.count("q", NEVER_ABORTED), { count: 1, nextDueAtMs: NOW + 5 });
    assert.equal(await store.cancel("b", NEVER_ABORTED), false);
  },

  async "a list goes on behind its position, also when that timer is gone"(store) {
    const ids = ["B", "Z", "_", "a", "a-b", "ab", "b", "é"];
    const timers = [NOW, NOW + 1].flatMap((dueAtMs, at) =>
      ids.map((id) => timer(`${1 - at}${id}`, { dueAtMs }))
    );
    await store.put(timers.toReversed(), NEVER_ABORTED);
    for (const [at, after] of timers.entries()) {
      if (at % 2 === 0) await store.cancel(after.id, NEVER_ABORTED);
      const page = await store.list("q", { max: 3, after }, NEVER_ABORTED);
      assert.deepEqual(page, timers.slice(at + 1, at + 4));
    }
    assert.deepEqual(await store.list("q", { max: 0 }, NEVER_ABORTED), []);
  },

  async "claims at the same time never share a timer"(store, another) {
    const queues = ["q", "r"];
    const all = Array.from(
      { length: 1_200 },
      (_, at) => timer(`${at}`, { queue: queues[at % 2]! }),
    );
    await store.put(all, NEVER_ABORTED);
    const taken = await Promise.all([store, another(), another(), another()].map(async (one) => {
      const ids: string[] = [];
      for (;;) {
        const { timers, nextDueAtMs = Infinity } = await one.claim(
          claimOf({ queues, max: 70 }),
          NEVER_ABORTED,
        );
        ids.push(...idsOf(timers));
        await one.remove(timers, NEVER_ABORTED);
        if (nextDueAtMs > NOW) return ids;
      }
    }));
    assert.deepEqual(taken.flat().sort(), idsOf(all).sort());
    assert.deepEqual(await store.queues(NEVER_ABORTED), []);
  },

  async "writes, claims and cancels of the same ids at once all succeed, and the last write stays"(
    store,
    another,
  ) {
    const ids = Array.from({ length: 40 }, (_, at) => `id${at}`);
    const rounds = async (work: (one: CompanionStore, round: number) => Promise<unknown>) => {
      const one = another();
      for (let round = 0; round < 15; round++) await work(one, round);
    };
    const write = (order: readonly string[], name: string): Promise<void> =>
      rounds((one, round) => {
        const more = { version: `${name}${round}`, queue: round % 2 === 0 ? "q" : "r" };
        return one.put(order.map((id) => timer(id, more)), NEVER_ABORTED);
      });
    const release = (queues: readonly string[]): Promise<void> =>
      rounds(async (one, round) => {
        const { timers } = await one.claim(claimOf({ queues, max: 25 }), NEVER_ABORTED);
        await (round % 2 === 0
          ? one.remove(timers, NEVER_ABORTED)
          : one.postpone(timers, NOW, NEVER_ABORTED));
      });
    await Promise.all([
      write(ids, "up"),
      write(ids.toReversed(), "down"),
      release(["q", "r"]),
      release(["r", "q"]),
      rounds((one, round) => one.cancel(ids[round]!, NEVER_ABORTED)),
    ]);
    await store.put(ids.map((id) => timer(id, { version: "last" })), NEVER_ABORTED);
    assert.deepEqual(await claimed(store, { queues: ["r", "q"] }), ids.toSorted());
    assert.deepEqual(await store.queues(NEVER_ABORTED), ["q"]);
  },

  async "a row lasts until its end or its removal"(store) {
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

  async "the counts of workers add up, and minutes of an earlier day are forgotten"(
    store,
    another,
  ) {
    const counts = [
      { queue: "q", minuteMs: NOW, handled: 3, failed: 1 },
      { queue: "Q", minuteMs: NOW, handled: 5, failed: 0 },
      { queue: "q", minuteMs: NOW - 60_000, handled: 0, failed: 2 },
    ];
    await Promise.all([store, another(), another(), another()].map((one, at) => {
      const own = at % 2 === 0 ? counts : counts.toReversed();
      return one.report(
        { id: `${at}`, row: "", nowMs: NOW, untilMs: NOW + 1, counts: own },
        NEVER_ABORTED,
      );
    }));
    const last = { minuteMs: NOW, handled: 12, failed: 4 };
    const first = { minuteMs: NOW - 60_000, handled: 0, failed: 8 };
    assert.deepEqual(await store.minutes("q", 0, NEVER_ABORTED), [first, last]);
    assert.deepEqual(await store.minutes("q", NOW, NEVER_ABORTED), [last]);
    const nowMs = NOW + KEPT_MS;
    const next = { minuteMs: nowMs, handled: 1, failed: 0 };
    const report = { id: "0", row: "", nowMs, untilMs: nowMs, counts: [{ ...next, queue: "q" }] };
    await store.report(report, NEVER_ABORTED);
    assert.deepEqual(await store.minutes("q", 0, NEVER_ABORTED), [last, next]);
  },

  async "a pause reaches each report until it is ended"(store, another) {
    const report = { id: "a", row: "", nowMs: NOW, untilMs: NOW + 1, counts: [] };
    assert.equal(await store.setPause("q", "", NEVER_ABORTED), false);
    assert.equal(await store.setPause("q", "für 😀", NEVER_ABORTED), true);
    assert.equal(await store.setPause("q", "für 😀", NEVER_ABORTED), true);
    assert.equal(await store.setPause("Q", null, NEVER_ABORTED), false);
    assert.deepEqual(await store.pauses(NEVER_ABORTED), [{ queue: "q", note: "für 😀" }]);
    assert.deepEqual(await another().report(report, NEVER_ABORTED), ["q"]);
    assert.equal(await store.setPause("q", null, NEVER_ABORTED), true);
    assert.deepEqual(await store.report(report, NEVER_ABORTED), []);
  },

  async "counters change in order, never fall below 0, and lose no change"(store, another) {
    const bys = [2, 0, -5, 1, null, 0, 4];
    const changes = [...bys.map((by) => ({ key: "a", by })), { key: "A", by: 1 }];
    assert.deepEqual(await store.change(changes, NOW, NEVER_ABORTED), [2, 2, 0, 1, 0, 0, 4, 1]);
    const both = [{ key: "b", by: 1 }, { key: "c", by: 1 }];
    const values = await Promise.all(
      [0, 1, 2, 3].map((at) =>
        another().change(at % 2 ? both : both.toReversed(), NOW, NEVER_ABORTED)
      ),
    );
    assert.deepEqual(values.flat().sort(), [1, 1, 2, 2, 3, 3, 4, 4]);
  },

  async "it works again after a close"(store) {
    await store.put([timer("a")], NEVER_ABORTED);
    await store.close?.();
    await store.close?.();
    assert.deepEqual(await claimed(store), ["a"]);
  },

  async "a delayed message reaches a worker, and a cancelled one does not"(store) {
    const bq = new BabelQueue(memory(), { companion: defineCompanion(store), deadLetter: true });
    const seen: unknown[] = [];
    bq.handle("urn:babel:test:remind", (data) => void seen.push(data));
    try {
      const remind = (n: number, delayMs: number): Promise<string> =>
        bq.publish("urn:babel:test:remind", { n }, { delayMs, cancelable: true });
      assert.equal(await bq.cancel(await remind(1, 3_600_000)), true);
      await remind(2, 20);
      await eventually(async () => {
        await bq.consume({ waitMs: 0 });
        return seen.length > 0 && (await store.queues(NEVER_ABORTED)).length === 0;
      });
      assert.deepEqual(seen, [{ n: 2 }]);
    } finally {
      await bq.close();
    }
  },
};
