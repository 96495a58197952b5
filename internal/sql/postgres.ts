/**
 * Executors over the clients of PostgreSQL: `postgres`, `Bun.sql` and `pg`.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { surviveErrors } from "../util/client_errors.ts";
import { type ClientKind, isPlainClient, routesOnAcquire } from "../util/plain_client.ts";
import {
  builtIn,
  refuseClient,
  type SqlExecutor,
  type SqlRow,
  type SqlRunner,
} from "./executor.ts";
import { mustDrop, passingOn, renewIfReadOnly, warnIfReadOnly } from "./failover.ts";
import { numbered } from "./placeholders.ts";
import { beginOnHeld, hasUnsafeBegin } from "./postgres3_begin.ts";
import { isPostgres4, mayHavePooler, unpipelined, warnOfShortPipeline } from "./postgres_pooler.ts";
import { inPostgresTransaction } from "./postgres_transaction.ts";
import { TransactionScope } from "./transaction_scope.ts";

const POSTGRES: ClientKind = { methods: ["unsafe"], signs: ["file"] };
const PG_POOL: ClientKind = { methods: ["query", "connect"], signs: ["_pulseQueue"] };

/** The rows that `postgres` returns, with the number of affected rows. */
export interface PostgresRows extends ArrayLike<unknown> {
  /** The number of rows that the statement returned or changed. */
  readonly count: number | null;
}

/** The part of `postgres` that runs a statement; structural, so that no version of it is a dependency. */
export interface PostgresConnection {
  /** Runs a statement. */
  unsafe(sql: string, values?: never[], options?: { prepare: boolean }): PromiseLike<PostgresRows>;
}

/** The required methods of `postgres(url)`. */
export interface PostgresClient extends PostgresConnection {
  /** Runs work in a transaction. */
  begin(work: (tx: PostgresConnection) => Promise<unknown>): Promise<unknown>;
}

/** The transaction that `begin` of a client gives to its callback, the last argument of each overload. */
export type PostgresTransaction<Client> = Client extends { begin(...args: infer Args): unknown }
  ? Args extends [...unknown[], (tx: infer Tx) => unknown] ? Tx : PostgresConnection
  : PostgresConnection;

/**
 * Creates an executor from a client of the package `postgres`, or of `Bun.sql` on PostgreSQL.
 *
 * @param client The result of `postgres(url)` or `new Bun.SQL(url)`.
 * @returns The executor. Its transactions expose the client's own as `client`.
 * @throws {BabelQueueError} `invalid_option` for something else.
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
    refuseClient("client of 'postgres'", "pass the result of postgres(url)");
  }
  const { adapter = "postgres" } = Object(Object(client).options);
  if (adapter !== "postgres") {
    refuseClient("client of PostgreSQL", `this Bun.SQL is for ${adapter}`);
  }
  return builtIn(() => isPlainClient(client, POSTGRES), {
    ...postgresRunner(client),
    transaction(work, { signal, idleTimeoutMs } = {}) {
      const scope = new TransactionScope(signal);
      return inPostgresTransaction(
        scope,
        (callback: (tx: PostgresConnection) => Promise<void>) =>
          hasUnsafeBegin(client) ? beginOnHeld(client, callback) : client.begin(callback),
        (tx) =>
          scope.run(postgresRunner(tx), tx as PostgresTransaction<Client>, async (scoped) => {
            // Where it can, it travels with the first statement of the work, which fails too if this one does.
            const limited = idleTimeoutMs &&
              scoped.execute(idleLimit(idleTimeoutMs)).catch(() => {});
            if (mayHavePooler(client)) await limited;
            return await work(scoped);
          }),
        Boolean(idleTimeoutMs),
      ).catch(passingOn((error) => leaveIfReadOnly(client, error)));
    },
  });
}

/** Only version 4 can renew its connections: its `close` lets each one finish its work, and the pool stays usable. */
function leaveIfReadOnly(client: object, error: unknown): void {
  if (!isPostgres4(client)) return warnIfReadOnly(client, error);
  renewIfReadOnly(client, error, () => {
    (client as { close(): Promise<unknown> }).close().catch(() => {});
    return 0;
  });
}

/**
 * Creates a runner from a transaction of the package `postgres` that your own code has begun.
 *
 * @param tx The transaction that `sql.begin` passes to its callback, or a client.
 * @returns The runner.
 */
export function postgresRunner(tx: PostgresConnection): SqlRunner {
  warnOfShortPipeline(tx);
  const failed = passingOn((error) => {
    if ("begin" in tx && !("savepoint" in tx)) leaveIfReadOnly(tx, error);
  });
  // Preparing saves a round trip and a plan (bench/outbox/outbox.bench.ts). `prepare: false` of the client wins.
  const run = (sql: string, values: readonly unknown[]): Promise<PostgresRows> =>
    unpipelined(
      tx,
      async (on) =>
        checkHasRun(
          await on.unsafe(numbered(sql), values as never[], { prepare: values.length > 0 }),
        ),
    ).catch(failed);
  return {
    dialect: "postgres",
    query: async (sql, values = []) => Array.from(await run(sql, values)) as SqlRow[],
    execute: async (sql, values = []) => (await run(sql, values)).count ?? 0,
  };
}

