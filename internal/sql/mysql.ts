/**
 * Adapts `mysql2`, the client for MySQL and MariaDB, to the `SqlExecutor` interface that the SQL
 * stores use.
 *
 * @module
 */

import { isBytes } from "../../core/bytes.ts";
import { codeOf } from "../../core/thrown.ts";
import { type ClientKind, isPlainClient, routesOnAcquire } from "../util/plain_client.ts";
import {
  type AbortableRead,
  refuseClient,
  registerBuiltIn,
  type SqlExecutor,
  type SqlRow,
  type SqlRunner,
  type SqlValue,
} from "./executor.ts";
import { renewAndShouldClose, renewIfReadOnly } from "./failover.ts";
import { TransactionScope } from "./transaction_scope.ts";

const MYSQL_POOL: ClientKind = { methods: ["query", "execute"], signs: ["releaseConnection"] };

/** The errors that roll back a whole transaction: a deadlock, and MariaDB's snapshot conflict. */
const ROLLBACK_CODES: ReadonlySet<unknown> = new Set(["ER_LOCK_DEADLOCK", "ER_CHECKREAD"]);

/** The required methods of a `mysql2/promise` connection. Structural, to avoid a dependency. */
export interface MysqlConnection {
  /** Runs a statement without values. */
  query(sql: string): Promise<readonly [unknown, unknown]>;
  /** Runs a prepared statement with parameters. */
  execute(sql: string, values: never[]): Promise<readonly [unknown, unknown]>;
}

/** A connection from a `mysql2/promise` pool. */
export interface MysqlPooled extends MysqlConnection {
  /** Returns the connection to the pool. */
  release(): void;
  /** Closes the connection instead of returning it. */
  destroy(): void;
}

/** The required methods of a `mysql2/promise` pool. */
export interface MysqlPool<Connection extends MysqlPooled = MysqlPooled> extends MysqlConnection {
  /** Takes a connection from the pool. */
  getConnection(): Promise<Connection>;
}

/**
 * Creates an executor from a `mysql2/promise` pool.
 *
 * @param pool The result of `createPool` from `mysql2/promise`. A single connection cannot serve
 *   several transactions.
 * @returns The executor. Its transactions expose the pool's connection as `client`.
 * @throws {BabelQueueError} `invalid_option` if `pool` is not such a pool.
 *
 * @example A store over `mysql2`
 * ```ts ignore
 * import { createPool } from "mysql2/promise";
 * import { sqlStore } from "@bq/core/idempotency";
 * import { mysqlExecutor } from "@bq/core/sql";
 *
 * const store = sqlStore(mysqlExecutor(createPool("mysql://app@db/shop")));
 * ```
 */
export function mysqlExecutor<Connection extends MysqlPooled>(
  pool: MysqlPool<Connection>,
): SqlExecutor<Connection> {
  if (usesCallbackApi(pool) || typeof pool?.getConnection !== "function") {
    refuseClient("'mysql2/promise' pool", "pass the result of createPool()");
  }
  const isPoolUnwrapped = (): boolean => isPlainClient(pool, MYSQL_POOL) && !routesOnAcquire(pool);
  const read: AbortableRead = async (work, signal) => {
    const client = await takeConnection(pool, signal);
    const scope = new TransactionScope(signal);
    try {
      return await scope.run(mysqlRunner(client), client, work);
    } finally {
      if (scope.hasAbandonedStatement) client.destroy();
      else client.release();
    }
  };
  return registerBuiltIn(isPoolUnwrapped, {
    ...mysqlRunner(pool),
    async transaction(work, { signal, idleTimeoutMs = 0 } = {}) {
      const client = await takeConnection(pool, signal);
      // MySQL rolls back on a conflict and would autocommit later statements, so the scope ends.
      const scope = new TransactionScope(signal, (error) => ROLLBACK_CODES.has(codeOf(error)));
      let [mustClose, hasIdleTimeout] = [false, false];
      const begin = async (tx: SqlRunner): Promise<void> => {
        if (idleTimeoutMs > 0) {
          // `wait_timeout` is how many seconds the session may be idle. Save it, and only lower it.
          const timeoutSql = `CAST(LEAST(@@wait_timeout, ${
            Math.ceil(idleTimeoutMs / 1_000)
          }) AS SIGNED)`;
          // Statements that are already in the client's queue still run after a conflict. With
          // autocommit off, the final ROLLBACK undoes them.
          await tx.execute(
            `SET @bq_wait_timeout = @@wait_timeout, wait_timeout = ${timeoutSql}, ` +
              "@bq_autocommit = @@autocommit, autocommit = 0",
          );
          hasIdleTimeout = true;
        }
        await tx.execute("START TRANSACTION");
      };
      try {
        // Begin inside the scope, so that an abort closes a connection that never answers.
        const result = await scope.run(
          mysqlRunner(client),
          scope.guardClient(client),
          async (tx) => {
            await begin(tx);
            scope.throwIfEnded();
            return await work(tx);
          },
        );
        await client.query("COMMIT");
        return result;
      } catch (error) {
        mustClose = !await scope.rollBack(error, () => client.query("ROLLBACK"));
        mustClose ||= renewAndShouldClose(pool, error, () => closeIdleConnections(pool));
        throw error;
      } finally {
        // MySQL has no per-transaction idle timeout, so restore the session's settings. There is no
        // need to wait: the connection's next user queues behind this statement.
        if (hasIdleTimeout && !mustClose) {
          client.query("SET wait_timeout = @bq_wait_timeout, autocommit = @bq_autocommit")
            .catch(() => client.destroy());
        }
        if (mustClose) client.destroy();
        else client.release();
      }
    },
  }, { read });
}

