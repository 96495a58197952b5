/**
 * Adapts the database client or transaction that a user passes to the outbox. The driver is
 * recognised by its methods, and wrapped in a `SqlRunner`, the common interface for running SQL.
 * For PostgreSQL, it also builds a `Listen` function, which wakes the relay when rows are written.
 *
 * @module
 */

import { BabelQueueError } from "../core/errors.ts";
import { orUndefined } from "../core/thrown.ts";
import { clientOfRunner, refuseTransaction } from "../internal/sql/executor.ts";
import type {
  MysqlConnection,
  PgConnection,
  PostgresConnection,
  SqlDialect,
  SqliteDatabase,
  SqlRunner,
} from "../internal/sql/mod.ts";
import { mysqlRunner } from "../internal/sql/mysql.ts";
import { pgRunner, postgresRunner } from "../internal/sql/postgres.ts";
import { sqliteRunner } from "../internal/sql/sqlite.ts";
import { connectToPool } from "../internal/util/sql_errors.ts";
import { raceAbort } from "../internal/util/timeouts.ts";
import { batchClientName } from "./http_clients.ts";
import { reportsNoTransaction } from "./reservation.ts";

/** Calls `wake` for notifications on a PostgreSQL channel. Resolves when it stops listening. */
export type Listen = (channel: string, wake: () => void, signal: AbortSignal) => Promise<void>;

/** The members by which drivers are recognised. A plain driver has no `dialect`. */
interface DriverShape {
  readonly dialect?: unknown;
  readonly query?: unknown;
  readonly execute?: unknown;
  readonly unsafe?: unknown;
  readonly prepare?: unknown;
  readonly listen?: unknown;
  readonly connect?: unknown;
  readonly totalCount?: unknown;
  readonly begin?: unknown;
  readonly savepoint?: unknown;
  readonly release?: unknown;
  readonly getConnection?: unknown;
  readonly transaction?: unknown;
  readonly client?: unknown;
  readonly isTransaction?: unknown;
  readonly manager?: unknown;
  readonly createQueryBuilder?: unknown;
  readonly options?: { readonly max?: unknown };
  readonly config?: { readonly connectionLimit?: unknown };
  readonly pool?: DriverShape;
}

/**
 * Wraps a client or transaction in a runner. A runner is returned unchanged.
 *
 * @throws {BabelQueueError} `invalid_option` if `client` does not belong to this kind of database,
 *   or is a client of D1, Neon or libSQL.
 */
export function toRunner(dialect: SqlDialect, client: unknown): SqlRunner {
  const shape = toDriverShape(client);
  if (shape.dialect === dialect && isFunction(shape.query) && isFunction(shape.execute)) {
    return client as SqlRunner;
  }
  const batchClient = batchClientName(dialect, client);
  if (batchClient !== undefined) {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot write to the outbox: a ${batchClient} client cannot be used as a transaction; ` +
        "add the result of outbox.statement() to your batch instead",
    );
  }
  if (shape.dialect === undefined && !isFromTypeorm(shape)) {
    if (dialect === "sqlite" && isFunction(shape.prepare)) {
      return sqliteRunner(client as SqliteDatabase);
    }
    if (dialect === "mysql" && isFunction(shape.query) && isFunction(shape.execute)) {
      return mysqlRunner(client as MysqlConnection);
    }
    if (dialect === "postgres" && isFunction(shape.unsafe)) {
      return postgresRunner(client as PostgresConnection);
    }
    if (dialect === "postgres" && isFunction(shape.query)) return pgRunner(client as PgConnection);
  }
  return refuseTransaction(
    "use the transaction or client for the outbox",
    client === undefined || client === null
      ? `it is ${client}, but must be a ${dialect} client, transaction or runner`
      : `it is not a ${dialect} client, transaction or runner` +
        (dialect === "sqlite" ? " (for Drizzle on SQLite, pass the database's '$client')" : ""),
  );
}

/**
 * Like {@linkcode toRunner}, for a write that must commit or roll back with the caller's own.
 *
 * @throws {BabelQueueError} `invalid_option` also for a pool, an executor or a runner on a pool,
 *   whose statements commit on their own. SQLite has one connection, and is never refused.
 */
export function toTransactionRunner(dialect: SqlDialect, transaction: unknown): SqlRunner {
  const runner = toRunner(dialect, transaction);
  const what = dialect === "sqlite" ? undefined : describePool(toDriverShape(transaction));
  if (what === undefined) return runner;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot write to the outbox: the transaction is ${what}, so the message would be published ` +
      "even after a rollback. Pass the transaction that your callback receives, or the " +
      "connection on which you ran BEGIN. To publish without other writes, begin a transaction " +
      "or pass one connection",
  );
}

/**
 * Returns true for TypeORM's manager, and for a data source, repository or query runner, which each
 * have one. Their `query` would run a statement like that of `pg`, but returns another result.
 */
function isFromTypeorm(shape: DriverShape): boolean {
  return isFunction(toDriverShape(shape.manager ?? shape).createQueryBuilder);
}

/** Names a value that spreads its statements over several connections. Undefined for any other. */
function describePool(shape: DriverShape): string | undefined {
  if (typeof shape.dialect !== "string") return isPool(shape) ? "a pool" : undefined;
  if (isExecutor(shape)) return "an executor";
  const client = toDriverShape(clientOfRunner(shape));
  // Kysely hides its pool, but says whether it is a transaction.
  if (client.isTransaction === false) return "a Kysely instance that is no transaction";
  return isPool(client) ? "a runner on a pool" : undefined;
}

