/**
 * Executors connect the outbox, idempotency and rate limit stores to your database, through the
 * client that you already use: postgres.js, Bun.sql, node-postgres, mysql2, SQLite, Drizzle or
 * Kysely.
 *
 * @example One executor for every store
 * ```ts
 * import { sqlStore } from "@bq/core/idempotency";
 * import { sqliteExecutor } from "@bq/core/sql";
 * import { DatabaseSync } from "node:sqlite";
 *
 * const executor = sqliteExecutor(new DatabaseSync(":memory:"));
 * await sqlStore(executor).migrate();
 * ```
 *
 * @module
 */

export type {
  SqlDialect,
  SqlExecutor,
  SqlRow,
  SqlRunner,
  SqlTransaction,
  SqlTransactionOptions,
  SqlValue,
} from "./executor.ts";
export { type MysqlConnection, mysqlExecutor, type MysqlPool, type MysqlPooled } from "./mysql.ts";
export {
  type PgConnection,
  pgExecutor,
  type PgPool,
  type PgPooled,
  type PostgresClient,
  type PostgresConnection,
  postgresExecutor,
  type PostgresRows,
  type PostgresTransaction,
} from "./postgres.ts";
export { drizzleRunner, kyselyRunner, type SqlTag } from "./query_builders.ts";
export {
  type SqliteDatabase,
  sqliteExecutor,
  type SqliteStatement,
  type SqliteValue,
} from "./sqlite.ts";
