/**
 * Tests the companion stores that need no server: `MemoryCompanionStore`
 * (`features/companion/store/memory_store.ts`) and `SqlCompanionStore` (`features/companion/sql/`)
 * on SQLite. Also tests the options of `sqlCompanion`.
 *
 * @module
 * @level quick
 * @portable long
 */

import { BabelQueue, memory } from "@bq/core";
import {
  defineCompanion,
  MemoryCompanionStore,
  processName,
  sqlCompanion,
  sqlCompanionDdl,
} from "@bq/core/companion";
import { fakeClock } from "@bq/core/testing";
import { sqliteRunner } from "../../../internal/sql/sqlite.ts";
import assert from "node:assert/strict";
import process from "node:process";
import { SqlCompanionStore } from "../../../features/companion/sql/sql_store.ts";
import { type OpenDatabase, openSqlite } from "../../fixtures/databases.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { testSqlStore } from "./store_sql_suite.ts";
import { NEVER_ABORTED, testStore, timer } from "./store_suite.ts";

testStore("memory", () => {
  const store = new MemoryCompanionStore();
  return { newStore: () => store };
});

testSqlStore("SQLite", () => openSqlite(":memory:"));

test("put() waits for the user's transaction on the same connection, and survives its rollback", async () => {
  const { executor, client, close } = await openSqlite(":memory:");
  const userConnection = sqliteRunner(client as Parameters<typeof sqliteRunner>[0]);
  let transactionAttempts = 0;
  const transaction: typeof executor.transaction = (work, options) => {
    transactionAttempts++;
    return executor.transaction(work, options);
  };
  const name = { table: "c", schema: undefined };
  const store = new SqlCompanionStore({ ...executor, transaction }, name, true);
  // The first write also creates the tables.
  for (const id of ["a", "b"]) {
    await userConnection.execute("BEGIN");
    transactionAttempts = 0;
    const put = store.put([timer(id)], NEVER_ABORTED);
    await eventually(() => transactionAttempts > 1);
    await userConnection.execute("ROLLBACK");
    await put;
  }
  assert.equal((await store.count("q", NEVER_ABORTED)).count, 2);
  await close();
});

test("the memory store counts rate limits by the clock that it is given", async () => {
  const clock = fakeClock();
  const limits = new MemoryCompanionStore().rateLimits(clock);
  const take = (name: string) => limits.take(name, { count: 1, max: 1, perMs: 60_000 });
  // Each new name may purge the store, which must keep the names that still count.
  for (const name of "abcde") assert.equal((await take(name)).taken, 1);
  await clock.advance(60_000);
  assert.deepEqual(await take("a"), { taken: 0, left: 0, waitMs: 1 });
  await clock.advance(1);
  assert.equal((await take("a")).taken, 1);
});

test("with `migrate: false`, a publish names the missing table, and succeeds after migrate()", async () => {
  const { executor, close } = await openSqlite(":memory:");
  const companion = sqlCompanion(executor, { migrate: false });
  const bq = new BabelQueue(memory(), { companion, onEvent: () => {} });
  const remind = (): Promise<string> =>
    bq.publish("urn:babel:test:remind", {}, { delayMs: 60_000, cancelable: true });
  await assert.rejects(remind(), /SQLite.*no such table: babelqueue_companion_timers/);

  await companion.migrate();
  assert.equal(await bq.cancel(await remind()), true);
  await bq.close();
  await close();
});

const INVALID_CALLS: { what: string; call(database: OpenDatabase): unknown; message: RegExp }[] = [
  {
    what: "sqlCompanion() with a raw client",
    call: ({ client }) => sqlCompanion(client as never),
    message: /needs an executor/,
  },
  {
    what: "sqlCompanion() with a runner instead of an executor",
    call: ({ client }) => sqlCompanion(sqliteRunner(client as never) as never),
    message: /needs an executor/,
  },
  {
    what: "sqlCompanion() with a space in the table name",
    call: ({ executor }) => sqlCompanion(executor, { table: "a b" }),
    message: /table 'a b'/,
  },
  {
    what: "sqlCompanion() with a table name of 51 characters",
    call: ({ executor }) => sqlCompanion(executor, { table: "t".repeat(51) }),
    message: /at most 50/,
  },
  {
    what: "sqlCompanion() with a string for `migrate`",
    call: ({ executor }) => sqlCompanion(executor, { migrate: "no" as never }),
    message: /migrate/,
  },
  {
    what: "sqlCompanion() with an unknown option",
    call: ({ executor }) => sqlCompanion(executor, { tables: "t" } as never),
    message: /tables/,
  },
  {
    what: "sqlCompanionDdl() with an unknown dialect",
    call: () => sqlCompanionDdl("oracle" as never),
    message: /dialect/,
  },
];

for (const { what, call, message } of INVALID_CALLS) {
  test(`${what} throws invalid_option`, async () => {
    const database = await openSqlite(":memory:");
    assert.throws(() => call(database), { code: "invalid_option", message });
    await database.close();
  });
}

test("processName() ends with the process id", () => {
  assert.match(processName()!, new RegExp(`^(pid |.+:)${process.pid}$`));
});

for (const method of ["swap", "replace", "find"]) {
  test(`defineCompanion() throws if the store has no ${method}()`, () => {
    const store = Object.assign(new MemoryCompanionStore(), { [method]: undefined });
    assert.throws(() => defineCompanion(store), {
      code: "invalid_option",
      message: new RegExp(`its store has no ${method}\\(\\) method`),
    });
  });
}