function isExecutor(shape: DriverShape): boolean {
  // An executor's transaction has a `client`, and a custom one may also offer nested transactions.
  if (!isFunction(shape.transaction) || "client" in shape) return false;
  // A custom runner's field may hold a transaction of Knex or `postgres`, which is a function too.
  return !isFunction(toDriverShape(shape.transaction).savepoint);
}

/**
 * Returns true if a relay that reads through `relayRunner` cannot see the uncommitted rows of
 * `transaction`. Otherwise the two may share a connection, and a poll could publish a row that is
 * then rolled back.
 */
export function isHiddenUntilCommit(
  transaction: unknown,
  relayRunner: SqlRunner | undefined,
): boolean {
  const writer = toDriverShape(transaction);
  const reader = toDriverShape(relayRunner);
  if (reader.dialect === "sqlite") {
    // An executor waits for any executor's transaction, but not for one that was begun by hand.
    return isFunction(reader.transaction) && ("client" in writer || reportsNoTransaction(writer));
  }
  // An executor hides the size of its pool, which the writer may share after a bare BEGIN.
  const writerClient = toDriverShape(clientOfRunner(writer) ?? writer);
  return describePool(reader) !== undefined && poolSize(writerClient) !== 1;
}

/** Returns true for a driver's pool, unless it has one connection, on which a bare BEGIN works. */
function isPool(shape: DriverShape): boolean {
  const size = poolSize(shape);
  return size !== undefined && size !== 1;
}

/** Returns a pool's connection limit, NaN if that is unknown, or undefined for any other value. */
function poolSize(shape: DriverShape): number | undefined {
  // A transaction or a reserved connection may have all the methods of its pool, as in `Bun.sql`.
  if (isFunction(shape.savepoint) || isFunction(shape.release)) return undefined;
  if (isFunction(shape.getConnection)) {
    // A pool of `mysql2/promise` wraps a pool with callbacks, which is what Drizzle may hold.
    return Number((shape.pool ?? shape).config?.connectionLimit);
  }
  const isPgPool = isFunction(shape.connect) && typeof shape.totalCount === "number";
  const isPostgresPool = isFunction(shape.unsafe) && isFunction(shape.begin);
  return isPgPool || isPostgresPool ? Number(shape.options?.max) : undefined;
}

function isFunction(member: unknown): boolean {
  return typeof member === "function";
}

function toDriverShape(value: unknown): DriverShape {
  const hasMembers = (typeof value === "object" && value !== null) || typeof value === "function";
  return hasMembers ? value as DriverShape : {};
}

/** The listening API of the `postgres` package. */
interface PostgresListener {
  listen(
    channel: string,
    onNotify: () => void,
    onListen: () => void,
  ): Promise<{ unlisten(): Promise<void> }>;
}

/** The listening API of a pooled connection of the `pg` package. */
interface PgListener extends PgConnection {
  on(event: "notification" | "error" | "end", listener: () => void): unknown;
  release(destroy: boolean): void;
}

/** Returns the `Listen` function for a PostgreSQL client, or undefined if it cannot listen. */
export function createListener(client: unknown): Listen | undefined {
  const { unsafe, listen, connect, totalCount, options } = toDriverShape(client);
  if (typeof unsafe === "function" && typeof listen === "function") {
    return (channel, wake, signal) =>
      listenWithPostgresJs(client as PostgresListener, channel, wake, signal);
  }
  // `totalCount` identifies a `pg` pool. Listening occupies one of its connections, so a pool that
  // is limited to one would have none left for queries.
  if (
    typeof connect === "function" && typeof totalCount === "number" && Number(options?.max) !== 1
  ) {
    const pool = client as { connect(): Promise<PgListener> };
    return (channel, wake, signal) => listenWithPgPool(pool, channel, wake, signal);
  }
  return undefined;
}

/**
 * Listens through the `postgres` package, which reconnects by itself. `wake` is also passed as the
 * callback for each (re)connection, because a notification may have been missed while disconnected.
 */
async function listenWithPostgresJs(
  client: PostgresListener,
  channel: string,
  wake: () => void,
  signal: AbortSignal,
): Promise<void> {
  const subscription = await client.listen(channel, wake, wake);
  await raceAbort(new Promise<void>(() => {}), signal, () => {});
  // The connection, or the whole client, may already be closed.
  await subscription.unlisten().catch(() => {});
}

/** Listens on a connection from a `pg` pool, and destroys that connection afterwards. */
async function listenWithPgPool(
  pool: { connect(): Promise<PgListener> },
  channel: string,
  wake: () => void,
  signal: AbortSignal,
): Promise<void> {
  const client = await connectToPool(pool);
  try {
    const connectionLost = new Promise<void>((resolve) => {
      client.on("error", resolve);
      client.on("end", resolve);
    });
    client.on("notification", wake);
    await client.query(`LISTEN "${channel}"`, []);
    wake(); // Rows may have been written before LISTEN took effect.
    await raceAbort(connectionLost, signal, () => {});
  } finally {
    orUndefined(() => client.release(true));
  }
}
