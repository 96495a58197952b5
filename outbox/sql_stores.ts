/**
 * Stores by database.
 *
 * @module
 */

import {
  type SqlDialect,
  type SqliteDatabase,
  sqliteExecutor,
  type SqlRunner,
} from "../internal/sql/mod.ts";
import { batchClientRunner } from "./batch_clients.ts";
import { listenerOf, runnerOf } from "./clients.ts";
import { type SqlOutboxOptions, SqlOutboxStore } from "./sql_store.ts";

/**
 * Creates the store of an `Outbox` and its relay, in PostgreSQL 12 or newer.
 *
 * @param client The result of `postgres(url)`, `neon(url)` or `new pg.Pool()`, or an executor for another
 *   client. A store that only writes needs none, since each write is given its transaction.
 * @param options Table, retention, order, wake-up.
 * @returns The store.
 * @throws {BabelQueueError} `invalid_option`, with the option, its value and the limit.
 */
export function postgresStore(client?: unknown, options?: SqlOutboxOptions): SqlOutboxStore {
  return make("postgres", client, options);
}

/**
 * Creates the store of an `Outbox` and its relay, in MySQL 8 or MariaDB 10.6, or newer.
 *
 * @param client A pool of `mysql2/promise`, or an executor for another client. A store that only
 *   writes needs none.
 * @param options Table, retention, order.
 * @returns The store.
 * @throws {BabelQueueError} `invalid_option`, with the option, its value and the limit.
 */
export function mysqlStore(client?: unknown, options?: SqlOutboxOptions): SqlOutboxStore {
  return make("mysql", client, options);
}

/**
 * Creates the store of an `Outbox` and its relay, in SQLite 3.35 or newer. Give the relay a
 * connection of its own, or write through `executor.transaction()` of the same executor: every
 * statement on a connection with an open transaction becomes part of that transaction.
 *
 * @param client A `DatabaseSync` of `node:sqlite`, a `Database` of `bun:sqlite`, a client of D1 or
 *   libSQL, or an executor. A store that only writes needs none.
 * @param options Table, retention, order.
 * @returns The store.
 * @throws {BabelQueueError} `invalid_option`, with the option, its value and the limit.
 */
export function sqliteStore(client?: unknown, options?: SqlOutboxOptions): SqlOutboxStore {
  return make("sqlite", client, options);
}

function make(dialect: SqlDialect, client: unknown, options?: SqlOutboxOptions): SqlOutboxStore {
  if (client === undefined) return new SqlOutboxStore(dialect, undefined, undefined, options);
  const batching = batchClientRunner(dialect, client);
  if (batching !== undefined) return new SqlOutboxStore(dialect, batching, undefined, options);
  const given = runnerOf(dialect, client);
  const raw = given !== client;
  // The executors of one database wait for each other's transactions.
  const runner: SqlRunner = raw && dialect === "sqlite"
    ? sqliteExecutor(client as SqliteDatabase)
    : given;
  const listen = raw && dialect === "postgres" ? listenerOf(client) : undefined;
  return new SqlOutboxStore(dialect, runner, listen, options);
}
