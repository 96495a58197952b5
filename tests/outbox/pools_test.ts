/**
 * Tests which values the outbox takes as a transaction (`outbox/clients.ts`), on real servers. A
 * pool must be refused, because its row would survive a rollback. Every way to hold a transaction
 * must be accepted. `orms_test.ts` covers TypeORM, Knex and Sequelize.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { drizzle as drizzleOnPg } from "drizzle-orm/node-postgres";
import { BabelQueue, memory } from "@bq/core";
import { Outbox, OutboxRelay } from "@bq/core/outbox";
import { absentSql, brokerOfFile, startSql } from "../fixtures/brokers/mod.ts";
import { URN } from "../fixtures/client.ts";
import { tableName } from "../fixtures/databases.ts";
import { test } from "../fixtures/harness.ts";
import { DRIVER_OPENERS } from "./drivers.ts";
import { STORE_FACTORIES } from "./sql_fixture.ts";

for (const dialect of ["postgres", "mysql"] as const) {
  const ignore = await absentSql(dialect);
  const server = brokerOfFile(ignore, () => startSql(dialect));
  for (const [name, open] of Object.entries(DRIVER_OPENERS[dialect])) {
    test(`with ${name}, the outbox refuses a pool and accepts every transaction`, async () => {
      const { pool, refused, accepted, close } = await open(server().url);
      const bq = new BabelQueue(memory(), { onEvent() {} });
      try {
        const store = STORE_FACTORIES[dialect](pool, { table: tableName() });
        await store.migrate();
        const outbox = new Outbox(bq, store);
        const countPublished = async () => (await new OutboxRelay(bq, store).drain()).published;

        for (const [what, value] of Object.entries(refused)) {
          const refusal = { code: "invalid_option", message: /even after a rollback/ };
          await assert.rejects(outbox.publish(value, URN, {}), refusal, what);
        }
        assert.equal(await countPublished(), 0);

        for (const [what, transact] of Object.entries(accepted)) {
          await transact(async (tx) => void await outbox.publish(tx, URN, {}));
          const rolledBack = transact(async (tx) => {
            await outbox.publish(tx, URN, {});
            throw new Error("out of stock");
          });
          await assert.rejects(rolledBack, /out of stock/, what);
          const count = await countPublished();
          assert.equal(count, 1, `${what} published ${count} messages`);
        }
      } finally {
        await bq.close();
        await close();
      }
    }, { ignore });
  }
}

test("an unwrapped Drizzle database is told to use a runner, and is not called a pool", async () => {
  const saving = STORE_FACTORIES.postgres().save("{}", "orders", {}, drizzleOnPg.mock());
  await assert.rejects(saving, /is not a postgres client.*drizzleRunner/);
});
