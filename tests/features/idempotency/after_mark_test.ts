/**
 * Tests the `workAfterMark` warning (`features/idempotency/transaction.ts` and `warnings.ts`).
 *
 * `withTransaction` commits a _mark_, the record that a message is done. If the handler has more
 * work to do, the mark can cause that work to be skipped as a duplicate. The fix is a separate
 * table for each step.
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

/**
 * The step "mail" fails on the first attempt. Any other step is a transaction on the store of that
 * name. `pluginStore` is the store of the `idempotent` plugin, if the client has that plugin.
 */
const HANDLERS = [
  { steps: ["main", "mail"], pluginStore: "main", losesWork: true },
  { steps: ["main", "main"], pluginStore: "main", losesWork: true },
  { steps: ["main", "main"], pluginStore: undefined, losesWork: true },
  { steps: ["main", "sameTable"], pluginStore: undefined, losesWork: true },
  { steps: ["main", "mail"], pluginStore: "other", losesWork: false },
  { steps: ["mail", "main"], pluginStore: "main", losesWork: false },
  { steps: ["main", "other", "mail"], pluginStore: undefined, losesWork: false },
] as const;

for (const { steps, pluginStore, losesWork } of HANDLERS) {
  const plugin = pluginStore ? `idempotent(${pluginStore})` : "no plugin";
  const result = losesWork ? "loses its second step, and warns" : "runs each step, with no warning";
  test(`with ${plugin}, a handler with the steps [${steps.join(", ")}] ${result}`, async () => {
    const database = new DatabaseSync(":memory:");
    const executor = sqliteExecutor(database);
    const stores = {
      main: sqlStore(executor),
      sameTable: sqlStore(executor),
      other: sqlStore(executor, { table: "other" }),
    };
    for (const store of Object.values(stores)) await store.migrate();
    await executor.execute("CREATE TABLE done (step TEXT)");
    const insert = "INSERT INTO done VALUES ('')";
    const seen = recorder();
    const bq = new BabelQueue(memory(), { deadLetter: true, onEvent: seen });
    if (pluginStore) bq.use(idempotent(stores[pluginStore]));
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

      const completedSteps = await executor.query("SELECT 1 FROM done");
      assert.equal(completedSteps.length, losesWork ? 1 : steps.length);
      assert.deepEqual(
        seen.of("warning").map(({ code }) => code),
        losesWork ? ["workAfterMark"] : [],
      );
    } finally {
      await bq.close();
      database.close();
    }
  });
}

test("a handler that calls withTransaction again after a rollback gets no warning", async () => {
  const database = new DatabaseSync(":memory:");
  const store = sqlStore(sqliteExecutor(database));
  await store.migrate();
  database.exec("CREATE TABLE done (step TEXT)");
  const step = (name: string) =>
    withTransaction(store, async (_data, _ctx, tx) => {
      await tx.execute("INSERT INTO done VALUES (?)", [name]);
      if (name === "express") throw new Error("no courier is free");
    });
  const seen = recorder();
  const bq = new BabelQueue(memory(), { deadLetter: true, onEvent: seen }).use(idempotent(store));
  bq.handle(URN, async (data, ctx) => {
    try {
      await step("express")(data, ctx);
    } catch {
      await step("standard")(data, ctx);
    }
  });
  try {
    await bq.publish(URN, {});
    await bq.consume({ waitMs: 0 });

    const rows = database.prepare("SELECT step FROM done").all();
    assert.deepEqual(rows.map((row) => row["step"]), ["standard"]);
    assert.deepEqual(seen.of("warning").map(({ code }) => code), []);
  } finally {
    await bq.close();
    database.close();
  }
});
