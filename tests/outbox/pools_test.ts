/**
 * Tests which values the outbox takes as a transaction (`outbox/clients.ts`), on real servers. A
 * pool must be refused, because its row would survive a rollback. Every way to hold a transaction
 * must be accepted. `orms_test.ts` covers TypeORM, Knex and Sequelize.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { sql as drizzleSql } from "drizzle-orm";
import { drizzle as drizzleOnMysql } from "drizzle-orm/mysql2";
import { drizzle as drizzleOnPg } from "drizzle-orm/node-postgres";
import { drizzle as drizzleOnPostgres } from "drizzle-orm/postgres-js";
import { Kysely, MysqlDialect, PostgresDialect, sql as kyselySql } from "kysely";
import mysql from "mysql2/promise";
import pg from "pg";
import postgres from "postgres";
import postgres3 from "postgres-3";
import { BabelQueue, memory } from "@bq/core";
import { Outbox, OutboxRelay } from "@bq/core/outbox";
import {
  drizzleRunner,
  kyselyRunner,
  mysqlExecutor,
  pgExecutor,
  postgresExecutor,
} from "@bq/core/sql";
import { absentSql, brokerOfFile, startSql } from "../fixtures/brokers/mod.ts";
import { IS_BUN } from "../fixtures/bun_clients.ts";
import { URN } from "../fixtures/client.ts";
import { tableName } from "../fixtures/databases.ts";
import { test } from "../fixtures/harness.ts";
import { STORE_FACTORIES } from "./sql_fixture.ts";

type Work = (tx: unknown) => Promise<void>;
/** Runs `work` in a transaction, which rolls back if `work` rejects. */
type Transact = (work: Work) => Promise<unknown>;

interface Driver {
  readonly pool: unknown;
  readonly refused: Readonly<Record<string, unknown>>;
  readonly accepted: Readonly<Record<string, Transact>>;
  close(): Promise<unknown>;
}

function withBareBegin(tx: unknown, run: (statement: string) => PromiseLike<unknown>): Transact {
  return async (work) => {
    await run("BEGIN");
    await work(tx).then(() => run("COMMIT"), async (error) => {
      await run("ROLLBACK");
      throw error;
    });
  };
}

/** Opens a driver with the interface of the `postgres` package. */
async function openTagged(open: (max: number) => postgres.Sql): Promise<Driver> {
  const [pool, poolOfOne] = [open(3), open(1)];
  const reserved = await pool.reserve();
  const executor = postgresExecutor(pool);
  return {
    pool,
    refused: { pool, executor },
    accepted: {
      "transaction": (work) => pool.begin(work),
      "savepoint": (work) => pool.begin((tx) => tx.savepoint(work)),
      "executor's transaction": (work) => executor.transaction(work),
      "client of that transaction": (work) => executor.transaction((tx) => work(tx.client)),
      "reserved connection": withBareBegin(reserved, (text) => reserved.unsafe(text)),
      "pool of one": withBareBegin(poolOfOne, (text) => poolOfOne.unsafe(text)),
    },
    close() {
      reserved.release();
      return Promise.all([pool.end(), poolOfOne.end()]);
    },
  };
}

function openDrizzleOnPostgres(url: string): Promise<Driver> {
  const pool = postgres(url, { onnotice() {} });
  const db = drizzleOnPostgres(pool);
  return Promise.resolve({
    pool,
    refused: { Drizzle: drizzleRunner(db, drizzleSql) },
    accepted: { Drizzle: (work) => db.transaction((tx) => work(drizzleRunner(tx, drizzleSql))) },
    close: () => pool.end(),
  });
}

