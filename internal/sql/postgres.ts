/**
 * Adapts the PostgreSQL clients to the `SqlExecutor` interface that the SQL stores use.
 * `postgresExecutor` serves the `postgres` package (postgres.js) and `Bun.sql`, which share an API.
 * `pgExecutor` serves the `pg` package (node-postgres).
 *
 * @module
 */

import { systemClock } from "../../core/clock.ts";
import { BabelQueueError } from "../../core/errors.ts";
import { ignoreErrorEvents } from "../util/client_errors.ts";
import { type ClientKind, isPlainClient, routesOnAcquire } from "../util/plain_client.ts";
import { connectToPool, rethrowWithoutUrl } from "../util/sql_errors.ts";
import { sleep } from "../util/timeouts.ts";
import { warnOfOldBun } from "./bun_version.ts";
import {
  type AbortableRead,
  type AbortableWrite,
  refuseClient,
  registerBuiltIn,
  type SqlExecutor,
  type SqlRow,
  type SqlRunner,
} from "./executor.ts";
import { renewAndShouldClose, renewIfReadOnly, rethrowAfter, warnIfReadOnly } from "./failover.ts";
import { numberPlaceholders } from "./placeholders.ts";
import { beginOnHeldConnection, hasUnsafeBegin } from "./postgres3_begin.ts";
import { isPostgres4Pool, postgres4Calls } from "./postgres4_abort.ts";
import {
  isPostgres4,
  mayHavePooler,
  runUnpipelined,
  warnOfShortPipeline,
} from "./postgres_pooler.ts";
import { inPostgresTransaction } from "./postgres_transaction.ts";
import { TransactionScope } from "./transaction_scope.ts";

const POSTGRES_CLIENT: ClientKind = { methods: ["unsafe"], signs: ["file"] };
/** How long a request to cancel a statement may occupy its connection. */
const CANCEL_TIMEOUT_MS = 2_000;

const PG_POOL: ClientKind = { methods: ["query", "connect"], signs: ["_pulseQueue"] };

/** The rows that `postgres` returns, with the number of affected rows. */
export interface PostgresRows extends ArrayLike<unknown> {
  /** The number of rows that the statement returned or changed. */
  readonly count: number | null;
}

/** The part of `postgres` that runs a statement. Structural, to avoid a dependency. */
export interface PostgresConnection {
  /** Runs a statement. */
  unsafe(sql: string, values?: never[], options?: { prepare: boolean }): PromiseLike<PostgresRows>;
}

/** The required methods of `postgres(url)`. */
export interface PostgresClient extends PostgresConnection {
  /** Runs work in a transaction. */
  begin(work: (tx: PostgresConnection) => Promise<unknown>): Promise<unknown>;
}

/** The type of the transaction that a client's `begin` passes to its callback (last argument). */
export type PostgresTransaction<Client> = Client extends { begin(...args: infer Args): unknown }
  ? Args extends [...unknown[], (tx: infer Tx) => unknown] ? Tx : PostgresConnection
  : PostgresConnection;

/**
 * Creates an executor from a `postgres` client, or from `Bun.sql` connected to PostgreSQL.
 *
 * @param client The result of `postgres(url)` or `new Bun.SQL(url)`, which needs Bun 1.4.4.
 * @returns The executor. Its transactions expose the client's own transaction as `client`.
 * @throws {BabelQueueError} `invalid_option` if `client` is not such a client.
 *
 * @example A store over `postgres`
 * ```ts ignore
 * import postgres from "postgres";
 * import { sqlStore } from "@bq/core/idempotency";
 * import { postgresExecutor } from "@bq/core/sql";
 *
 * const store = sqlStore(postgresExecutor(postgres("postgres://app@db/shop")));
 * ```
 */
