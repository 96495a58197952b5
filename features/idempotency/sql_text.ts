/**
 * The statements of the SQL idempotency store, in three dialects. The table has three kinds of row:
 *
 * - A _claim_ locks a message id while its handler runs. `claimed_by` holds the claim's token.
 * - A _mark_ records that the message was handled. `claimed_by` is `done:<consumer>`, or NULL if
 *   the mark names no consumer.
 * - A _lease row_ extends a claim without changing the claim's row, which a transaction may be
 *   about to mark. Its id is `LEASE_PREFIX` followed by the token.
 *
 * All times come from the database's clock, so the workers' clocks do not matter.
 *
 * @module
 */

import type { SqlDialect } from "../../internal/sql/executor.ts";
import { quotedName } from "../../internal/sql/names.ts";
import type { TableName } from "../../internal/sql/store_table.ts";

/** Maximum size of an id. A longer id is stored as its digest. */
export const MAX_ID_BYTES = 255;

/** Precedes the claim's token in the id of a lease row. */
export const LEASE_PREFIX = "bq:lease:";

/** Precedes the consumer in the `claimed_by` of a mark. */
export const MARK_PREFIX = "done:";

export function markOwner(consumer: number | undefined): string | null {
  return consumer === undefined ? null : MARK_PREFIX + consumer;
}

/** Maximum number of rows that one statement of a purge deletes. */
export const PURGE_ROWS = 500;

interface TimeExpressions {
  readonly now: string;
  /** The time `?` milliseconds from now. */
  readonly fromNow: string;
  /** The milliseconds from now until the time in `column`. */
  msUntil(column: string): string;
}

const TIME_EXPRESSIONS: Readonly<Record<SqlDialect, TimeExpressions>> = {
  postgres: {
    now: "now()",
    fromNow: "now() + CAST(? AS double precision) * interval '1 millisecond'",
    msUntil: (column) => `EXTRACT(EPOCH FROM (${column} - now())) * 1000`,
  },
  mysql: {
    now: "UTC_TIMESTAMP(3)",
    fromNow: "DATE_ADD(UTC_TIMESTAMP(3), INTERVAL (? * 1000) MICROSECOND)",
    msUntil: (column) => `TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(3), ${column}) / 1000`,
  },
  // SQLite stores Unix milliseconds. 2440587.5 is the Julian day of the Unix epoch.
  sqlite: {
    now: "CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER)",
    fromNow: "CAST((julianday('now') - 2440587.5) * 86400000 + ? AS INTEGER)",
    msUntil: (column) => `${column} - CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER)`,
  },
};

/** The statements for one table. "Values" lists each statement's parameters in order. */
export interface Statements {
  /** Inserts a claim, unless the id has a row. Values: id, lease in ms, token. */
  readonly claim: string;
  /**
   * Like `claim`, for `count` rows. Values: the id, ms and token of each row. PostgreSQL instead
   * takes the count and a JSON array, and returns the inserted rows with the columns of `owners`.
   */
  claimMany(count: number): string;
  /**
   * Writes marks. Values: as for `claimMany`. PostgreSQL writes only the existing rows that it can
   * lock without waiting, and returns those rows.
   */
  rememberMany(count: number): string;
  /** Selects `message_id` and `claimed_by`. Values: `count` ids. */
  owners(count: number): string;
  /**
   * Selects `claimed_by`, the time until the row expires (`left_ms`, null for never), and the time
   * until its lease row expires (`lease_ms`, null if there is none). Values: id.
   */
  readonly readRow: string;
  /** Returns a row if the id has an unexpired mark. Values: id. */
  readonly seen: string;
  /** Writes a mark, replacing any existing row. Values: id, TTL (if any), `markOwner`. */
  remember(hasTtl: boolean): string;
  /** Turns a claim into a mark. Values: `markOwner`, TTL (if any), id, token. */
  complete(hasTtl: boolean): string;
  /** Extends a claim in its own row. Values: lease in ms, id, token. */
  readonly extend: string;
  /** Writes a lease row. Values: the lease row's id, lease in ms, token. */
  readonly writeLeaseRow: string;
  /** Deletes a claim and its lease row. Values: id, the lease row's id, token. */
  readonly release: string;
  /** Deletes a claim or a mark. Values: id. */
  readonly forget: string;
  /** Selects each `message_id` in a range. Values: the lower and upper bounds, both exclusive. */
  readonly idsInRange: string;
  /** Selects the `message_id` of up to {@linkcode PURGE_ROWS} expired rows. */
  readonly expiredIds: string;
  /** Deletes the given rows if they have expired. Values: `count` ids. */
  deleteExpired(count: number): string;
}

