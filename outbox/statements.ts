/**
 * The parts of an outbox's statements in each dialect. Times come from the database alone, in Unix milliseconds, so
 * that the clocks of relays do not matter.
 *
 * A relay's statements have no parameters, so that no client prepares them. PostgreSQL would keep the plan that it
 * made for an empty table during a burst, and MySQL allows 16,382 prepared statements for all its clients.
 *
 * @module
 */

import { toHex } from "../core/hex.ts";
import { encodeUtf8 } from "../core/text.ts";
import type { SqlDialect } from "../internal/sql/mod.ts";

/** The differences between the databases. */
export interface Dialect {
  /** Now, in Unix milliseconds. */
  readonly now: string;
  /** Now, for the contract's columns of time. */
  readonly stamp: string;
  /** Age of a row, in milliseconds. */
  readonly age: string;
  /** The condition that the time in a column is more than `ms` milliseconds ago. */
  older(column: string, ms: number): string;
  /** An id as a text. */
  readonly id: string;
  /** Size of the body, in bytes. */
  readonly size: string;
  /** The condition that a row is one of some ids. */
  among(ids: readonly string[]): string;
  /** Any text as a literal. */
  text(value: string): string;
}

/** Lists ids for a statement. Ids that are no digits belong to no row. */
export function idList(ids: readonly string[]): string {
  return ids.filter((id) => /^\d+$/.test(id)).join(",") || "-1";
}

const inList = (ids: readonly string[]): string => `id IN (${idList(ids)})`;

/** Hexadecimal digits need no escaping, which would depend on settings of the server. */
function hex(value: string): string {
  return toHex(encodeUtf8(value));
}

/** The dialects. */
export const DIALECTS: Readonly<Record<SqlDialect, Dialect>> = {
  postgres: {
    // A subquery runs once a statement, and `date_part` avoids the slow type numeric.
    now: "(SELECT (date_part('epoch', statement_timestamp()) * 1000)::bigint)",
    stamp: "statement_timestamp()",
    age: "(date_part('epoch', statement_timestamp() - created_at) * 1000)::bigint",
    older: (column, ms) => `${column} < statement_timestamp() - INTERVAL '1 millisecond' * ${ms}`,
    id: "id::text",
    size: "COALESCE(octet_length(body::text), 0)",
    // The subquery saves the planner an estimate for each id.
    among: (ids) => `id = ANY((SELECT '{${idList(ids)}}'::bigint[])::bigint[])`,
    text: (value) =>
      /^[\w-]*$/.test(value)
        ? `'${value}'`
        : `convert_from(decode('${hex(value)}', 'hex'), 'UTF8')`,
  },
  mysql: {
    now: "(TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(3)) DIV 1000)",
    stamp: "UTC_TIMESTAMP(3)",
    age: "(TIMESTAMPDIFF(MICROSECOND, created_at, UTC_TIMESTAMP(3)) DIV 1000)",
    older: (column, ms) => `${column} < UTC_TIMESTAMP(3) - INTERVAL ${ms * 1_000} MICROSECOND`,
    id: "CAST(id AS CHAR)",
    size: "COALESCE(LENGTH(body), 0)",
    among: inList,
    text: (value) => `_utf8mb4 X'${hex(value)}'`,
  },
  sqlite: {
    now: "CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER)",
    stamp: "strftime('%Y-%m-%dT%H:%M:%fZ', 'now')",
    age: "CAST((julianday('now') - julianday(created_at)) * 86400000 AS INTEGER)",
    older: (column, ms) => `julianday(${column}) < julianday('now') - ${ms} / 86400000.0`,
    id: "CAST(id AS TEXT)",
    size: "COALESCE(length(CAST(body AS BLOB)), 0)",
    among: inList,
    text: (value) => `'${value.replaceAll("'", "''")}'`,
  },
};

/** The starts of an UPDATE, before its SET, and of a DELETE, before its condition. */
export type Changes = Readonly<Record<"update" | "delete", string>>;

/**
 * The starts of the statements that change rows by their ids. Without the hint MySQL scans a small table: it
 * waits for the row of each open transaction, and `sql_safe_updates` refuses the statement.
 */
export function changesOf(kind: SqlDialect, table: string): Changes {
  if (kind !== "mysql") return { update: `UPDATE ${table}`, delete: `DELETE FROM ${table} WHERE` };
  const hinted = `${table} FORCE INDEX (PRIMARY)`;
  // Only a DELETE for several tables takes a hint. With `sql_safe_updates` MariaDB refuses that form also when it
  // deletes by the primary key. MySQL accepts it, and reads this as a comment.
  const byKey = "/*M! SET STATEMENT sql_safe_updates = 0 FOR */";
  // A DELETE that reads only the id scans the table despite the hint.
  return {
    update: `UPDATE ${hinted}`,
    delete: `${byKey} DELETE ${table} FROM ${hinted} WHERE status <> '' AND`,
  };
}

/** Whole milliseconds, as they stand in a statement. */
export function ms(value: number): number {
  return Math.ceil(value);
}

/** Columns that a relay reads. */
export function columnsOf({ id, age, now }: Dialect): string {
  return `${id} AS id, queue, body, attempts, message_key, key_type, headers, ` +
    `${age} AS age_ms, deliver_at - ${now} AS delay_left_ms`;
}

/**
 * The first rows of a query by id, as a table. PostgreSQL reads and sorts all rows when old statistics say that
 * there are fewer than the limit. It cannot see the inner limit, so it follows the index; the outer one keeps its
 * estimate of the cost low.
 */
export function firstRows(kind: SqlDialect, select: string, count: number): string {
  return kind === "postgres"
    ? `(SELECT * FROM (${select} ORDER BY id LIMIT (SELECT ${count})) f LIMIT ${count}) w`
    : `(${select} ORDER BY id LIMIT ${count}) w`;
}
