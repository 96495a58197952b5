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

const PART = "urn:babel:users:row";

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

  test(
    `${name}: withTransaction() is refused in after(), and commits in the parent's handler`,
    async () => {
      const { executor, close } = await open();
      const table = tableName();
      const bq = new BabelQueue(memory(), { companion: true, deadLetter: true, onEvent() {} });
      try {
        const store = sqlStore(executor, { table });
        await store.migrate();
        const transactions: string[] = [];
        const save = withTransaction(store, (_, ctx) => void transactions.push(ctx.messageId));
        const jobs = new Jobs(bq).handle(PART, () => {}).handle(JOB, save, {
          async after(data, ctx) {
            if (ctx.messageId === "refused") await save(data, ctx);
            return [{ message: PART, data }];
          },
        });
        for (const messageId of ["refused", "saved"]) await jobs.publish(JOB, {}, { messageId });
        void bq.run();
        await assert.rejects(jobs.result("refused"), { code: "job_failed", message: /after/ });
        await jobs.result("saved");
        assert.deepEqual(transactions, ["saved"]);
        assert.equal(await store.seen("refused"), false);
        assert.equal(await store.seen("saved"), true);
        await executor.execute(`DROP TABLE ${table}`);
      } finally {
        await bq.close();
        await close();
      }
    },
    { ignore },
  );

  test(
    `${name}: a parent cannot read the result of a part that withTransaction() skipped`,
    async () => {
      const { executor, close } = await open();
      const table = tableName();
      const bq = new BabelQueue(memory(), { companion: true, onEvent() {} });
      try {
        const store = sqlStore(executor, { table });
        await store.migrate();
        const jobs = new Jobs(bq)
          .handle(PART, withTransaction(store, () => 100, { key: () => "the same row" }))
          .handle(JOB, async (_, ctx) => (await ctx.parts()).map(({ result }) => result));
        const part = { message: PART, data: {} };
        const id = await jobs.publish(JOB, {}, { after: [part, part] });
        void bq.run();
        await assert.rejects(jobs.result(id), { code: "job_failed", message: /was skipped/ });
        await executor.execute(`DROP TABLE ${table}`);
      } finally {
        await bq.close();
        await close();
      }
    },
    { ignore },
  );
}
