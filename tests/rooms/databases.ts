/**
 * Every client of a database that executors are made of, on databases that are started for a test
 * file.
 *
 * @module
 */

import process from "node:process";
import mysql from "mysql2/promise";
import pg from "pg";
import postgres from "postgres";
import {
  mysqlExecutor,
  pgExecutor,
  postgresExecutor,
  type SqlExecutor,
  sqliteExecutor,
} from "../../sql/mod.ts";
import { absentSql, brokerOfFile, type SqlKind, startSql } from "../fixtures/brokers/mod.ts";

/** An executor that a test has opened. */
export interface OpenDatabase {
  readonly executor: SqlExecutor<unknown>;
  /** The database client behind the executor. */
  readonly client: unknown;
  /** Ends its connections. */
  close(): Promise<void>;
}

/** One client, on its database. */
export interface Client {
  /** The client's name. */
  readonly name: string;
  /** True if its tests are skipped here. */
  readonly ignore: boolean;
  /** The URL of its server, inside a test. */
  url?(): string;
  /** Opens it, inside a test. */
  open(): Promise<OpenDatabase>;
}

/** Opens a client of a server by its URL. */
export const OPEN: Readonly<Record<"postgres" | "pg" | "mysql2", (url: string) => OpenDatabase>> = {
  postgres(url) {
    const sql = postgres(url, { onnotice: () => {}, max: 10 });
    return { executor: postgresExecutor(sql), client: sql, close: () => sql.end() };
  },
  pg(url) {
    const pool: pg.Pool = new pg.Pool({ connectionString: url });
    pool.on("error", () => {}); // a server that is killed
    return { executor: pgExecutor(pool), client: pool, close: () => pool.end() };
  },
  mysql2(url) {
    const pool = mysql.createPool(url);
    return { executor: mysqlExecutor(pool), client: pool, close: () => pool.end() };
  },
};

/** Opens a database of SQLite: `bun:sqlite` under Bun, else `node:sqlite`. */
export async function openSqlite(path: string): Promise<OpenDatabase> {
  if ("Bun" in globalThis) {
    const name = "bun:sqlite";
    const { Database } = await import(name);
    const database = new Database(path);
    database.exec("PRAGMA busy_timeout = 10000");
    return {
      executor: sqliteExecutor(database),
      client: database,
      close: () => Promise.resolve(database.close()),
    };
  }
  const { DatabaseSync } = await import("node:sqlite");
  const database = new DatabaseSync(path);
  database.exec("PRAGMA busy_timeout = 10000");
  return {
    executor: sqliteExecutor(database),
    client: database,
    close: () => Promise.resolve(database.close()),
  };
}

/** Every client that this platform runs, its database started for the file. */
export async function clientsOfFile(): Promise<readonly Client[]> {
  const server = async (kind: SqlKind): Promise<{ ignore: boolean; url: () => string }> => {
    const ignore = await absentSql(kind);
    const broker = brokerOfFile(ignore, () => startSql(kind));
    return { ignore, url: () => broker().url };
  };
  const postgresServer = await server("postgres");
  const mariadbServer = await server("mariadb");
  const over = (name: keyof typeof OPEN, { ignore, url }: typeof postgresServer): Client => ({
    name,
    ignore,
    url,
    open: () => Promise.resolve(OPEN[name](url())),
  });
  return [
    over("postgres", postgresServer),
    over("pg", postgresServer),
    over("mysql2", mariadbServer),
    // The client is the same as on MariaDB, so one platform is enough.
    ..."Deno" in globalThis
      ? [{ ...over("mysql2", await server("mysql")), name: "mysql2 on MySQL" }]
      : [],
    {
      name: "Bun" in globalThis ? "bun:sqlite" : "node:sqlite",
      ignore: false,
      open: () => openSqlite(":memory:"),
    },
  ];
}

/** A table name that no other test uses. */
export function tableName(): string {
  return `t_${process.pid}_${crypto.randomUUID().slice(0, 8)}`;
}
