/**
 * The tests that `SqlCompanionStore` (`features/companion/sql/`) must pass on every database, in
 * addition to those in `store_suite.ts`.
 *
 * A _timer_ is a delayed message in the store, and a _claim_ leases the timers that are due. Each
 * test gets a unique `table`, which is the prefix of the store's table names.
 *
 * @module
 */

import { defineCompanion, KEPT_MS, sqlCompanion, sqlCompanionDdl } from "@bq/core/companion";
import type { SqlExecutor } from "@bq/core/sql";
import { fakeClock } from "@bq/core/testing";
import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { textOf } from "../../../features/companion/sql/sql_rows.ts";
import { SqlCompanionStore } from "../../../features/companion/sql/sql_store.ts";
import { type OpenDatabase, tableName } from "../../fixtures/databases.ts";
import { test, type TestOptions } from "../../fixtures/harness.ts";
import { claimOf, NEVER_ABORTED, NOW, testStore, timer, withText } from "./store_suite.ts";
import { assertScrapeCost } from "../../fixtures/scrapes.ts";
import { BROKERS, HOUR, SECOND, URN } from "./fixture.ts";

/** Creates a store whose table names start with `table`. */
export function sqlStore(db: SqlExecutor, table: string, migrates = true): SqlCompanionStore {
  return new SqlCompanionStore(db, { table, schema: undefined }, migrates);
}

