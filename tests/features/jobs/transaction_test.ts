/**
 * Tests a job whose handler is wrapped in `withTransaction` (`features/jobs/job_worker.ts`), with
 * each SQL client. The transaction also _marks_ the message as handled in the idempotency store.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { BabelQueue, memory } from "@bq/core";
import { idempotent, sqlStore, withTransaction } from "@bq/core/idempotency";
import { Jobs } from "@bq/core/jobs";
import { clientsOfFile, tableName } from "../../fixtures/databases.ts";
import { test } from "../../fixtures/harness.ts";
import { JOB } from "./fixture.ts";

for (const { name, ignore, open } of await clientsOfFile()) {
  for (const hasPlugin of [false, true]) {
    const setup = `${name}${hasPlugin ? " with the idempotent plugin" : ""}`;
    test(`${setup}: a job in withTransaction() stores its progress, result and mark`, async () => {
      const { executor, close } = await open();
      const table = tableName();
      const bq = new BabelQueue(memory(), { companion: true, deadLetter: true });
      try {
        const store = sqlStore(executor, { table });
        await store.migrate();
        if (hasPlugin) bq.use(idempotent(store));
        const jobs = new Jobs(bq).handle<{ user: number }>(
          JOB,
          withTransaction(store, async ({ user }, ctx, tx) => {
            ctx.progress({ user: user satisfies number });
            await tx.query("SELECT 1");
            return `/exports/${user}.zip`;
          }),
        );
        const id = await jobs.publish(JOB, { user: 7 });
        await bq.consume({ waitMs: 0 });
        const { state, progress, result } = (await jobs.status(id))!;
        assert.deepEqual(
          { state, progress, result, isMarked: await store.seen(id) },
          { state: "done", progress: { user: 7 }, result: "/exports/7.zip", isMarked: true },
        );
        await executor.execute(`DROP TABLE ${table}`);
      } finally {
        await bq.close();
        await close();
      }
    }, { ignore });
  }
}