/** Takes a connection from the pool, and returns it unused if `signal` has aborted meanwhile. */
async function takeConnection<Connection extends MysqlPooled>(
  pool: MysqlPool<Connection>,
  signal: AbortSignal | undefined,
): Promise<Connection> {
  const client = await pool.getConnection();
  if (!signal?.aborted) return client;
  client.release();
  throw signal.reason;
}

/**
 * Creates a runner from a `mysql2/promise` connection on which you have begun a transaction.
 *
 * @param client The connection. You remain responsible for its commit or rollback.
 * @returns A runner whose statements join your transaction.
 * @throws {BabelQueueError} `invalid_option` for a connection of the callback API of `mysql2`.
 */
export function mysqlRunner(client: MysqlConnection): SqlRunner {
  if (usesCallbackApi(client)) {
    refuseClient("'mysql2/promise' connection", "call its promise() method and pass the result");
  }
  // Values always go in a prepared statement, because the safety of client-side escaping depends
  // on the server's SQL mode.
  const runStatement = async (
    sql: string,
    values: readonly SqlValue[],
  ): Promise<readonly [unknown, unknown]> => {
    try {
      if (values.length === 0) return await client.query(sql);
      return await client.execute(sql, values.map(toMysqlValue) as never[]);
    } catch (error) {
      // Only a pool can replace connections that a failover has left on a read-only server.
      if ("getConnection" in client) {
        renewIfReadOnly(client, error, () => closeIdleConnections(client as MysqlPool));
      }
      throw error;
    }
  };
  return {
    dialect: "mysql",
    query: async (sql, values = []) => mysqlRows(await runStatement(sql, values)),
    execute: async (sql, values = []) => {
      const result = (await runStatement(sql, values))[0] as { readonly affectedRows?: number };
      return result.affectedRows ?? 0;
    },
  };
}

/**
 * Closes the pool's idle connections after a failover, and returns how many connections are in use
 * (at least 1). It reads private fields, because the pool has no public counts.
 */
function closeIdleConnections(pool: MysqlPool): number {
  const { _freeConnections: idle = [], _allConnections: all = [] } = Object(Object(pool).pool);
  const busyCount = all.length - idle.length;
  for (let remaining = idle.length; remaining > 0; remaining--) {
    pool.getConnection().then((client) => client.destroy()).catch(() => {});
  }
  return Math.max(1, busyCount);
}

/** Detects the callback API of `mysql2`, which would crash the process if given no callback. */
function usesCallbackApi(client: unknown): boolean {
  return typeof Object(client).promise === "function";
}

/** Returns a result's rows keyed by column name, even if the client has `rowsAsArray` set. */
export function mysqlRows([rows, fields]: readonly [unknown, unknown]): SqlRow[] {
  if (!Array.isArray(rows)) return [];
  // A stored procedure returns several result sets, each with its own `fields`. Leave those as is.
  if (!Array.isArray(rows[0]) || !Array.isArray(fields) || Array.isArray(fields[0])) return rows;
  return rows.map((row) => Object.fromEntries(fields.map(({ name }, index) => [name, row[index]])));
}

/**
 * Converts a value for `mysql2`. Integers become strings, because the client sends every number as
 * a `DOUBLE`, which `LIMIT` rejects and which cannot hold a large integer. Bytes become a `Buffer`,
 * the only form that the client accepts; every platform that runs `mysql2` has that class.
 */
function toMysqlValue(value: SqlValue): unknown {
  if (typeof value === "bigint" || Number.isSafeInteger(value)) return String(value);
  if (!isBytes(value)) return value;
  const { Buffer } = globalThis as unknown as {
    Buffer: { from(buffer: ArrayBufferLike, offset: number, length: number): unknown };
  };
  return Buffer.from(value.buffer, value.byteOffset, value.byteLength);
}
