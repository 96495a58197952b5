/**
 * Adapts a Knex transaction for the outbox. Copy this file into your project.
 *
 * Inside `knex.transaction(async (trx) => …)`, call `outbox.publish(knexRunner(trx, "postgres"),
 * urn, data)`.
 *
 * @module
 */

import type { SqlDialect, SqlRunner } from "@bq/core/sql";
import type { Knex } from "knex";

/** Wraps an open transaction, and throws if it is given anything else. */
export function knexRunner(
  trx: Knex.Transaction,
  dialect: SqlDialect,
): SqlRunner {
  if (!trx.isTransaction) {
    throw new Error("Cannot make a runner: this is not a transaction");
  }
  return {
    dialect,
    async query(sql, values = []) {
      const result = await trx.raw(sql, values as Knex.RawBinding[]);
      return dialect === "mysql" ? result[0] : result.rows ?? result;
    },
    async execute(sql, values = []) {
      const result = await trx.raw(sql, values as Knex.RawBinding[]);
      return dialect === "mysql" ? result[0].affectedRows : result.rowCount ?? result.changes;
    },
  };
}