async function openPg(connectionString: string): Promise<Driver> {
  const pool = new pg.Pool({ connectionString });
  const poolOfOne = new pg.Pool({ connectionString, max: 1 });
  const single = new pg.Client({ connectionString });
  await single.connect();
  const pooled = await pool.connect();
  const executor = pgExecutor(pool);
  const db = drizzleOnPg(pool);
  const kysely = new Kysely({ dialect: new PostgresDialect({ pool }) });
  return {
    pool,
    refused: {
      pool,
      executor,
      Drizzle: drizzleRunner(db, drizzleSql),
      Kysely: kyselyRunner(kysely, kyselySql),
    },
    accepted: {
      "pooled connection": withBareBegin(pooled, (text) => pooled.query(text)),
      "single connection": withBareBegin(single, (text) => single.query(text)),
      "pool of one": withBareBegin(poolOfOne, (text) => poolOfOne.query(text)),
      "executor's transaction": (work) => executor.transaction(work),
      "client of that transaction": (work) => executor.transaction((tx) => work(tx.client)),
      "Drizzle": (work) => db.transaction((tx) => work(drizzleRunner(tx, drizzleSql))),
      "Drizzle on a connection": withBareBegin(
        drizzleRunner(drizzleOnPg(single), drizzleSql),
        (text) => single.query(text),
      ),
      "Kysely": (work) => kysely.transaction().execute((tx) => work(kyselyRunner(tx, kyselySql))),
    },
    close() {
      pooled.release();
      return Promise.all([pool.end(), poolOfOne.end(), single.end()]);
    },
  };
}

async function openMysql(uri: string): Promise<Driver> {
  const pool = mysql.createPool(uri);
  const poolOfOne = mysql.createPool({ uri, connectionLimit: 1 });
  const single = await mysql.createConnection(uri);
  const pooled = await pool.getConnection();
  const executor = mysqlExecutor(pool);
  const db = drizzleOnMysql(pool);
  const kysely = new Kysely({ dialect: new MysqlDialect({ pool: pool.pool as never }) });
  return {
    pool,
    refused: {
      pool,
      executor,
      "Drizzle": drizzleRunner(db, drizzleSql, "mysql"),
      "Kysely": kyselyRunner(kysely, kyselySql, "mysql"),
      "Drizzle with callbacks": drizzleRunner(drizzleOnMysql(pool.pool), drizzleSql, "mysql"),
    },
    accepted: {
      "pooled connection": withBareBegin(pooled, (text) => pooled.query(text)),
      "single connection": withBareBegin(single, (text) => single.query(text)),
      "pool of one": withBareBegin(poolOfOne, (text) => poolOfOne.query(text)),
      "executor's transaction": (work) => executor.transaction(work),
      "client of that transaction": (work) => executor.transaction((tx) => work(tx.client)),
      "Drizzle": (work) => db.transaction((tx) => work(drizzleRunner(tx, drizzleSql, "mysql"))),
      "Drizzle on a connection": withBareBegin(
        drizzleRunner(drizzleOnMysql(single), drizzleSql, "mysql"),
        (text) => single.query(text),
      ),
      "Kysely": (work) =>
        kysely.transaction().execute((tx) => work(kyselyRunner(tx, kyselySql, "mysql"))),
    },
    close() {
      pooled.release();
      return Promise.all([pool.end(), poolOfOne.end(), single.end()]);
    },
  };
}

const OPENERS = {
  postgres: {
    "postgres": (url: string) => openTagged((max) => postgres(url, { max, onnotice() {} })),
    "postgres 3": (url: string) =>
      openTagged((max) => postgres3(url, { max, onnotice() {} }) as never),
    ...IS_BUN && {
      "Bun.sql": (url: string) =>
        openTagged((max) => new (Object(globalThis).Bun.SQL)(url, { max })),
    },
    "Drizzle on postgres": openDrizzleOnPostgres,
    "pg": openPg,
  },
  mysql: { mysql2: openMysql },
};

for (const dialect of ["postgres", "mysql"] as const) {
  const ignore = await absentSql(dialect);
  const server = brokerOfFile(ignore, () => startSql(dialect));
  for (const [name, open] of Object.entries(OPENERS[dialect])) {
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