export function postgresExecutor<Client extends PostgresClient>(
  client: Client,
): SqlExecutor<PostgresTransaction<Client>> {
  if (typeof client?.unsafe !== "function" || typeof client.begin !== "function") {
    refuseClient("'postgres' client", "pass the result of postgres(url)");
  }
  const { adapter = "postgres" } = Object(Object(client).options);
  if (adapter !== "postgres") {
    refuseClient("PostgreSQL client", `this Bun.SQL instance uses the ${adapter} adapter`);
  }
  const isUnwrapped = (): boolean => isPlainClient(client, POSTGRES_CLIENT);
  const canAbort = (): boolean => isUnwrapped() && isPostgres4Pool(client);
  const calls = postgres4Calls(client, postgresRunner, beginSql);
  const read: AbortableRead = (work, signal) =>
    canAbort() ? calls.read(work, signal) : work(executor);
  const write: AbortableWrite = (work, options) =>
    canAbort()
      ? calls.write(work, options).catch(
        rethrowAfter((error) => reconnectIfReadOnly(client, error)),
      )
      : executor.transaction(work, options);
  const executor: SqlExecutor<PostgresTransaction<Client>> = {
    ...postgresRunner(client),
    transaction(work, { signal, idleTimeoutMs } = {}) {
      warnOfOldBun(client);
      const scope = new TransactionScope(signal);
      return inPostgresTransaction(
        scope,
        (callback: (tx: PostgresConnection) => Promise<void>) =>
          hasUnsafeBegin(client) ? beginOnHeldConnection(client, callback) : client.begin(callback),
        (tx) =>
          scope.run(postgresRunner(tx), tx as PostgresTransaction<Client>, async (scopedTx) => {
            // Pipeline the SET with the work's first statement, unless the client may be behind a
            // pooler such as PgBouncer. Ignore the SET's error: that statement then fails too.
            const timeoutStatement = idleTimeoutMs &&
              scopedTx.execute(idleTimeoutSql(idleTimeoutMs)).catch(() => {});
            if (mayHavePooler(client)) await timeoutStatement;
            return await work(scopedTx);
          }),
        Boolean(idleTimeoutMs),
      ).catch(rethrowAfter((error) => reconnectIfReadOnly(client, error)));
    },
  };
  return registerBuiltIn(isUnwrapped, executor, { read, write, canAbort });
}

/**
 * Handles a write that was refused because a failover left the pool on a read-only server. Only
 * `postgres` 4 can reconnect: its `close` lets each connection finish its work, and the pool stays
 * usable. With other clients, this only logs a warning.
 */
function reconnectIfReadOnly(client: object, error: unknown): void {
  if (!isPostgres4(client)) return warnIfReadOnly(client, error);
  renewIfReadOnly(client, error, () => {
    (client as { close(): Promise<unknown> }).close().catch(() => {});
    return 0; // The number of busy connections that stay open.
  });
}

/**
 * Creates a runner from a `postgres` transaction that you have begun.
 *
 * @param tx The transaction that `sql.begin` passes to its callback, or a client.
 * @returns A runner whose statements join your transaction.
 */
export function postgresRunner(tx: PostgresConnection): SqlRunner {
  warnOfShortPipeline(tx);
  const reconnectAndRethrow = rethrowAfter((error) => {
    // `tx` may also be a whole client. Only a client can reconnect, and it has no `savepoint`.
    if ("begin" in tx && !("savepoint" in tx)) reconnectIfReadOnly(tx, error);
  });
  // Preparing saves a round trip and a query plan (bench/outbox/outbox.bench.ts). If the client has
  // `prepare: false`, that setting takes precedence.
  const runStatement = (sql: string, values: readonly unknown[]): Promise<PostgresRows> =>
    runUnpipelined(
      tx,
      async (connection) =>
        checkExecuted(
          await connection.unsafe(numberPlaceholders(sql), values as never[], {
            prepare: values.length > 0,
          }),
        ),
    ).catch(reconnectAndRethrow);
  return {
    dialect: "postgres",
    query: async (sql, values = []) => Array.from(await runStatement(sql, values)) as SqlRow[],
    execute: async (sql, values = []) => (await runStatement(sql, values)).count ?? 0,
  };
}

/**
 * Throws if the statement did not run. In Neon's HTTP client, `unsafe` only returns the fragment
 * `{ sql }`, which would otherwise pass for a result with no rows.
 */
function checkExecuted(result: PostgresRows): PostgresRows {
  const isFragment = typeof Object(result).sql === "string" && result.length === undefined &&
    Object.keys(result).length === 1;
  if (!isFragment) return result;
  throw new BabelQueueError(
    "invalid_option",
    "Cannot run a statement: the client's unsafe() returned a SQL fragment instead of running " +
      "the statement. Neon's HTTP client behaves this way. To use that client for an outbox, " +
      "pass neon(url) directly to postgresStore and write with outbox.statement()",
  );
}