/** The `unsafe` of Neon's HTTP client runs nothing: it returns `{ sql }`, which would count as a result without rows. */
function checkHasRun(result: PostgresRows): PostgresRows {
  const isFragment = typeof Object(result).sql === "string" && result.length === undefined &&
    Object.keys(result).length === 1;
  if (!isFragment) return result;
  throw new BabelQueueError(
    "invalid_option",
    "Cannot run a statement: the client's 'unsafe' only returns a piece of SQL, as that of Neon's HTTP " +
      "client does; for an outbox, pass neon(url) itself to postgresStore and write with outbox.statement()",
  );
}

/** The part of a client of `pg` that runs a statement; structural, so that no version of it is a dependency. */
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

/** A connection from a pool of `pg`. */
export interface PgPooled extends PgConnection {
  /** Returns the connection to the pool; `true` closes it. */
  release(destroy?: boolean): void;
  /** Listens for a connection that is lost between two statements. */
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
 * Creates an executor from a pool of the package `pg`.
 *
 * @param pool The result of `new pg.Pool()`. A single client cannot serve several transactions.
 * @returns The executor. Its transactions expose the pool's connection as `client`.
 * @throws {BabelQueueError} `invalid_option` for something else.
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
  const pooled = typeof pool?.connect === "function" && typeof pool.totalCount === "number";
  if (!pooled) refuseClient("pool of 'pg'", "pass the result of new pg.Pool()");
  const isPlain = (): boolean => isPlainClient(pool, PG_POOL) && !routesOnAcquire(pool);
  return builtIn(isPlain, {
    ...pgRunner(pool),
    async transaction(work, { signal, idleTimeoutMs } = {}) {
      const client = await pool.connect();
      const scope = new TransactionScope(signal);
      // The pool listens to the connections that it has not lent; an error without a listener ends the process.
      const lost = (error?: unknown): void => scope.lose(error);
      client.on("error", lost);
      let broken = false;
      try {
        await client.query(idleTimeoutMs ? `BEGIN; ${idleLimit(idleTimeoutMs)}` : "BEGIN", []);
        const result = await scope.run(pgRunner(client), scope.view(client), work);
        const { command } = await client.query("COMMIT", []);
        if (command === "ROLLBACK") {
          throw new Error("Cannot commit a transaction: one of its statements had failed");
        }
        return result;
      } catch (error) {
        broken = !await scope.rollBack(error, () => client.query("ROLLBACK", []));
        if (broken && !scope.lost) cancelStatement(pool, client);
        broken ||= mustDrop(pool, error, () => closeIdle(pool));
        throw error;
      } finally {
        client.release(broken);
        // One that is closed may still say that it was lost.
        if (!broken) client.removeListener("error", lost);
      }
    },
  });
}

/** A pool of `pg` emits `error` when the server closes an idle connection. Other clients are left as they are. */
export function guardPgPool(client: unknown): void {
  const pool = Object(client);
  if (typeof pool.totalCount !== "number") return;
  surviveErrors(pool);
  if (pool.listeners?.("connect").includes(surviveErrors) !== false) return;
  // A busy pool lends a connection while it still reads the server's last answer. If the server's shutdown notice
  // follows in the same packet, the connection emits `error` before the caller of `connect()` can listen.
  // A listener of `acquire` would count as routing, and end batching.
  pool.on?.("connect", surviveErrors);
  pool.on?.("release", (_error: unknown, connection: unknown) => surviveErrors(connection));
}

/** Returns the number of connections that are in use. */
function closeIdle(pool: PgPool): number {
  const { idleCount = 0, totalCount } = pool as PgPool & { readonly idleCount?: number };
  for (let count = 0; count < idleCount; count++) {
    pool.connect().then((client) => {
      surviveErrors(client);
      client.release(true);
    }).catch(() => {});
  }
  return Math.max(1, totalCount - idleCount);
}

function idleLimit(ms: number): string {
  return `SET LOCAL idle_in_transaction_session_timeout = ${Math.min(Math.ceil(ms), 2 ** 31 - 1)}`;
}

/** The server notices a closed connection only at the end of its statement, and keeps the locks until then. */
function cancelStatement(pool: PgConnection, client: PgPooled): void {
  const cancel = "SELECT pg_cancel_backend(pid) FROM pg_stat_activity " +
    "WHERE pid = $1 AND usename = session_user AND datname = current_database()";
  pool.query(cancel, [(client as { processID?: unknown }).processID ?? null]).catch(() => {});
}

/**
 * Creates a runner from a connection of the package `pg` on which your own code has begun a
 * transaction.
 *
 * @param client A client, or a connection of a pool.
 * @returns The runner.
 */
export function pgRunner(client: PgConnection): SqlRunner {
  guardPgPool(client);
  const run = async (
    sql: string,
    values: readonly unknown[],
  ): ReturnType<PgConnection["query"]> => {
    try {
      return await client.query(numbered(sql), [...values]);
    } catch (error) {
      // The pool itself closes the connection of a failed statement.
      if ("totalCount" in client) renewIfReadOnly(client, error, () => closeIdle(client as PgPool));
      throw error;
    }
  };
  return {
    dialect: "postgres",
    query: async (sql, values = []) => (await run(sql, values))?.rows as SqlRow[],
    execute: async (sql, values = []) => (await run(sql, values)).rowCount ?? 0,
  };
}
