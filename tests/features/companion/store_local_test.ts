/**
 * The stores of a companion that need no server: memory and SQLite.
 *
 * @module
 * @level quick
 * @portable long
 */

import { BabelQueue, memory } from "@bq/core";
import {
  MemoryCompanionStore,
  processName,
  sqlCompanion,
  sqlCompanionDdl,
} from "@bq/core/companion";
import { sqliteRunner } from "@bq/core/sql";
import assert from "node:assert/strict";
import process from "node:process";
import { SqlCompanionStore } from "../../../features/companion/sql/sql_store.ts";
import { openSqlite } from "../../fixtures/databases.ts";
import { eventually, test } from "../../fixtures/harness.ts";
import { testSqlStore } from "./store_sql_suite.ts";
import { NEVER_ABORTED, testStore, timer } from "./store_suite.ts";

testStore("memory", () => {
  const store = new MemoryCompanionStore();
  return { make: () => store };
});

testSqlStore("SQLite", () => openSqlite(":memory:"));

test("a companion stays out of a transaction that the user has begun on its connection", async () => {
  const { executor, client, close } = await openSqlite(":memory:");
  const user = sqliteRunner(client as Parameters<typeof sqliteRunner>[0]);
  let tries = 0;
  const transaction: typeof executor.transaction = (work, options) => {
    tries++;
    return executor.transaction(work, options);
  };
  const name = { table: "c", schema: undefined };
  const store = new SqlCompanionStore({ ...executor, transaction }, name, true);
  // The first write also makes the tables.
  for (const id of ["a", "b"]) {
    await user.execute("BEGIN");
    tries = 0;
    const put = store.put([timer(id)], NEVER_ABORTED);
    await eventually(() => tries > 1);
    await user.execute("ROLLBACK");
    await put;
  }
  assert.equal((await store.count("q", NEVER_ABORTED)).count, 2);
  await close();
});

test("without 'migrate' a companion makes no table, and its error names the missing one", async () => {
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

test("sqlCompanion refuses what is no executor, and wrong options", async () => {
  const { executor, client, close } = await openSqlite(":memory:");
  const wrong: [() => unknown, RegExp][] = [
    [() => sqlCompanion(client as never), /needs an executor/],
    [() => sqlCompanion(sqliteRunner(client as never) as never), /needs an executor/],
    [() => sqlCompanion(executor, { table: "a b" }), /table 'a b'/],
    [() => sqlCompanion(executor, { table: "t".repeat(51) }), /at most 50/],
    [() => sqlCompanion(executor, { migrate: "no" as never }), /migrate/],
    [() => sqlCompanion(executor, { tables: "t" } as never), /tables/],
    [() => sqlCompanionDdl("oracle" as never), /dialect/],
  ];
  for (const [make, message] of wrong) assert.throws(make, { code: "invalid_option", message });
  await close();
});

test("the name of a process ends with its id", () => {
  assert.match(processName()!, new RegExp(`^(pid |.+:)${process.pid}$`));
});