/** The part of a `pg` client that runs a statement. Structural, to avoid a dependency. */
export interface PgConnection {
  /** Runs a statement. */
  query(
    sql: string,
    values: unknown[],
  ): Promise<{
    readonly rows: unknown[];
    readonly rowCount: number | null;
    readonly command?: string;
  }>;
}

/** A connection from a `pg` pool. */
export interface PgPooled extends PgConnection {
  /** Returns the connection to the pool, or closes it if `destroy` is true. */
  release(destroy?: boolean): void;
  /** Listens for the loss of the connection between statements. */
  on(event: "error", listener: () => void): unknown;
  /** Removes that listener. */
  removeListener(event: "error", listener: () => void): unknown;
}

/** The required methods of `new pg.Pool()`. */
export interface PgPool<Connection extends PgPooled = PgPooled> extends PgConnection {
  /** Takes a connection from the pool. */
  connect(): Promise<Connection>;
  /** The number of connections. It distinguishes a pool from a single client. */
  readonly totalCount: number;
}

/**
 * Creates an executor from a `pg` pool.
 *
 * @param pool The result of `new pg.Pool()`. A single client cannot serve several transactions.
 * @returns The executor. Its transactions expose the pool's connection as `client`.
 * @throws {BabelQueueError} `invalid_option` if `pool` is not a `pg` pool.
 *
 * @example A store over `pg`
 * ```ts ignore
 * import pg from "pg";
 * import { sqlStore } from "@bq/core/idempotency";
 * import { pgExecutor } from "@bq/core/sql";
 *
 * const store = sqlStore(pgExecutor(new pg.Pool({ connectionString: "postgres://app@db/shop" })));
 * ```
 */
export function pgExecutor<Connection extends PgPooled>(
  pool: PgPool<Connection>,
): SqlExecutor<Connection> {
  const isPool = typeof pool?.connect === "function" && typeof pool.totalCount === "number";
  if (!isPool) refuseClient("'pg' pool", "pass the result of new pg.Pool()");
  const isPoolUnwrapped = (): boolean => isPlainClient(pool, PG_POOL) && !routesOnAcquire(pool);
  const read: AbortableRead = (work, signal) =>
    withPgConnection(pool, signal, async (lease) => {
      try {
        return await lease.scope.run(pgRunner(lease.client), lease.client, work);
      } catch (error) {
        // Like the pool's own `query`, close a connection whose statement has failed.
        lease.mustClose = lease.scope.hasAbandonedStatement || error !== signal.reason;
        throw error;
      }
    });
  return registerBuiltIn(isPoolUnwrapped, {
    ...pgRunner(pool),
    transaction: (work, { signal, idleTimeoutMs } = {}) =>
      withPgConnection(pool, signal, async (lease) => {
        const { client, scope } = lease;
        try {
          // Begin inside the scope, so that an abort closes a connection that never answers.
          const result = await scope.run(
            pgRunner(client),
            scope.guardClient(client),
            async (tx) => {
              await tx.execute(beginSql(idleTimeoutMs));
              scope.throwIfEnded();
              return await work(tx);
            },
          );
          const { command } = await client.query("COMMIT", []);
          // After a failed statement, PostgreSQL answers COMMIT with a rollback instead of an error.
          if (command === "ROLLBACK") {
            throw new Error("Cannot commit a transaction: one of its statements had failed");
          }
          return result;
        } catch (error) {
          lease.mustClose = !await scope.rollBack(error, () => client.query("ROLLBACK", [])) ||
            renewAndShouldClose(pool, error, () => closeIdleConnections(pool));
          throw error;
        }
      }),
  }, { read });
}

/** A connection that has been taken from a `pg` pool. */
interface PgLease<Connection> {
  readonly client: Connection;
  readonly scope: TransactionScope;
  /** Set this to close the connection instead of returning it to the pool. */
  mustClose: boolean;
}

