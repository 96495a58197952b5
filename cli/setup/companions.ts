/**
 * Opens the companion that a URL names, and imports only the driver that it needs. A _companion_
 * is the Redis or SQL store in which workers keep timers, jobs, pauses and their own status.
 *
 * @module
 */

import type { Companion } from "@bq/core/companion";
import type { MysqlPool, MysqlPooled, PgPool, PgPooled, SqlExecutor } from "@bq/core/sql";
import { cleanUrl, messageOf, rethrow } from "@bq/core/transport";
import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { importTransport } from "./brokers.ts";
import { UsageError } from "../terminal/exit.ts";
import { optionalPackage } from "./optional_package.ts";

/** A companion and, for a SQL store, the function that closes its database connections. */
export interface OpenCompanion {
  readonly companion: Companion;
  close?(): void | Promise<void>;
}

/** An open SQL database, whichever driver it uses. */
interface Database {
  readonly executor: SqlExecutor;
  close(): void | Promise<void>;
}

interface ClosablePool {
  end(): Promise<void>;
}

// The drivers are optional packages, so the parts that this file uses are declared here.
interface PgModule {
  readonly Pool: new (
    options: object,
  ) => PgPool<PgPooled> & ClosablePool & { on(event: "error", listener: () => void): void };
}

interface MysqlModule {
  createPool(url: string): MysqlPool<MysqlPooled> & ClosablePool;
}

/** Opens the companion at a URL. Errors never quote a URL that may contain a password. */
export async function openCompanion(rawUrl: string, cwd: string): Promise<OpenCompanion> {
  const url = cleanUrl("companion", rawUrl);
  if (/^redis[\w+-]*:\/\//i.test(url)) {
    const { redisCompanion } = await importTransport(url) as {
      redisCompanion(url: string, options: { allowEviction: boolean }): Companion;
    };
    // An operator must be able to inspect and empty a server that evicts keys.
    return { companion: redisCompanion(url, { allowEviction: true }) };
  }
  const { executor, close } = await openDatabase(url, cwd);
  const { sqlCompanion } = await import("@bq/core/companion");
  // Do not create tables. A database without them is the wrong one, and empty tables would falsely
  // report that no worker is running.
  return { companion: sqlCompanion(executor, { migrate: false }), close };
}

function openDatabase(url: string, cwd: string): Promise<Database> {
  if (/^postgres(ql)?:\/\//i.test(url)) return openPostgres(url);
  if (/^(mysql|mariadb):\/\//i.test(url)) return openMysql(url);
  if (/^sqlite:/i.test(url)) return openSqlite(resolve(cwd, url.replace(/^sqlite:(\/\/)?/i, "")));
  throw new UsageError(
    "Cannot use the companion's URL: it must begin with redis://, rediss://, postgres://, mysql:// or sqlite:",
  );
}

function requireValidUrl(url: string): string {
  if (URL.canParse(url)) return url;
  throw new UsageError(
    "Cannot use the companion's URL: it is not a valid URL; percent-encode any special " +
      "characters in the password",
  );
}

async function openPostgres(url: string): Promise<Database> {
  const connectionString = requireValidUrl(url);
  const { default: { Pool } } = await optionalPackage<{ default: PgModule }>(
    "pg",
    () => import("pg" as string).catch(rethrow),
    "npm:pg@^8.23.1",
  );
  const pool = new Pool({ connectionString });
  // Without a listener, losing an idle connection would crash the process. If the database is
  // down, the next statement reports that.
  pool.on("error", () => {});
  const { pgExecutor } = await import("@bq/core/sql");
  return { executor: pgExecutor(pool), close: () => pool.end() };
}

async function openMysql(url: string): Promise<Database> {
  const uri = requireValidUrl(url);
  const driver = await optionalPackage<MysqlModule>(
    "mysql2",
    () => import("mysql2/promise" as string).catch(rethrow),
    "npm:mysql2@^3.26.1/promise",
  );
  const pool = driver.createPool(uri);
  const { mysqlExecutor } = await import("@bq/core/sql");
  return { executor: mysqlExecutor(pool), close: () => pool.end() };
}

async function openSqlite(path: string): Promise<Database> {
  // SQLite creates missing files, so a mistyped path would open an empty database with no workers.
  if (!existsSync(path)) {
    throw new UsageError(`Cannot open the companion: the file ${path} does not exist`);
  }
  const { sqliteExecutor } = await import("@bq/core/sql");
  const [moduleName, className] = "Bun" in globalThis
    ? ["bun:sqlite", "Database"]
    : ["node:sqlite", "DatabaseSync"];
  try {
    const database = new (await import(moduleName))[className](path);
    // Workers use the same file, so wait up to 4 seconds for their locks.
    database.exec("PRAGMA busy_timeout = 4000");
    return { executor: sqliteExecutor(database), close: () => database.close() };
  } catch (cause) {
    throw new Error(`Cannot open the companion ${path}: ${messageOf(cause)}`, { cause });
  }
}
