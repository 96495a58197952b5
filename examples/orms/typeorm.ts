/**
 * Adapts a TypeORM transaction for the outbox. Copy this file into your project. With a
 * `QueryRunner`, pass its `manager`.
 *
 * Inside `dataSource.transaction(async (manager) => …)`, call
 * `outbox.publish(typeormRunner(manager, "postgres"), urn, data)`.
 *
 * @module
 */

import type { SqlDialect, SqlRunner, SqlValue } from "@bq/core/sql";
import type { EntityManager } from "typeorm";

/** Wraps an open transaction, and throws if it is given anything else. */
export function typeormRunner(
  { queryRunner }: EntityManager,
  dialect: SqlDialect,
): SqlRunner {
  const run = (sql: string, values: readonly SqlValue[] = []) => {
    if (!queryRunner?.isTransactionActive) {
      throw new Error(
        "Cannot run a statement: the manager is not in a transaction",
      );
    }
    let count = 0;
    const text = dialect === "postgres" ? sql.replaceAll("?", () => `$${++count}`) : sql;
    return queryRunner.query(text, [...values], true);
  };
  return {
    dialect,
    query: async (sql, values) => (await run(sql, values)).records,
    execute: async (sql, values) => (await run(sql, values)).affected ?? 0,
  };
}
