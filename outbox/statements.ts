/**
 * SQL fragments for the outbox in each dialect. All times come from the database's clock, so the
 * clocks of the relays do not matter. Leases, backoff and delays are stored in Unix milliseconds.
 *
 * A relay's statements inline their values instead of using parameters, so that no client prepares
 * them. PostgreSQL would keep using the plan for an empty table during a burst, and MySQL allows
 * only 16,382 prepared statements across all its clients.
 *
 * @module
 */

import { toHex } from "../core/hex.ts";
import { encodeUtf8 } from "../core/text.ts";
import type { SqlDialect } from "../internal/sql/mod.ts";

/** The SQL expressions that differ between databases. */
export interface Dialect {
  /** The current time in Unix milliseconds. */
  readonly now: string;
  /** The current time for timestamp columns, such as `created_at`. */
  readonly timestampNow: string;
  /** The row's age in milliseconds. */
  readonly age: string;
  /** Returns the condition that a timestamp column is more than `ms` milliseconds in the past. */
  isOlderThan(column: string, ms: number): string;
  /** The row's id as text. */
  readonly id: string;
  /** The size of the row's body in bytes. */
  readonly size: string;
  /** Returns the condition that the row's id is in `ids`. */
  idIn(ids: readonly string[]): string;
  /** Returns a safe SQL literal for any string. */
  literal(value: string): string;
}

/** Joins ids for inlining, and drops any that are not all digits. If none is left, returns `-1`. */
export function idList(ids: readonly string[]): string {
  return ids.filter((id) => /^\d+$/.test(id)).join(",") || "-1";
}

const idInListSql = (ids: readonly string[]): string => `id IN (${idList(ids)})`;

/** The default of MariaDB's `in_predicate_conversion_threshold`. */
const MARIADB_SUBQUERY_IDS = 1_000;

/**
 * MariaDB turns a long `IN` list into a subquery. It may then scan the table despite an index hint,
 * and wait for every uncommitted row. It does not convert a list that is part of an `OR`.
 */
function mysqlIdInSql(ids: readonly string[]): string {
  return ids.length < MARIADB_SUBQUERY_IDS ? idInListSql(ids) : `(${idInListSql(ids)} OR FALSE)`;
}

/** Hex-encodes a literal. That avoids escaping, whose rules depend on the server's settings. */
function toUtf8Hex(value: string): string {
  return toHex(encodeUtf8(value));
}

export const DIALECTS: Readonly<Record<SqlDialect, Dialect>> = {
  postgres: {
    // As a subquery, this runs once per statement. `date_part` avoids the slow `numeric` type.
    now: "(SELECT (date_part('epoch', statement_timestamp()) * 1000)::bigint)",
    timestampNow: "statement_timestamp()",
    age: "(date_part('epoch', statement_timestamp() - created_at) * 1000)::bigint",
    isOlderThan: (column, ms) =>
      `${column} < statement_timestamp() - INTERVAL '1 millisecond' * ${ms}`,
    id: "id::text",
    size: "COALESCE(octet_length(body::text), 0)",
    // The subquery keeps the planner from computing an estimate for each id.
    idIn: (ids) => `id = ANY((SELECT '{${idList(ids)}}'::bigint[])::bigint[])`,
    literal: (value) =>
      /^[\w-]*$/.test(value)
        ? `'${value}'`
        : `convert_from(decode('${toUtf8Hex(value)}', 'hex'), 'UTF8')`,
  },
  mysql: {
    now: "(TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(3)) DIV 1000)",
    timestampNow: "UTC_TIMESTAMP(3)",
    age: "(TIMESTAMPDIFF(MICROSECOND, created_at, UTC_TIMESTAMP(3)) DIV 1000)",
    isOlderThan: (column, ms) =>
      `${column} < UTC_TIMESTAMP(3) - INTERVAL ${ms * 1_000} MICROSECOND`,
    id: "CAST(id AS CHAR)",
    size: "COALESCE(LENGTH(body), 0)",
    idIn: mysqlIdInSql,
    literal: (value) => `_utf8mb4 X'${toUtf8Hex(value)}'`,
  },
  sqlite: {
    // 2440587.5 is the Julian day of the Unix epoch, and a day has 86400000 ms.
    now: "CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER)",
    timestampNow: "strftime('%Y-%m-%dT%H:%M:%fZ', 'now')",
    age: "CAST((julianday('now') - julianday(created_at)) * 86400000 AS INTEGER)",
    isOlderThan: (column, ms) => `julianday(${column}) < julianday('now') - ${ms} / 86400000.0`,
    id: "CAST(id AS TEXT)",
    size: "COALESCE(length(CAST(body AS BLOB)), 0)",
    idIn: idInListSql,
    literal: (value) => `'${value.replaceAll("'", "''")}'`,
  },
};

/** The start of an UPDATE, up to its SET, and the start of a DELETE, up to its condition. */
export type ChangePrefixes = Readonly<Record<"update" | "delete", string>>;

/**
 * Returns the prefixes for statements that change rows by id. Without an index hint, MySQL scans a
 * small table. Such a scan blocks on every uncommitted row, and `sql_safe_updates` rejects it.
 */
export function changePrefixes(kind: SqlDialect, table: string): ChangePrefixes {
  if (kind !== "mysql") return { update: `UPDATE ${table}`, delete: `DELETE FROM ${table} WHERE` };
  const hintedTable = `${table} FORCE INDEX (PRIMARY)`;
  // Only the multi-table form of DELETE accepts a hint. Under `sql_safe_updates`, MariaDB rejects
  // that form even by primary key, so turn the setting off. Only MariaDB runs a `/*M!` comment.
  // MySQL ignores the comment, and accepts the form anyway.
  const disableSafeUpdates = "/*M! SET STATEMENT sql_safe_updates = 0 FOR */";
  // The condition on `status` is needed: a DELETE that reads only the id scans despite the hint.
  return {
    update: `UPDATE ${hintedTable}`,
    delete: `${disableSafeUpdates} DELETE ${table} FROM ${hintedTable} WHERE status <> '' AND`,
  };
}

/** Rounds a duration up to whole milliseconds, for use in a statement. */
export function wholeMs(value: number): number {
  return Math.ceil(value);
}

/** Returns the select list for the columns that `toRecord` reads. */
export function recordColumns({ id, age, now }: Dialect): string {
  return `${id} AS id, queue, body, attempts, message_key, key_type, headers, ` +
    `${age} AS age_ms, deliver_at - ${now} AS delay_left_ms`;
}

/**
 * Returns a derived table with the first `count` rows of a query, ordered by id.
 *
 * If stale statistics suggest fewer rows than the limit, PostgreSQL reads and sorts all rows. So
 * the inner limit is a subquery, which hides its value and makes the planner follow the index. The
 * outer limit keeps the estimated cost low.
 */
export function firstRows(kind: SqlDialect, select: string, count: number): string {
  return kind === "postgres"
    ? `(SELECT * FROM (${select} ORDER BY id LIMIT (SELECT ${count})) f LIMIT ${count}) w`
    : `(${select} ORDER BY id LIMIT ${count}) w`;
}
