/**
 * Makes the companion of a URL, and loads only the client of its store.
 *
 * @module
 */

import type { Companion } from "@bq/core/companion";
import type { MysqlPool, MysqlPooled, PgPool, PgPooled, SqlExecutor } from "@bq/core/sql";
import { cleanUrl, messageOf, rethrow } from "@bq/core/transport";
import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { packageOf } from "./brokers.ts";
import { UsageError } from "../terminal/exit.ts";
import { optionalPackage } from "./optional_package.ts";

/** A companion, with the end of the database client that was made for it. */
export interface OpenCompanion {
  readonly companion: Companion;
  close?(): void | Promise<void>;
}

interface Database {
  readonly executor: SqlExecutor;
  close(): void | Promise<void>;
}

interface Ending {
  end(): Promise<void>;
}

interface Pg {
  readonly Pool: new (
    options: object,
  ) => PgPool<PgPooled> & Ending & { on(event: "error", listener: () => void): void };
}

interface Mysql {
  createPool(url: string): MysqlPool<MysqlPooled> & Ending;
}

/** Makes the companion of a URL. No error quotes a URL that may hold a password. */
export async function companionOf(given: string, cwd: string): Promise<OpenCompanion> {
  const url = cleanUrl("companion", given);
  if (/^redis[\w+-]*:\/\//i.test(url)) {
    const loaded = await packageOf(url) as { redisCompanion(url: string): Companion };
    return { companion: loaded.redisCompanion(url) };
  }
  const { executor, close } = await databaseOf(url, cwd);
  const { sqlCompanion } = await import("@bq/core/companion");
  // A database without the tables is the wrong one, and new tables would say that nobody works.
  return { companion: sqlCompanion(executor, { migrate: false }), close };
}

function databaseOf(url: string, cwd: string): Promise<Database> {
  if (/^postgres(ql)?:\/\//i.test(url)) return postgres(url);
  if (/^(mysql|mariadb):\/\//i.test(url)) return mysql(url);
  if (/^sqlite:/i.test(url)) return sqlite(resolve(cwd, url.replace(/^sqlite:(\/\/)?/i, "")));
  throw new UsageError(
    "Cannot use the companion's URL: it must begin with redis://, rediss://, postgres://, mysql:// or sqlite:",
  );
}

function checked(url: string): string {
  if (URL.canParse(url)) return url;
  throw new UsageError(
    "Cannot use the companion's URL: it is not a valid URL; percent-encode the special characters of a password",
  );
}

async function postgres(url: string): Promise<Database> {
  const connectionString = checked(url);
  const { default: { Pool } } = await optionalPackage<{ default: Pg }>(
    "pg",
    () => import("pg" as string).catch(rethrow),
    "npm:pg@^8.23.1",
  );
  const pool = new Pool({ connectionString });
  // The loss of an idle connection would end the process. The next statement reports an outage.
  pool.on("error", () => {});
  const { pgExecutor } = await import("@bq/core/sql");
  return { executor: pgExecutor(pool), close: () => pool.end() };
}

async function mysql(url: string): Promise<Database> {
  const uri = checked(url);
  const client = await optionalPackage<Mysql>(
    "mysql2",
    () => import("mysql2/promise" as string).catch(rethrow),
    "npm:mysql2@^3.26.1/promise",
  );
  const pool = client.createPool(uri);
  const { mysqlExecutor } = await import("@bq/core/sql");
  return { executor: mysqlExecutor(pool), close: () => pool.end() };
}

async function sqlite(path: string): Promise<Database> {
  // A slip in the path would make a new file, which knows no worker.
  if (!existsSync(path)) {
    throw new UsageError(`Cannot open the companion: there is no file ${path}`);
  }
  const { sqliteExecutor } = await import("@bq/core/sql");
  const [entry, name] = "Bun" in globalThis
    ? ["bun:sqlite", "Database"]
    : ["node:sqlite", "DatabaseSync"];
  try {
    const database = new (await import(entry))[name](path);
    database.exec("PRAGMA busy_timeout = 4000");
    return { executor: sqliteExecutor(database), close: () => database.close() };
  } catch (cause) {
    throw new Error(`Cannot open the companion ${path}: ${messageOf(cause)}`, { cause });
  }
}
