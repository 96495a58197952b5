/**
 * What the store of a companion does on every database.
 *
 * @module
 */

import { defineCompanion, KEPT_MS, sqlCompanion, sqlCompanionDdl } from "@bq/core/companion";
import type { SqlExecutor } from "@bq/core/sql";
import { fakeClock } from "@bq/core/testing";
import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { SqlCompanionStore } from "../../../features/companion/sql/sql_store.ts";
import { type OpenDatabase, tableName } from "../../fixtures/databases.ts";
import { test, type TestOptions } from "../../fixtures/harness.ts";
import { claimOf, NEVER_ABORTED, NOW, testStore, timer } from "./store_suite.ts";
import { assertScrapeCost } from "../../fixtures/scrapes.ts";
import { BROKERS, HOUR, SECOND, URN } from "./fixture.ts";

/** Returns a store on the tables of a name. */
export function sqlStore(db: SqlExecutor, table: string, migrates = true): SqlCompanionStore {
  return new SqlCompanionStore(db, { table, schema: undefined }, migrates);
}

/** Registers the tests of every store, and those of SQL, for one client. */
export function testSqlStore(
  title: string,
  open: () => Promise<OpenDatabase>,
  options: TestOptions = {},
): void {
  testStore(title, async () => {
    const [{ executor, close }, table] = [await open(), tableName()];
    return { make: () => sqlStore(executor, table), close };
  }, options);
  for (const [name, run] of Object.entries(CASES)) {
    test(`companion store, ${title}: ${name}`, async () => {
      const { executor, close } = await open();
      try {
        await run(executor, tableName());
      } finally {
        await close();
      }
    }, options);
  }
}

