/**
 * The statements of the SQL store, in three dialects. Every time is the database's own, so the clocks of the
 * workers do not matter.
 *
 * @module
 */

import type { SqlDialect } from "../../internal/sql/executor.ts";
import { quotedName } from "../../internal/sql/names.ts";
import type { TableName } from "../../internal/sql/store_table.ts";

/** Most bytes of an id; a longer one is written as its digest. */
export const MAX_ID_BYTES = 255;

/** A row with this id and a token after it extends the claim of that token. */
export const LEASE_PREFIX = "bq:lease:";

/** Rows that one statement of a purge deletes. */
export const PURGE_ROWS = 500;

/** The SQL of a time now, and of one that lies some milliseconds ahead. */
interface Times {
  readonly now: string;
  /** `?` is the milliseconds. */
  readonly ahead: string;
  /** Milliseconds until the time in a column. */
  left(column: string): string;
}

const TIMES: Readonly<Record<SqlDialect, Times>> = {
  postgres: {
    now: "now()",
    ahead: "now() + CAST(? AS double precision) * interval '1 millisecond'",
    left: (column) => `EXTRACT(EPOCH FROM (${column} - now())) * 1000`,
  },
  mysql: {
    now: "UTC_TIMESTAMP(3)",
    ahead: "DATE_ADD(UTC_TIMESTAMP(3), INTERVAL (? * 1000) MICROSECOND)",
    left: (column) => `TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(3), ${column}) / 1000`,
  },
  sqlite: {
    now: "CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER)",
    ahead: "CAST((julianday('now') - 2440587.5) * 86400000 + ? AS INTEGER)",
    left: (column) => `${column} - CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER)`,
  },
};

/** The statements of one table. */
export interface Statements {
  /** Writes a claim where the id has no row. Values: id, lease, token. */
  readonly claim: string;
  /** Values: id, ms and token of each row. PostgreSQL takes the count and a JSON array, and gives the new rows as `owners` does. */
  claimMany(count: number): string;
  /** Values: as for `claimMany`. PostgreSQL writes and gives only the rows that it can lock at once. */
  rememberMany(count: number): string;
  /** Values: `count` ids. Gives `message_id` and `claimed_by`. */
  owners(count: number): string;
  /** Values: id. Gives `claimed_by`, `left_ms` (null = forever) and `lease_ms` of the row beside a claim. */
  readonly look: string;
  /** Values: id. */
  readonly seen: string;
  /** Values: id, and the ttl where there is one. */
  remember(ttl: boolean): string;
  /** Values: the ttl where there is one, id, token. */
  complete(ttl: boolean): string;
  /** Values: lease, id, token. */
  readonly extend: string;
  /** Values: the id of the row beside the claim, lease, token. */
  readonly extendBeside: string;
  /** Values: id, the id of the row beside the claim, token. */
  readonly release: string;
  /** Values: id. */
  readonly forget: string;
  /** Gives `message_id` of the rows between two ids. */
  readonly between: string;
  /** Gives `message_id` of at most {@linkcode PURGE_ROWS} rows that are over. */
  readonly expired: string;
  /** Deletes those of some rows that have expired. Values: `count` ids. */
  deleteExpired(count: number): string;
}

/**
 * Writes the statements. The columns are the Go SDK's and one more: a row with a `claimed_by` is a claim, one
 * without is a mark. Contract: C218.
 *
 * @param name The table.
 * @param dialect The database's.
 */