/** Lends a connection to `use`. If an abort leaves a statement running, it is cancelled. */
async function withPgConnection<Connection extends PgPooled, T>(
  pool: PgPool<Connection>,
  signal: AbortSignal | undefined,
  use: (lease: PgLease<Connection>) => Promise<T>,
): Promise<T> {
  const client = await connectToPool(pool);
  const scope = new TransactionScope(signal);
  const lease: PgLease<Connection> = { client, scope, mustClose: false };
  // The pool handles errors only on idle connections, and an `error` event without a listener
  // crashes the process.
  const onConnectionLost = (error?: unknown): void => scope.markConnectionLost(error);
  client.on("error", onConnectionLost);
  try {
    signal?.throwIfAborted();
    return await use(lease);
  } finally {
    if (scope.hasAbandonedStatement && !scope.lost) cancelStatement(pool, client).catch(() => {});
    client.release(lease.mustClose);
    // A connection that is being closed may still emit `error`, so it keeps the listener.
    if (!lease.mustClose) client.removeListener("error", onConnectionLost);
  }
}

/**
 * Keeps the `error` events of a `pg` pool from crashing the process. The pool emits one when the
 * server closes an idle connection. Does nothing for other clients, or if already applied.
 */
export function guardPgPool(client: unknown): void {
  const pool = Object(client);
  if (typeof pool.totalCount !== "number") return;
  ignoreErrorEvents(pool);
  // Stop if the listeners below are already installed, or if the pool cannot list its listeners.
  if (pool.listeners?.("connect").includes(ignoreErrorEvents) !== false) return;
  // A busy pool hands out a connection while it is still reading the server's last response. If a
  // shutdown notice follows in the same packet, the connection emits `error` before the caller of
  // `connect()` can listen. Do not use the `acquire` event: `routesOnAcquire` would assume that the
  // listener picks a database for each statement, and stores would stop batching their calls.
  pool.on?.("connect", ignoreErrorEvents);
  pool.on?.("release", (_error: unknown, connection: unknown) => ignoreErrorEvents(connection));
}

/** Closes idle connections after a failover, and returns how many are in use (at least 1). */
function closeIdleConnections(pool: PgPool): number {
  const { idleCount = 0, totalCount } = pool as PgPool & { readonly idleCount?: number };
  for (let count = 0; count < idleCount; count++) {
    pool.connect().then((client) => {
      ignoreErrorEvents(client);
      client.release(true);
    }).catch(() => {});
  }
  return Math.max(1, totalCount - idleCount);
}

function beginSql(idleTimeoutMs: number | undefined): string {
  return idleTimeoutMs ? `BEGIN; ${idleTimeoutSql(idleTimeoutMs)}` : "BEGIN";
}

/** Limits how long the transaction may be idle. PostgreSQL accepts at most a 32-bit integer. */
function idleTimeoutSql(ms: number): string {
  return `SET LOCAL idle_in_transaction_session_timeout = ${Math.min(Math.ceil(ms), 2 ** 31 - 1)}`;
}

/**
 * Cancels the statement that is running on `client`. Closing the connection is not enough: the
 * server notices that only when the statement finishes, and holds its locks until then.
 */
async function cancelStatement(pool: PgPool, client: PgPooled): Promise<void> {
  const cancelSql = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity " +
    "WHERE pid = $1 AND usename = session_user AND datname = current_database()";
  const processId = (client as { processID?: unknown }).processID ?? null;
  await withPgConnection(pool, undefined, async (lease) => {
    // After a failover, this connection may be silent too, so keep it only if it answers in time.
    lease.mustClose = true;
    const answer = lease.client.query(cancelSql, [processId]).then(() => {
      lease.mustClose = false;
    }, () => {});
    await sleep(systemClock, CANCEL_TIMEOUT_MS, answer);
  });
}

/**
 * Creates a runner from a `pg` connection on which you have begun a transaction.
 *
 * @param client A `pg.Client`, or a connection from a pool.
 * @returns A runner whose statements join your transaction.
 */
export function pgRunner(client: PgConnection): SqlRunner {
  guardPgPool(client);
  const runStatement = async (
    sql: string,
    values: readonly unknown[],
  ): ReturnType<PgConnection["query"]> => {
    try {
      return await client.query(numberPlaceholders(sql), [...values]);
    } catch (error) {
      // The pool itself closes the connection that failed, so close only the idle connections.
      if ("totalCount" in client) {
        renewIfReadOnly(client, error, () => closeIdleConnections(client as PgPool));
      }
      rethrowWithoutUrl(error);
    }
  };
  return {
    dialect: "postgres",
    query: async (sql, values = []) => (await runStatement(sql, values))?.rows as SqlRow[],
    execute: async (sql, values = []) => (await runStatement(sql, values)).rowCount ?? 0,
  };
}
