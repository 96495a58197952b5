/**
 * Work that the mark of `withTransaction` hides causes one warning, and a table for each step cures it.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { DatabaseSync } from "node:sqlite";
import { BabelQueue, memory } from "@bq/core";
import { idempotent, sqlStore, withTransaction } from "@bq/core/idempotency";
import { sqliteExecutor } from "@bq/core/sql";
import { recorder } from "@bq/core/testing";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

/** A step is a transaction in the store of that name, or a mail that fails once. */
const PROGRAMS = [
  { steps: ["one", "mail"], plugin: "one", isLost: true },
  { steps: ["one", "one"], plugin: "one", isLost: true },
  { steps: ["one", "one"], plugin: undefined, isLost: true },
  { steps: ["one", "sameTable"], plugin: undefined, isLost: true },
  { steps: ["one", "mail"], plugin: "other", isLost: false },
  { steps: ["mail", "one"], plugin: "one", isLost: false },
  { steps: ["one", "other", "mail"], plugin: undefined, isLost: false },
] as const;

for (const { steps, plugin, isLost } of PROGRAMS) {
  const program = `the steps ${steps.join(", ")} and ${plugin ?? "no store"} in idempotent`;
  test(`withTransaction() ${isLost ? "warns" : "is quiet"} with ${program}`, async () => {
    const database = new DatabaseSync(":memory:");
    const executor = sqliteExecutor(database);
    const stores = {
      one: sqlStore(executor),
      sameTable: sqlStore(executor),
      other: sqlStore(executor, { table: "other" }),
    };
    for (const store of Object.values(stores)) await store.migrate();
    await executor.execute("CREATE TABLE done (step TEXT)");
    const insert = "INSERT INTO done VALUES ('')";
    const seen = recorder();
    const bq = new BabelQueue(memory(), { deadLetter: true, onEvent: seen });
    if (plugin) bq.use(idempotent(stores[plugin]));
    bq.handle(URN, async (data, ctx) => {
      for (const step of steps) {
        if (step !== "mail") {
          await withTransaction(stores[step], (_data, _ctx, tx) => tx.execute(insert))(data, ctx);
        } else if (ctx.attempt === 1) throw new Error("the mail server is busy");
        else await executor.execute(insert);
      }
    });
    try {
      await bq.publish(URN, {});
      void bq.run();
      await seen.waitFor("handled");
      assert.equal((await executor.query("SELECT 1 FROM done")).length, isLost ? 1 : steps.length);
      assert.deepEqual(seen.of("warning").map(({ code }) => code), isLost ? ["workAfterMark"] : []);
    } finally {
      await bq.close();
      database.close();
    }
  });
}