export function statementsOf(name: TableName, dialect: SqlDialect): Statements {
  const { now, ahead, left } = TIMES[dialect];
  const mysql = dialect === "mysql";
  const table = quotedName(dialect, name.table, name.schema);
  const expiry = (ttl: boolean): string => ttl ? ahead : "NULL";
  const into = `INSERT INTO ${table} (message_id, created_at, expires_at, claimed_by)`;
  const insert = (expires: string, claimedBy: string, count: number = 1): string =>
    `${into} VALUES ${Array(count).fill(`(?, ${now}, ${expires}, ${claimedBy})`).join(", ")}`;
  // A series of unknown length looks costly, so PostgreSQL plans each call. A plan that it kept from a small table
  // would scan the grown one for every id.
  const insertJson = `${into} SELECT w.key, ${now}, ${ahead.replace("?", "w.ms")}, w.token ` +
    "FROM generate_series(0, CAST(? AS integer) - 1) AS n, " +
    "jsonb_to_record(CAST(CAST(? AS text) AS jsonb) -> n) AS w(key text, ms float8, token text)";
  // The id in the type of its column: the index of a `char(36)` does not serve a `text`.
  const typedKey = "(SELECT message_id FROM " +
    `json_populate_record(CAST(NULL AS ${table}), json_build_object('message_id', w.key)))`;
  const keep = mysql
    ? " ON DUPLICATE KEY UPDATE claimed_by = claimed_by"
    : " ON CONFLICT (message_id) DO NOTHING";
  const leaseId = mysql
    ? `CONCAT('${LEASE_PREFIX}', c.claimed_by)`
    : `'${LEASE_PREFIX}' || c.claimed_by`;
  // A subquery and not a join, so that every planner looks the row up by its key.
  const leaseEnd = `(SELECT l.expires_at FROM ${table} l WHERE l.message_id = ${leaseId})`;
  // With a LIMIT, `sql_safe_updates` allows a statement for which MySQL scans a small table.
  const limit = (rows: number): string => mysql ? ` LIMIT ${rows}` : "";
  return {
    claim: insert(ahead, "?") + keep,
    claimMany: (count) =>
      dialect === "postgres"
        ? `${insertJson} WHERE (SELECT 1 FROM ${table} c WHERE c.message_id = ${typedKey}) IS NULL` +
          `${keep} RETURNING CAST(message_id AS text), claimed_by`
        : insert(ahead, "?", count) + keep,
    rememberMany: (count) =>
      dialect === "postgres"
        ? `${insertJson} WHERE (SELECT 1 FROM ${table} c WHERE c.message_id = ${typedKey} FOR UPDATE SKIP LOCKED) = 1` +
          `${overwrite(dialect)} RETURNING CAST(message_id AS text), claimed_by`
        : insert(ahead, "?", count) + overwrite(dialect),
    owners: (count) =>
      `SELECT message_id, claimed_by FROM ${table} ` +
      `WHERE message_id IN (${Array(count).fill("?").join(", ")})`,
    look: `SELECT claimed_by, ${left("c.expires_at")} AS left_ms, ${left(leaseEnd)} AS lease_ms ` +
      `FROM ${table} c WHERE message_id = ?`,
    seen: `SELECT 1 AS found FROM ${table} ` +
      `WHERE message_id = ? AND claimed_by IS NULL AND (expires_at IS NULL OR expires_at > ${now})`,
    remember: (ttl) => insert(expiry(ttl), "NULL") + overwrite(dialect),
    complete: (ttl) =>
      `UPDATE ${table} SET claimed_by = NULL, created_at = ${now}, expires_at = ${expiry(ttl)} ` +
      "WHERE message_id = ? AND claimed_by = ?",
    extend: `UPDATE ${table} SET expires_at = ${ahead} WHERE message_id = ? AND claimed_by = ?`,
    extendBeside: insert(ahead, "?") + overwrite(dialect),
    release: `DELETE FROM ${table} WHERE message_id IN (?, ?) AND claimed_by = ?${limit(2)}`,
    forget: `DELETE FROM ${table} WHERE message_id = ?`,
    between: `SELECT message_id FROM ${table} WHERE message_id > ? AND message_id < ?`,
    expired: `SELECT message_id FROM ${table} c WHERE expires_at <= ${now} ` +
      `AND COALESCE(${leaseEnd}, c.expires_at) <= ${now} ORDER BY expires_at LIMIT ${PURGE_ROWS}`,
    deleteExpired: (count) =>
      `DELETE FROM ${table} WHERE message_id IN (${Array(count).fill("?").join(", ")}) ` +
      // No index serves this condition, so the key is used however many rows have expired.
      `AND COALESCE(expires_at <= ${now}, 1 = 0)${limit(count)}`,
  };
}

/** Takes the place of any row. */
function overwrite(dialect: SqlDialect): string {
  const columns = ["created_at", "expires_at", "claimed_by"];
  return dialect === "mysql"
    ? ` ON DUPLICATE KEY UPDATE ${columns.map((name) => `${name} = VALUES(${name})`).join(", ")}`
    : ` ON CONFLICT (message_id) DO UPDATE SET ${
      columns.map((name) => `${name} = excluded.${name}`).join(", ")
    }`;
}
