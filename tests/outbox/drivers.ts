/**
 * Opens each driver and query builder of the outbox guide, with every way to hold a transaction.
 * `orms.ts` does the same for TypeORM, Knex and Sequelize.
 *
 * @module
 */

import { sql as drizzleSql } from "drizzle-orm";
import { drizzle as drizzleOnMysql } from "drizzle-orm/mysql2";
import { drizzle as drizzleOnPg } from "drizzle-orm/node-postgres";
import { drizzle as drizzleOnPostgres } from "drizzle-orm/postgres-js";
import { Kysely, MysqlDialect, PostgresDialect, sql as kyselySql } from "kysely";
import mysql from "mysql2/promise";
import pg from "pg";
import postgres from "postgres";
import postgres3 from "postgres-3";
import {
  drizzleRunner,
  kyselyRunner,
  mysqlExecutor,
  pgExecutor,
  postgresExecutor,
} from "@bq/core/sql";
import { numberPlaceholders } from "../../internal/sql/placeholders.ts";
import { IS_BUN } from "../fixtures/bun_clients.ts";

type Work = (tx: unknown) => Promise<void>;
/** Runs `work` in a transaction, which rolls back if `work` rejects. */
export type Transact = (work: Work) => Promise<unknown>;

export interface Driver {
  readonly pool: unknown;
  /** The values that look like a transaction, but would commit each statement. */
  readonly refused: Readonly<Record<string, unknown>>;
  readonly accepted: Readonly<Record<string, Transact>>;
  close(): Promise<unknown>;
}

export function withBareBegin(
  tx: unknown,
  run: (statement: string) => PromiseLike<unknown>,
  begin = "BEGIN",
): Transact {
  return async (work) => {
    await run(begin);
    await work(tx).then(() => run("COMMIT"), async (error) => {
      await run("ROLLBACK");
      throw error;
    });
  };
}

/** A user's own runner. Its field `transaction` is a function, like an executor's method. */
function runnerHolding(transaction: postgres.TransactionSql): unknown {
  const run = (text: string, values: never[]) =>
    transaction.unsafe(numberPlaceholders(text), values);
  return {
    dialect: "postgres",
    transaction,
    query: run,
    execute: async (text: string, values: never[]) => (await run(text, values)).count,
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
      "runner with a field named transaction": (work) =>
        pool.begin((tx) => work(runnerHolding(tx))),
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

type Open = (url: string) => Promise<Driver>;

/** The function that opens each driver, by dialect and name. */
export const DRIVER_OPENERS: Record<"postgres" | "mysql", Record<string, Open>> = {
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
