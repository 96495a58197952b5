/**
 * Recognises a database client or transaction by its methods, and makes a runner or a listener of it.
 *
 * @module
 */

import { BabelQueueError } from "../core/errors.ts";
import { orUndefined } from "../core/thrown.ts";
import { refuseTransaction } from "../internal/sql/executor.ts";
import {
  type MysqlConnection,
  mysqlRunner,
  type PgConnection,
  pgRunner,
  type PostgresConnection,
  postgresRunner,
  type SqlDialect,
  type SqliteDatabase,
  sqliteRunner,
  type SqlRunner,
} from "../internal/sql/mod.ts";
import { batchClientName } from "./batch_clients.ts";

/** Listens to a channel of PostgreSQL; resolves when it stops listening. */
export type Listen = (channel: string, wake: () => void, signal: AbortSignal) => Promise<void>;

/** Parts by which clients are recognised. */
interface Shape {
  readonly dialect?: unknown;
  readonly query?: unknown;
  readonly execute?: unknown;
  readonly unsafe?: unknown;
  readonly prepare?: unknown;
  readonly listen?: unknown;
  readonly connect?: unknown;
  readonly totalCount?: unknown;
  readonly options?: { readonly max?: unknown };
}

/**
 * Makes a runner of what the user gave for a client or a transaction.
 *
 * @param dialect The database.
 * @param given A client, a transaction, or a runner.
 * @throws {BabelQueueError} `invalid_option` when it is none of this database, or a client of D1, Neon or libSQL.
 */
export function runnerOf(dialect: SqlDialect, given: unknown): SqlRunner {
  const shape = shapeOf(given);
  const is = (part: unknown): boolean => typeof part === "function";
  if (shape.dialect === dialect && is(shape.query) && is(shape.execute)) return given as SqlRunner;
  const batching = batchClientName(dialect, given);
  if (batching !== undefined) {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot write to the outbox: a client of ${batching} is not supported as a transaction; ` +
        "put the result of outbox.statement() into your batch instead",
    );
  }
  if (shape.dialect === undefined) {
    if (dialect === "sqlite" && is(shape.prepare)) return sqliteRunner(given as SqliteDatabase);
    if (dialect === "mysql" && is(shape.query) && is(shape.execute)) {
      return mysqlRunner(given as MysqlConnection);
    }
    if (dialect === "postgres" && is(shape.unsafe)) {
      return postgresRunner(given as PostgresConnection);
    }
    if (dialect === "postgres" && is(shape.query)) return pgRunner(given as PgConnection);
  }
  return refuseTransaction(
    "use the transaction or client for the outbox",
    `it is not a client of ${dialect}, a transaction of one, or a runner` +
      (dialect === "sqlite" ? " (for Drizzle on SQLite, pass the database's '$client')" : ""),
  );
}

function shapeOf(given: unknown): Shape {
  const some = (typeof given === "object" && given !== null) || typeof given === "function";
  return some ? given as Shape : {};
}

/** The part of `postgres` that listens. */
interface PostgresListener {
  listen(
    channel: string,
    heard: () => void,
    listening: () => void,
  ): Promise<{ unlisten(): Promise<void> }>;
}

/** The part of a connection of `pg` that listens. */
interface PgListener extends PgConnection {
  on(event: "notification" | "error" | "end", listener: () => void): unknown;
  release(destroy: boolean): void;
}

/**
 * Gives the function by which a client listens to a channel.
 *
 * @param given A client of PostgreSQL.
 * @returns The function; undefined when the client cannot listen.
 */
export function listenerOf(given: unknown): Listen | undefined {
  const { unsafe, listen, connect, totalCount, options } = shapeOf(given);
  if (typeof unsafe === "function" && typeof listen === "function") {
    return (channel, wake, signal) =>
      listenPostgres(given as PostgresListener, channel, wake, signal);
  }
  // Listening occupies a connection of the pool, and the statements need another one.
  if (
    typeof connect === "function" && typeof totalCount === "number" && Number(options?.max) !== 1
  ) {
    const pool = given as { connect(): Promise<PgListener> };
    return (channel, wake, signal) => listenPg(pool, channel, wake, signal);
  }
  return undefined;
}

/** The client reconnects by itself, and says when it listens again: something may have been missed. */
async function listenPostgres(
  client: PostgresListener,
  channel: string,
  wake: () => void,
  signal: AbortSignal,
): Promise<void> {
  const { unlisten } = await client.listen(channel, wake, wake);
  await aborted(signal);
  // The connection may be gone by now, or the whole client.
  await unlisten().catch(() => {});
}

/** On a connection of the pool. */
async function listenPg(
  pool: { connect(): Promise<PgListener> },
  channel: string,
  wake: () => void,
  signal: AbortSignal,
): Promise<void> {
  const client = await pool.connect();
  try {
    const lost = new Promise<void>((resolve) => {
      client.on("error", resolve);
      client.on("end", resolve);
    });
    client.on("notification", wake);
    await client.query(`LISTEN "${channel}"`, []);
    wake();
    await Promise.race([lost, aborted(signal)]);
  } finally {
    orUndefined(() => client.release(true));
  }
}

function aborted(signal: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    if (signal.aborted) resolve();
    else signal.addEventListener("abort", () => resolve(), { once: true });
  });
}