/** Builds the statements. The columns are the Go SDK's, plus `claimed_by`. Contract: C218. */
export function buildStatements(name: TableName, dialect: SqlDialect): Statements {
  const { now, fromNow, msUntil: left } = TIME_EXPRESSIONS[dialect];
  const isMysql = dialect === "mysql";
  const table = quotedName(dialect, name.table, name.schema);
  const expiry = (hasTtl: boolean): string => hasTtl ? fromNow : "NULL";
  const insertInto = `INSERT INTO ${table} (message_id, created_at, expires_at, claimed_by)`;
  const insert = (expires: string, claimedBy: string, count: number = 1): string =>
    `${insertInto} VALUES ${Array(count).fill(`(?, ${now}, ${expires}, ${claimedBy})`).join(", ")}`;
  // PostgreSQL's batch insert reads the JSON array by index, because a series of unknown length
  // looks expensive, which makes PostgreSQL plan each call afresh. A plan cached while the table
  // was small would scan the grown table for every id.
  const insertJson =
    `${insertInto} SELECT w.key, ${now}, ${fromNow.replace("?", "w.ms")}, w.token ` +
    "FROM generate_series(0, CAST(? AS integer) - 1) AS n, " +
    "jsonb_to_record(CAST(CAST(? AS text) AS jsonb) -> n) AS w(key text, ms float8, token text)";
  // Converts the id to its column's type, because an index on `char(36)` cannot look up a `text`.
  const typedKey = "(SELECT message_id FROM " +
    `json_populate_record(CAST(NULL AS ${table}), json_build_object('message_id', w.key)))`;
  const keepExistingClause = isMysql
    ? " ON DUPLICATE KEY UPDATE claimed_by = claimed_by"
    : " ON CONFLICT (message_id) DO NOTHING";
  const leaseId = isMysql
    ? `CONCAT('${LEASE_PREFIX}', c.claimed_by)`
    : `'${LEASE_PREFIX}' || c.claimed_by`;
  // A subquery rather than a join, so that every planner looks up the lease row by its key.
  const leaseExpiry = `(SELECT l.expires_at FROM ${table} l WHERE l.message_id = ${leaseId})`;
  // Under `sql_safe_updates`, MySQL needs a LIMIT if it chooses to scan a small table.
  const limitOnMysql = (rows: number): string => isMysql ? ` LIMIT ${rows}` : "";
  return {
    claim: insert(fromNow, "?") + keepExistingClause,
    claimMany: (count) =>
      dialect === "postgres"
        ? `${insertJson} WHERE (SELECT 1 FROM ${table} c WHERE c.message_id = ${typedKey}) IS NULL` +
          `${keepExistingClause} RETURNING CAST(message_id AS text), claimed_by`
        : insert(fromNow, "?", count) + keepExistingClause,
    rememberMany: (count) =>
      dialect === "postgres"
        ? `${insertJson} WHERE (SELECT 1 FROM ${table} c WHERE c.message_id = ${typedKey} FOR UPDATE SKIP LOCKED) = 1` +
          `${overwriteClause(dialect)} RETURNING CAST(message_id AS text), claimed_by`
        : insert(fromNow, "?", count) + overwriteClause(dialect),
    owners: (count) =>
      `SELECT message_id, claimed_by FROM ${table} ` +
      `WHERE message_id IN (${Array(count).fill("?").join(", ")})`,
    readRow:
      `SELECT claimed_by, ${left("c.expires_at")} AS left_ms, ${left(leaseExpiry)} AS lease_ms ` +
      `FROM ${table} c WHERE message_id = ?`,
    seen: `SELECT 1 AS found FROM ${table} ` +
      `WHERE message_id = ? AND (claimed_by IS NULL OR claimed_by LIKE '${MARK_PREFIX}%') ` +
      `AND (expires_at IS NULL OR expires_at > ${now})`,
    remember: (hasTtl) => insert(expiry(hasTtl), "?") + overwriteClause(dialect),
    complete: (ttl) =>
      `UPDATE ${table} SET claimed_by = ?, created_at = ${now}, expires_at = ${expiry(ttl)} ` +
      "WHERE message_id = ? AND claimed_by = ?",
    extend: `UPDATE ${table} SET expires_at = ${fromNow} WHERE message_id = ? AND claimed_by = ?`,
    writeLeaseRow: insert(fromNow, "?") + overwriteClause(dialect),
    release: `DELETE FROM ${table} WHERE message_id IN (?, ?) AND claimed_by = ?${limitOnMysql(2)}`,
    forget: `DELETE FROM ${table} WHERE message_id = ?`,
    idsInRange: `SELECT message_id FROM ${table} WHERE message_id > ? AND message_id < ?`,
    expiredIds: `SELECT message_id FROM ${table} c WHERE expires_at <= ${now} ` +
      `AND COALESCE(${leaseExpiry}, c.expires_at) <= ${now} ORDER BY expires_at LIMIT ${PURGE_ROWS}`,
    deleteExpired: (count) =>
      `DELETE FROM ${table} WHERE message_id IN (${Array(count).fill("?").join(", ")}) ` +
      // COALESCE rules out the expiry index, so the key is used however many rows have expired.
      `AND COALESCE(expires_at <= ${now}, 1 = 0)${limitOnMysql(count)}`,
  };
}

/** Returns the clause that makes an INSERT replace an existing row. */
function overwriteClause(dialect: SqlDialect): string {
  const columns = ["created_at", "expires_at", "claimed_by"];
  return dialect === "mysql"
    ? ` ON DUPLICATE KEY UPDATE ${columns.map((name) => `${name} = VALUES(${name})`).join(", ")}`
    : ` ON CONFLICT (message_id) DO UPDATE SET ${
      columns.map((name) => `${name} = excluded.${name}`).join(", ")
    }`;
}