const CASES: Readonly<Record<string, (db: SqlExecutor, table: string) => Promise<void>>> = {
  async "stores that start at once make the tables together"(db, table) {
    await Promise.all(
      [..."abcdef"].map((id) => sqlStore(db, table).put([timer(id)], NEVER_ABORTED)),
    );
    assert.equal((await sqlStore(db, table).count("q", NEVER_ABORTED)).count, 6);
  },

  async "lists of 1 to 64 ids are found with seven statements"(db, table) {
    const ids = Array.from({ length: 64 }, (_, n) => `id${n}`);
    await sqlStore(db, table).put(ids.map((id) => timer(id)), NEVER_ABORTED);
    const texts = new Set<string>();
    const query: SqlExecutor["query"] = (sql, values) => (texts.add(sql), db.query(sql, values));
    const store = sqlStore({ ...db, query }, table, false);
    for (const some of ids.map((_, at) => ids.slice(at))) {
      assert.deepEqual((await store.find(some, NEVER_ABORTED)).map((found) => found?.id), some);
    }
    assert.equal(texts.size, 7);
  },

  async "a scrape is three queries and one for all schedules, whatever the number of timers"(
    db,
    table,
  ) {
    let queries = 0;
    const counted = <On extends Pick<SqlExecutor, "query">>(on: On): On => ({
      ...on,
      query(...given: Parameters<SqlExecutor["query"]>) {
        if (given[0].includes(`${table}_timers`)) queries++;
        return on.query(...given);
      },
    });
    const transaction: SqlExecutor["transaction"] = (work, options) =>
      db.transaction((tx) => work(counted(tx)), options);
    const companion = sqlCompanion({ ...counted(db), transaction }, { table });
    const bq = new BabelQueue(memory({ like: BROKERS.redis() }), { companion, onEvent() {} });
    await assertScrapeCost(bq, "q", { count: () => queries, requests: 4, delayMs: HOUR }).finally(
      () => bq.close(),
    );
  },

  async "an idle claim of 50 queues is one statement, which has one part on PostgreSQL"(db, table) {
    await sqlStore(db, table).put([timer("a", { queue: "q49", dueAtMs: NOW + 1 })], NEVER_ABORTED);
    const statements: string[] = [];
    const query: SqlExecutor["query"] = (sql, values) => {
      statements.push(sql);
      return db.query(sql, values);
    };
    const queues = Array.from({ length: 50 }, (_, at) => `q${at}`);
    assert.deepEqual(
      await sqlStore({ ...db, query }, table, false).claim(claimOf({ queues }), NEVER_ABORTED),
      { timers: [], nextDueAtMs: NOW + 1 },
    );
    assert.equal(statements.length, 1);
    if (db.dialect === "postgres") assert.equal(statements[0]!.split(table).length - 1, 1);
  },

  async "a worker of 50 queues sees a timer within a quarter of a second, and is then on time"(
    db,
    table,
  ) {
    const clock = fakeClock();
    const store = sqlStore(db, table);
    // The clock moves only while no call of the store is under way.
    const underWay = new Set<Promise<unknown>>();
    const watched = new Proxy(store, {
      get(target, name: keyof SqlCompanionStore): unknown {
        const member = target[name];
        if (typeof member !== "function") return member;
        return (...given: unknown[]) => {
          const call: Promise<unknown> = Reflect.apply(member, target, given);
          underWay.add(call);
          return call.finally(() => underWay.delete(call));
        };
      },
    });
    const advance = async (ms: number): Promise<void> => {
      await clock.advance(ms);
      while (underWay.size > 0) await Promise.allSettled(underWay).then(() => clock.advance(0));
    };
    const options = { companion: defineCompanion(watched), clock, deadLetter: true, onEvent() {} };
    const [worker, publisher] = [0, 1].map(() => new BabelQueue(memory(), options));
    const times: Record<string, number> = {};
    worker!.handle(URN, ({ queue }) => void (times[String(queue)] = clock.elapsed()));
    try {
      await store.count("q", NEVER_ABORTED);
      void worker!.run({ queues: Array.from({ length: 50 }, (_, at) => `q${at}`) });
      await advance(0);
      for (const [queue, delayMs] of Object.entries({ q0: 100, q31: 650, q49: 1_200 })) {
        await publisher!.publish(URN, { queue }, { queue, delayMs, cancelable: true });
      }
      while (clock.elapsed() < 2 * SECOND) await advance(50);
      assert.deepEqual(times, { q0: 250, q31: 650, q49: 1_200 });
    } finally {
      await Promise.all([worker!.close(), publisher!.close()]);
    }
  },

  async "the statements for a migration tool make the tables, with the longest name"(db, short) {
    const table = short.padEnd(50, "X");
    for (const sql of sqlCompanionDdl(db.dialect, { table })) await db.execute(sql);
    const store = sqlStore(db, table, false);
    await store.put([timer("a")], NEVER_ABORTED);
    assert.deepEqual(await store.change([{ key: "a", by: 1 }], NOW, NEVER_ABORTED), [1]);
  },

  async "reports delete the rows, minutes and counters that have expired, and no timer"(db, table) {
    const store = sqlStore(db, table);
    const report = (id: string, nowMs: number): Promise<unknown> => {
      const counts = [{ queue: "q", minuteMs: nowMs, handled: 1, failed: 0 }];
      return store.report({ id, row: "{}", nowMs, untilMs: nowMs + 10_000, counts }, NEVER_ABORTED);
    };
    await store.put([timer("a")], NEVER_ABORTED);
    await report("dead", NOW);
    await store.change(
      Array.from({ length: 600 }, (_, at) => ({ key: `${at}`, by: 1 })),
      NOW,
      NEVER_ABORTED,
    );
    await report("live", NOW + 2 * KEPT_MS);
    await report("live", NOW + 2 * KEPT_MS);
    const left = [];
    for (const part of ["timers", "workers", "minutes", "counters"]) {
      left.push((await db.query(`SELECT id FROM ${table}_${part}`)).length);
    }
    assert.deepEqual(left, [1, 1, 1, 0]);
  },

  async "a write whose signal aborts before its commit is never made"(db, table) {
    await sqlStore(db, table).put([timer("a")], NEVER_ABORTED);
    const [waiting, turn] = [Promise.withResolvers<void>(), Promise.withResolvers<void>()];
    let late: Promise<unknown> | undefined;
    const transaction: SqlExecutor["transaction"] = (work, options) => {
      waiting.resolve();
      const result = turn.promise.then(() => db.transaction(work, options));
      late = result;
      return result;
    };
    const over = new AbortController();
    const put = sqlStore({ ...db, transaction }, table, false).put([timer("b")], over.signal);
    await waiting.promise;
    over.abort();
    await assert.rejects(put, { code: "connection", message: /is still open|did not respond/ });
    turn.resolve();
    await assert.rejects(late!);
    assert.equal((await sqlStore(db, table).count("q", NEVER_ABORTED)).count, 1);
  },
};
