/**
 * Adapts a Sequelize transaction for the outbox. Copy this file into your project.
 *
 * Inside `sequelize.transaction(async (transaction) => …)`, call
 * `outbox.publish(sequelizeRunner(sequelize, transaction, "postgres"), urn, data)`.
 *
 * @module
 */

import type { SqlDialect, SqlRow, SqlRunner, SqlValue } from "@bq/core/sql";
import { QueryTypes, type Sequelize, Transaction } from "sequelize";

/** Wraps an open transaction, and throws if it is given anything else. */
export function sequelizeRunner(
  sequelize: Sequelize,
  transaction: Transaction,
  dialect: SqlDialect,
): SqlRunner {
  if (!(transaction instanceof Transaction)) {
    throw new Error("Cannot make a runner: this is not a transaction");
  }
  const statement = (sql: string, values: readonly SqlValue[] = []) => {
    let count = 0;
    // On SQLite, Sequelize drops the rows of a statement that begins
    // with INSERT.
    const query = `/* bq */ ${sql.replaceAll("?", () => `$${++count}`)}`;
    return { query, options: { transaction, bind: [...values] } };
  };
  return {
    dialect,
    query(sql, values) {
      const { query, options } = statement(sql, values);
      return sequelize.query<SqlRow>(query, {
        ...options,
        type: QueryTypes.SELECT,
      });
    },
    execute(sql, values) {
      const { query, options } = statement(sql, values);
      return sequelize.query(query, {
        ...options,
        type: QueryTypes.BULKUPDATE,
      });
    },
  };
}
