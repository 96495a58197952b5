/**
 * An executor over the client of MySQL and MariaDB: `mysql2`.
 *
 * @module
 */

import { isBytes } from "../../core/bytes.ts";
import { codeOf } from "../../core/thrown.ts";
import { type ClientKind, isPlainClient, routesOnAcquire } from "../util/plain_client.ts";
import {
  builtIn,
  refuseClient,
  type SqlExecutor,
  type SqlRow,
  type SqlRunner,
  type SqlValue,
} from "./executor.ts";
import { mustDrop, renewIfReadOnly } from "./failover.ts";
import { TransactionScope } from "./transaction_scope.ts";

const POOL: ClientKind = { methods: ["query", "execute"], signs: ["releaseConnection"] };

/**
 * The required methods of a connection of `mysql2/promise`; structural, so that no version of it is
 * a dependency.
 */
export interface MysqlConnection {
  /** Runs a statement without values. */
  query(sql: string): Promise<readonly [unknown, unknown]>;
  /** Runs a prepared statement with parameters. */
  execute(sql: string, values: never[]): Promise<readonly [unknown, unknown]>;
}

/** A connection from a pool of `mysql2/promise`. */
export interface MysqlPooled extends MysqlConnection {
  /** Returns the connection to the pool. */
  release(): void;
  /** Closes the connection instead of returning it. */
  destroy(): void;
}

/** The required methods of a pool of `mysql2/promise`. */
export interface MysqlPool<Connection extends MysqlPooled = MysqlPooled> extends MysqlConnection {
  /** Takes a connection from the pool. */
  getConnection(): Promise<Connection>;
}

/**
 * Creates an executor from a pool of `mysql2/promise`.
 *
 * @param pool The result of `createPool` of `mysql2/promise`. A single connection cannot serve
 *   several transactions.
 * @returns The executor. Its transactions expose the pool's connection as `client`.
 * @throws {BabelQueueError} `invalid_option` for something else.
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
  if (takesCallbacks(pool) || typeof pool?.getConnection !== "function") {
    refuseClient("pool of 'mysql2/promise'", "pass the result of createPool()");
  }
  const isPlain = (): boolean => isPlainClient(pool, POOL) && !routesOnAcquire(pool);
  return builtIn(isPlain, {
    ...mysqlRunner(pool),
    async transaction(work, { signal, idleTimeoutMs = 0 } = {}) {
      const client = await pool.getConnection();
      // After a deadlock the server commits each further statement by itself.
      const scope = new TransactionScope(signal, (error) => codeOf(error) === "ER_LOCK_DEADLOCK");
      let [broken, isLimited] = [false, false];
      try {
        if (idleTimeoutMs > 0) {
          const limit = `CAST(LEAST(@@wait_timeout, ${
            Math.ceil(idleTimeoutMs / 1_000)
          }) AS SIGNED)`;
          await client.query(`SET @bq_wait_timeout = @@wait_timeout, wait_timeout = ${limit}`);
          isLimited = true;
        }
        await client.query("START TRANSACTION");
        const result = await scope.run(mysqlRunner(client), scope.view(client), work);
        await client.query("COMMIT");
        return result;
      } catch (error) {
        broken = !await scope.rollBack(error, () => client.query("ROLLBACK"));
        broken ||= mustDrop(pool, error, () => closeIdle(pool));
        throw error;
      } finally {
        // MySQL has no limit for one transaction. The next user of the connection queues behind this statement.
        if (isLimited && !broken) {
          client.query("SET wait_timeout = @bq_wait_timeout").catch(() => client.destroy());
        }
        if (broken) client.destroy();
        else client.release();
      }
    },
  });
}

/**
 * Creates a runner from a connection of `mysql2/promise` on which your own code has begun a
 * transaction.
 *
 * @param client The connection.
 * @returns The runner.
 * @throws {BabelQueueError} `invalid_option` for a connection of `mysql2` that takes callbacks.
 */
export function mysqlRunner(client: MysqlConnection): SqlRunner {
  if (takesCallbacks(client)) {
    refuseClient("connection of 'mysql2/promise'", "pass the result of its promise()");
  }
  // Prepared wherever values come from outside: what the client escapes itself depends on the SQL mode.
  const run = async (
    sql: string,
    values: readonly SqlValue[],
  ): Promise<readonly [unknown, unknown]> => {
    try {
      if (values.length === 0) return await client.query(sql);
      return await client.execute(sql, values.map(written) as never[]);
    } catch (error) {
      if ("getConnection" in client) {
        renewIfReadOnly(client, error, () => closeIdle(client as MysqlPool));
      }
      throw error;
    }
  };
  return {
    dialect: "mysql",
    query: async (sql, values = []) => mysqlRows(await run(sql, values)),
    execute: async (sql, values = []) => {
      const result = (await run(sql, values))[0] as { readonly affectedRows?: number };
      return result.affectedRows ?? 0;
    },
  };
}

/** Returns the number of connections that are in use. The pool has no public counts. */
function closeIdle(pool: MysqlPool): number {
  const { _freeConnections: idle = [], _allConnections: all = [] } = Object(Object(pool).pool);
  const inUse = all.length - idle.length;
  for (let left = idle.length; left > 0; left--) {
    pool.getConnection().then((client) => client.destroy()).catch(() => {});
  }
  return Math.max(1, inUse);
}

/** True for a pool or connection of `mysql2` itself, which would end the process for lack of a callback. */
function takesCallbacks(client: unknown): boolean {
  return typeof Object(client).promise === "function";
}

/** The rows of a result of `mysql2` by column name, also with its option `rowsAsArray`. */
export function mysqlRows([rows, fields]: readonly [unknown, unknown]): SqlRow[] {
  if (!Array.isArray(rows)) return [];
  // A procedure gives several results, each with its own list of fields.
  if (!Array.isArray(rows[0]) || !Array.isArray(fields) || Array.isArray(fields[0])) return rows;
  return rows.map((row) => Object.fromEntries(fields.map(({ name }, index) => [name, row[index]])));
}

/**
 * The client takes bytes as a `Buffer` only, which every platform has that it runs on, and sends each
 * number as a `DOUBLE`, which `LIMIT` refuses and which a large integer does not fit.
 */
function written(value: SqlValue): unknown {
  if (typeof value === "bigint" || Number.isSafeInteger(value)) return String(value);
  if (!isBytes(value)) return value;
  const { Buffer } = globalThis as unknown as {
    Buffer: { from(buffer: ArrayBufferLike, offset: number, length: number): unknown };
  };
  return Buffer.from(value.buffer, value.byteOffset, value.byteLength);
}
