/**
 * Opens a small pool of each SQL client for `busy_pool_test.ts`. Each pool gets its own database,
 * and a second client through which the test inspects that database and injects faults.
 *
 * @module
 */

import { mkdir, mkdtemp, rm } from "node:fs/promises";
import { join } from "node:path";
import { mysqlExecutor, pgExecutor, postgresExecutor, type SqlExecutor } from "@bq/core/sql";
import mysql from "mysql2/promise";
import pg from "pg";
import postgres from "postgres";
import postgres3 from "postgres-3";
import { numberPlaceholders } from "../../../internal/sql/placeholders.ts";
import { inTransaction } from "../../../internal/sql/sqlite_busy.ts";
import { bunSql } from "../../fixtures/bun_clients.ts";
import { CLIENT_OPENERS, openSqlite, tableName } from "../../fixtures/databases.ts";

/** The number of connections in each pool. */
export const POOL_SIZE = 3;
/** The bit of MySQL's server status for an open transaction. */
const STATUS_IN_TRANSACTION = 1;
/** Makes `sql.unsafe()` prepare its statement like a tagged template, even without parameters. */
const AS_TEMPLATE = { prepare: true, simple: false };

/** A pool that the library shares with an application. */
export interface SmallPool {
  readonly executor: SqlExecutor;
  /** Runs a statement as the application does: on the client itself, and prepared. */
  runAsApplication(sql: string, values: number[]): PromiseLike<unknown>;
  close(): Promise<void>;
}

/** A pool that the test can inspect and disrupt. */
export interface WatchedPool extends SmallPool {
  /** Another client of the same database. */
  readonly observer: SqlExecutor;
  /** Makes the server close one of the pool's connections. Absent for SQLite. */
  cut?(index: number): Promise<void>;
  /** Counts the connections of the pool that are inside a transaction. */
  countOpenTransactions(): Promise<number>;
}

/** Opens a pool of `postgres` 4. */
export function postgres4Pool(url: string): SmallPool {
  return postgresPool(postgres, url);
}

/** Opens a pool of `postgres` 3. */
export function postgres3Pool(url: string, options: object): SmallPool {
  // If a connection closes with a query still unsent, this client sends nothing more on it, not
  // even the next login, until 1,024 bytes are buffered (docs/brokers/hosted.md). Padding the login
  // to that size avoids the stall.
  const connection = { "trial.padding": "x".repeat(1_024) };
  return postgresPool(postgres3, url, { connection, ...options });
}

function postgresPool(createClient: unknown, url: string, options: object = {}): SmallPool {
  const settings = { max: POOL_SIZE, max_lifetime: null, backoff: () => 0, ...options };
  const sql = (createClient as typeof postgres)(url, settings);
  return {
    executor: postgresExecutor(sql),
    runAsApplication: (text, values) => sql.unsafe(numberPlaceholders(text), values, AS_TEMPLATE),
    close: () => sql.end({ timeout: 0 }),
  };
}

/** Opens a pool of `Bun.SQL`. */
export function bunPool(url: string): SmallPool {
  const sql = bunSql(url, { max: POOL_SIZE });
  return {
    executor: postgresExecutor(sql),
    runAsApplication: (text, values) => sql.unsafe(numberPlaceholders(text), values as never[]),
    close: () => sql.close({ timeout: 0 }),
  };
}

/** Opens a pool of `pg`. */
export function pgPool(url: string): SmallPool {
  const pool: pg.Pool = new pg.Pool({ connectionString: url, max: POOL_SIZE });
  return {
    executor: pgExecutor(pool),
    runAsApplication: (text, values) =>
      pool.query({ name: text, text: numberPlaceholders(text), values }),
    close: () => pool.end(),
  };
}

/** Opens a pool on a new database of a PostgreSQL server. */
export async function openWatchedPostgres(
  serverUrl: string,
  open: (url: string) => SmallPool,
): Promise<WatchedPool> {
  const name = tableName();
  const server = CLIENT_OPENERS.pg(serverUrl);
  await server.executor.execute(`CREATE DATABASE ${name}`);
  const url = new URL(`/${name}`, serverUrl).href;
  const observer = CLIENT_OPENERS.pg(`${url}?application_name=observer`);
  const pool = open(url);
  const sessions = `SELECT pid FROM pg_stat_activity WHERE datname = '${name}' ` +
    "AND backend_type = 'client backend' AND application_name <> 'observer'";
  return {
    ...pool,
    observer: observer.executor,
    async cut(index) {
      const chosen = `${sessions} ORDER BY pid OFFSET ${index} LIMIT 1`;
      await server.executor.query(`SELECT pg_terminate_backend(pid) FROM (${chosen}) AS chosen`);
    },
    async countOpenTransactions() {
      const rows = await server.executor.query(`${sessions} AND state LIKE 'idle in transaction%'`);
      return rows.length;
    },
    async close() {
      await Promise.all([pool.close(), observer.close()]);
      await server.executor.execute(`DROP DATABASE ${name} WITH (FORCE)`).finally(server.close);
    },
  };
}

/** Opens a pool of `mysql2` on a new database of a server. */
export async function openWatchedMysql(serverUrl: string): Promise<WatchedPool> {
  const name = tableName();
  const server = CLIENT_OPENERS.mysql2(serverUrl);
  await server.executor.execute(`CREATE DATABASE ${name}`).finally(server.close);
  const uri = new URL(`/${name}`, serverUrl).href;
  const observer = CLIENT_OPENERS.mysql2(uri);
  const pool = mysql.createPool({ uri, connectionLimit: POOL_SIZE });
  const threads: number[] = [];
  pool.on("connection", ({ threadId }) => threads.push(threadId));
  return {
    executor: mysqlExecutor(pool),
    runAsApplication: (text, values) => pool.execute(text, values),
    observer: observer.executor,
    async cut(index) {
      for (const thread of threads.splice(index, 1)) {
        await observer.executor.execute(`KILL ${thread}`);
      }
    },
    async countOpenTransactions() {
      // The pool gives each of these concurrent statements a different connection.
      const answers = await Promise.all(
        Array.from({ length: POOL_SIZE }, () => pool.query<mysql.ResultSetHeader>("DO 0")),
      );
      return answers.filter(([{ serverStatus }]) => serverStatus & STATUS_IN_TRANSACTION).length;
    },
    async close() {
      await pool.end();
      await observer.executor.execute(`DROP DATABASE ${name}`).finally(observer.close);
    },
  };
}

/** Opens this platform's SQLite on a new file. */
export async function openWatchedSqlite(): Promise<WatchedPool> {
  await mkdir(".out", { recursive: true });
  const folder = await mkdtemp(join(".out", "sqlite-"));
  const path = join(folder, "shop.db");
  const { executor, client, close } = await openSqlite(path);
  await executor.query("PRAGMA journal_mode = WAL");
  await executor.execute("PRAGMA synchronous = OFF");
  const observer = await openSqlite(path);
  return {
    executor,
    // There is one connection, so a statement on the client itself would join an open transaction.
    runAsApplication: (text, values) => executor.query(text, values),
    observer: observer.executor,
    countOpenTransactions: () => Promise.resolve(inTransaction(client as never) ? 1 : 0),
    async close() {
      await Promise.all([close(), observer.close()]);
      await rm(folder, { recursive: true });
    },
  };
}
