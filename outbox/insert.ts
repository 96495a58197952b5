/**
 * The INSERT of a message, which a store runs itself or hands to the caller.
 *
 * @module
 */

import type { SqlDialect } from "../internal/sql/mod.ts";
import { numbered, splitAtPlaceholders } from "../internal/sql/placeholders.ts";
import { toColumns } from "./columns.ts";
import { DIALECTS } from "./statements.ts";
import type { OutboxDetails, OutboxStatement } from "./store.ts";

/** The columns that a write sets. */
export const WRITTEN_COLUMNS =
  "queue, body, status, attempts, created_at, message_key, key_type, headers, deliver_at";

/** An expression for each written column, and the values of their placeholders. */
export function newRow(
  kind: SqlDialect,
  encoded: string,
  queue: string,
  details: OutboxDetails,
): { expressions: string; values: OutboxStatement["params"] } {
  const { key, keyType, headers, delayMs } = toColumns(queue, details);
  const { now, stamp } = DIALECTS[kind];
  const deliverAt = delayMs === null ? "NULL" : `${now} + ?`;
  return {
    expressions: `?, ?, 'pending', 0, ${stamp}, ?, ?, ?, ${deliverAt}`,
    values: [queue, encoded, key, keyType, headers, ...(delayMs === null ? [] : [delayMs])],
  };
}

/** The INSERT of one row. */
export function insertInto(table: string, expressions: string): string {
  return `INSERT INTO ${table} (${WRITTEN_COLUMNS}) VALUES (${expressions})`;
}

/** Extends an INSERT of PostgreSQL, so that it wakes the relays and returns the row's id. */
export function notifying(insert: string, channel: string): string {
  // Prisma cannot read a column of the type void.
  return `WITH written AS (${insert} RETURNING id) ` +
    `SELECT ${DIALECTS.postgres.id} AS id, pg_notify('${channel}', '')::text FROM written`;
}

/** A statement as clients take it: with the database's own placeholders, and for a template tag. */
export function textsOf(kind: SqlDialect, sql: string): Pick<OutboxStatement, "sql" | "strings"> {
  const parts = splitAtPlaceholders(sql);
  return {
    sql: kind === "postgres" ? numbered(sql) : sql,
    strings: Object.assign([...parts], { raw: parts }),
  };
}
