/**
 * The public functions that create a `SqlOutboxStore` for each supported database.
 *
 * @module
 */

import { runnerOn } from "../internal/sql/executor.ts";
import {
  type SqlDialect,
  type SqliteDatabase,
  sqliteExecutor,
  type SqlRunner,
} from "../internal/sql/mod.ts";
import { batchClientRunner } from "./http_clients.ts";
import { createListener, toRunner } from "./clients.ts";
import { type SqlOutboxOptions, SqlOutboxStore } from "./sql_store.ts";

/**
 * Creates the store of an `Outbox` and its relay, in PostgreSQL 12 or newer.
 *
 * @param client The result of `postgres(url)`, `neon(url)` or `new pg.Pool()`, or an executor for
 *   another client. A store that only writes needs none, since each write is given its transaction.
 * @param options Table name, retention, ordering and notifications.
 * @returns The store.
 * @throws {BabelQueueError} `invalid_option`, with the option, its value and the limit.
 */
export function postgresStore(client?: unknown, options?: SqlOutboxOptions): SqlOutboxStore {
  return createStore("postgres", client, options);
}

/**
 * Creates the store of an `Outbox` and its relay, in MySQL 8 or MariaDB 10.6, or newer.
 *
 * @param client A pool of `mysql2/promise`, or an executor for another client. A store that only
 *   writes needs none.
 * @param options Table name, retention and ordering.
 * @returns The store.
 * @throws {BabelQueueError} `invalid_option`, with the option, its value and the limit.
 */
export function mysqlStore(client?: unknown, options?: SqlOutboxOptions): SqlOutboxStore {
  return createStore("mysql", client, options);
}

/**
 * Creates the store of an `Outbox` and its relay, in SQLite 3.35 or newer. Give the relay a
 * connection of its own, or write through `executor.transaction()` of the same executor: every
 * statement on a connection with an open transaction becomes part of that transaction.
 *
 * If the relay uses another connection, start your transactions with `BEGIN IMMEDIATE`, or with
 * `database.transaction(fn).immediate()`. After a plain `BEGIN`, a transaction that reads and then
 * writes fails with `database is locked` if the relay has written in between, whatever
 * `busy_timeout` is. An idle relay only reads.
 *
 * @param client A `DatabaseSync` of `node:sqlite`, a `Database` of `bun:sqlite`, a client of D1 or
 *   libSQL, or an executor. A store that only writes needs none.
 * @param options Table name, retention and ordering.
 * @returns The store.
 * @throws {BabelQueueError} `invalid_option`, with the option, its value and the limit.
 */
export function sqliteStore(client?: unknown, options?: SqlOutboxOptions): SqlOutboxStore {
  return createStore("sqlite", client, options);
}

function createStore(
  dialect: SqlDialect,
  client: unknown,
  options?: SqlOutboxOptions,
): SqlOutboxStore {
  if (client === undefined) return new SqlOutboxStore(dialect, undefined, undefined, options);
  // D1, Neon and libSQL need their own adapter, and do not support notifications.
  const batchRunner = batchClientRunner(dialect, client);
  if (batchRunner !== undefined) {
    return new SqlOutboxStore(dialect, batchRunner, undefined, options);
  }
  const plainRunner = toRunner(dialect, client);
  const isDriverClient = plainRunner !== client; // `toRunner` returns a runner unchanged.
  // An executor is a runner that can also start transactions. Executors of one SQLite database wait
  // for each other, which keeps the relay's statements out of `executor.transaction()`.
  const runner: SqlRunner = isDriverClient && dialect === "sqlite"
    ? sqliteExecutor(client as SqliteDatabase)
    : plainRunner;
  // The store wakes its relays only if it knows that their client is a pool.
  if (isDriverClient) runnerOn(client, runner);
  const listen = isDriverClient && dialect === "postgres" ? createListener(client) : undefined;
  return new SqlOutboxStore(dialect, runner, listen, options);
}