/** Registers the shared store tests and the SQL tests for one database client. */
export function testSqlStore(
  title: string,
  open: () => Promise<OpenDatabase>,
  options: TestOptions = {},
): void {
  testStore(title, async () => {
    const { executor, close } = await open();
    const table = tableName();
    return { newStore: () => sqlStore(executor, table), close };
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

const ONE_START = { count: 1, max: 1, perMs: HOUR };

const CASES: Readonly<Record<string, (db: SqlExecutor, table: string) => Promise<void>>> = {
  async "six stores that create the tables concurrently all store their timer"(db, table) {
    await Promise.all(
      [..."abcdef"].map((id) => sqlStore(db, table).put([timer(id)], NEVER_ABORTED)),
    );
    assert.equal((await sqlStore(db, table).count("q", NEVER_ABORTED)).count, 6);
  },

  async "find() uses only seven distinct statements for lists of 1 to 64 ids"(db, table) {
    const ids = Array.from({ length: 64 }, (_, n) => `id${n}`);
    await sqlStore(db, table).put(ids.map((id) => timer(id)), NEVER_ABORTED);
    const distinctStatements = new Set<string>();
    const query: SqlExecutor["query"] = (sql, values) => {
      distinctStatements.add(sql);
      return db.query(sql, values);
    };
    const store = sqlStore({ ...db, query }, table, false);
    for (const wantedIds of ids.map((_, index) => ids.slice(index))) {
      assert.deepEqual(
        (await store.find(wantedIds, NEVER_ABORTED)).map((found) => found?.id),
        wantedIds,
      );
    }
    // Each list is padded to a power of two: 1, 2, 4, 8, 16, 32 or 64.
    assert.equal(distinctStatements.size, 7);
  },

  async "a metrics scrape takes three queries plus one for all schedules, regardless of the number of timers"(
    db,
    table,
  ) {
    let queries = 0;
    const counted = <Runner extends Pick<SqlExecutor, "query">>(runner: Runner): Runner => ({
      ...runner,
      query(...args: Parameters<SqlExecutor["query"]>) {
        if (args[0].includes(`${table}_timers`)) queries++;
        return runner.query(...args);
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

  async "claim() on 50 queues with nothing due runs one statement, which names the table once on PostgreSQL"(
    db,
    table,
  ) {
    await sqlStore(db, table).put([timer("a", { queue: "q49", dueAtMs: NOW + 1 })], NEVER_ABORTED);
    const statements: string[] = [];
    const query: SqlExecutor["query"] = (sql, values) => {
      statements.push(sql);
      return db.query(sql, values);
    };
    const queues = Array.from({ length: 50 }, (_, index) => `q${index}`);
    assert.deepEqual(
      await sqlStore({ ...db, query }, table, false).claim(claimOf({ queues }), NEVER_ABORTED),
      { timers: [], nextDueAtMs: NOW + 1 },
    );
    assert.equal(statements.length, 1);
    if (db.dialect === "postgres") {
      const tableMentions = statements[0]!.split(table).length - 1;
      assert.equal(tableMentions, 1);
    }
  },

  async "a worker on 50 queues notices new timers within 250 ms, and runs the later ones on time"(
    db,
    table,
  ) {
    const clock = fakeClock();
    const store = sqlStore(db, table);
    // The clock moves only while no store call is pending, so queries take no fake time.
    const pendingCalls = new Set<Promise<unknown>>();
    const watched = new Proxy(store, {
      get(target, name: keyof SqlCompanionStore): unknown {
        const member = target[name];
        if (typeof member !== "function") return member;
        return (...args: unknown[]) => {
          const call: Promise<unknown> = Reflect.apply(member, target, args);
          pendingCalls.add(call);
          return call.finally(() => pendingCalls.delete(call));
        };
      },
    });
    const advance = async (ms: number): Promise<void> => {
      await clock.advance(ms);
      while (pendingCalls.size > 0) {
        await Promise.allSettled(pendingCalls).then(() => clock.advance(0));
      }
    };
    const options = { companion: defineCompanion(watched), clock, deadLetter: true, onEvent() {} };
    const worker = new BabelQueue(memory(), options);
    const publisher = new BabelQueue(memory(), options);
    const handledAtMs: Record<string, number> = {};
    worker.handle(URN, ({ queue }) => void (handledAtMs[String(queue)] = clock.elapsed()));
    try {
      await store.count("q", NEVER_ABORTED);
      void worker.run({ queues: Array.from({ length: 50 }, (_, index) => `q${index}`) });
      await advance(0);
      for (const [queue, delayMs] of Object.entries({ q0: 100, q31: 650, q49: 1_200 })) {
        await publisher.publish(URN, { queue }, { queue, delayMs, cancelable: true });
      }
      while (clock.elapsed() < 2 * SECOND) await advance(50);

      // The worker polls every 250 ms, so only the timer that is due before then is late.
      assert.deepEqual(handledAtMs, { q0: 250, q31: 650, q49: 1_200 });
    } finally {
      await Promise.all([worker.close(), publisher.close()]);
    }
  },

  async "sqlCompanionDdl() creates working tables with the longest allowed name"(db, shortName) {
    const table = shortName.padEnd(50, "X");
    for (const sql of sqlCompanionDdl(db.dialect, { table })) await db.execute(sql);
    const store = sqlStore(db, table, false);
    await store.put([timer("a")], NEVER_ABORTED);
    assert.deepEqual(await store.change([{ key: "a", by: 1 }], NOW, NEVER_ABORTED), [1]);
    assert.equal((await store.rateLimits().take("a", ONE_START)).taken, 1);
  },

  async "only a rate limit needs the rates table, which migrate() or its first call creates"(
    db,
    table,
  ) {
    await sqlStore(db, table).put([timer("a")], NEVER_ABORTED);
    const limits = sqlStore(db, table, false).rateLimits();
    await assert.rejects(limits.take("a", ONE_START), /_rates.*call migrate\(\) on the companion/s);

    await sqlCompanion(db, { table }).migrate();
    assert.equal((await limits.take("a", ONE_START)).taken, 1);

    await db.execute(`DROP TABLE ${table}_rates`);
    assert.equal((await sqlStore(db, table).rateLimits().take("a", ONE_START)).taken, 1);
  },

  async "report() deletes expired worker rows, minute counts and counters, but no timers"(
    db,
    table,
  ) {
    const store = sqlStore(db, table);
    const report = (id: string, nowMs: number): Promise<unknown> => {
      const counts = [{ queue: "q", minuteMs: nowMs, handled: 1, failed: 0 }];
      return store.report({ id, row: "{}", nowMs, untilMs: nowMs + 10_000, counts }, NEVER_ABORTED);
    };
    await store.put([timer("a")], NEVER_ABORTED);
    await report("dead", NOW);
    await store.change(
      Array.from({ length: 600 }, (_, index) => ({ key: `${index}`, by: 1 })),
      NOW,
      NEVER_ABORTED,
    );

    // One report deletes at most 500 rows per table, so the 600 counters take two reports.
    await report("live", NOW + 2 * KEPT_MS);
    await report("live", NOW + 2 * KEPT_MS);

    const rowCounts: Record<string, number> = {};
    for (const suffix of ["timers", "workers", "minutes", "counters"]) {
      rowCounts[suffix] = (await db.query(`SELECT id FROM ${table}_${suffix}`)).length;
    }
    // The remaining worker row and minute count belong to "live".
    assert.deepEqual(rowCounts, { timers: 1, workers: 1, minutes: 1, counters: 0 });
  },

  async "swap() locks the rows that it inserts and replaces in one statement, in key order"(
    db,
    table,
  ) {
    await sqlStore(db, table).put([timer("a")], NEVER_ABORTED);
    const ids = ["a", "b", "c", "d"];
    const idsByStatement: string[][] = [];
    const transaction: SqlExecutor["transaction"] = (work, options) =>
      db.transaction((tx) =>
        work({
          ...tx,
          execute(sql, values = []) {
            const texts = values.map((value) => value instanceof Uint8Array ? textOf(value) : "");
            idsByStatement.push([...new Set(texts)].filter((text) => ids.includes(text)));
            return tx.execute(sql, values);
          },
        }), options);
    const store = sqlStore({ ...db, transaction }, table, false);
    const wasApplied = await store.swap([
      { expected: null, timers: [timer("d")] },
      // This timer is no longer there.
      { expected: timer("c"), timers: [timer("c", { version: "new" })] },
      { expected: null, timers: [timer("b")] },
      { expected: timer("a"), timers: [timer("a", { version: "new" })] },
    ], NEVER_ABORTED);

    assert.deepEqual(idsByStatement[0], ids);
    assert.deepEqual(wasApplied, [true, false, true, true]);
    assert.deepEqual(
      (await store.find(ids, NEVER_ABORTED)).map((found) => found?.version),
      ["new", timer("b").version, undefined, timer("d").version],
    );
  },

  async "replace() keeps a row of another kind that is written after its read"(db, table) {
    const rival = sqlStore(db, table);
    await rival.queues(NEVER_ABORTED); // Creates the tables.
    // A call with one body start and a call with several send different conditions.
    for (const kinds of [["a", "a", "a", "a"], ["a", "b", "c", "d"]]) {
      const ids = kinds.map((_, index) => `${kinds.join("")}${index}`);
      const raced = [`\n${kinds[0]}`, `\n${kinds[1]!.toUpperCase()}`, `\nx\n${kinds[2]}`, kinds[3]!]
        .map((text, index) => withText(ids[index]!, text, { queue: ids[0]! }));
      const transaction: SqlExecutor["transaction"] = async (work, options) => {
        await rival.put(raced, NEVER_ABORTED);
        return await db.transaction(work, options);
      };
      const entries = kinds.map((kind, index) => ({
        timer: withText(ids[index]!, `new\n${kind}`, { version: "new", dueAtMs: NOW + 1 }),
        otherId: "unused",
        bodyStart: kind,
      }));

      const results = await sqlStore({ ...db, transaction }, table, false)
        .replace(entries, NEVER_ABORTED);

      assert.deepEqual(results.map(({ isStored }) => isStored), [true, false, false, false]);
      assert.deepEqual(results.slice(1).map(({ holders }) => holders[0]), raced.slice(1));
      assert.deepEqual(await rival.list(ids[0]!, { max: 9 }, NEVER_ABORTED), raced.slice(1));
      assert.deepEqual(await rival.find([ids[0]!], NEVER_ABORTED), [entries[0]!.timer]);
    }
  },

  async "put() stores nothing if its signal aborts before the commit"(db, table) {
    await sqlStore(db, table).put([timer("a")], NEVER_ABORTED);
    const requested = Promise.withResolvers<void>();
    const mayBegin = Promise.withResolvers<void>();
    let delayedTransaction: Promise<unknown> | undefined;
    const transaction: SqlExecutor["transaction"] = (work, options) => {
      requested.resolve();
      const result = mayBegin.promise.then(() => db.transaction(work, options));
      delayedTransaction = result;
      return result;
    };
    const controller = new AbortController();
    const put = sqlStore({ ...db, transaction }, table, false).put([timer("b")], controller.signal);
    await requested.promise;
    controller.abort();
    await assert.rejects(put, { code: "connection", message: /is still open|did not respond/ });

    // The transaction begins only after `put()` has rejected.
    mayBegin.resolve();
    await assert.rejects(delayedTransaction!);
    assert.equal((await sqlStore(db, table).count("q", NEVER_ABORTED)).count, 1);
  },
};
