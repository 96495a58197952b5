/**
 * The statements of the SQL store, in three dialects. Every time is the database's own, so the clocks of the
 * workers do not matter.
 *
 * @module
 */

import type { SqlDialect } from "../sql/executor.ts";

/** Most bytes of an id; a longer one is written as its digest. */
export const MAX_ID_BYTES = 255;

/** Maximum index name that every database takes. */
const MAX_NAME = 63;
const INDEX_SUFFIX = "_expires_at_idx";

/** The SQL of a time now, and of one that lies some milliseconds ahead. */
interface Times {
  readonly now: string;
  /** `?` is the milliseconds. */
  readonly ahead: string;
  /** Milliseconds until `expires_at`. */
  readonly left: string;
}

const TIMES: Readonly<Record<SqlDialect, Times>> = {
  postgres: {
    now: "now()",
    ahead: "now() + CAST(? AS double precision) * interval '1 millisecond'",
    left: "EXTRACT(EPOCH FROM (expires_at - now())) * 1000",
  },
  mysql: {
    now: "UTC_TIMESTAMP(3)",
    ahead: "DATE_ADD(UTC_TIMESTAMP(3), INTERVAL (? * 1000) MICROSECOND)",
    left: "TIMESTAMPDIFF(MICROSECOND, UTC_TIMESTAMP(3), expires_at) / 1000",
  },
  sqlite: {
    now: "CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER)",
    ahead: "CAST((julianday('now') - 2440587.5) * 86400000 + ? AS INTEGER)",
    left: "expires_at - CAST((julianday('now') - 2440587.5) * 86400000 AS INTEGER)",
  },
};

/** The statements of one table. */
export interface Statements {
  /** Makes table and index, and adds what a table of the Go SDK lacks. */
  readonly migrate: readonly string[];
  /** Values: id, lease, token. */
  readonly claim: string;
  /** Values: id. Gives `claimed_by` and `left_ms` of what is not over. */
  readonly look: string;
  /** Values: id. */
  readonly seen: string;
  /** Values: id, and the ttl where there is one. */
  remember(ttl: boolean): string;
  /** Values: the ttl where there is one, id, token. */
  complete(ttl: boolean): string;
  /** Values: lease, id, token. */
  readonly extend: string;
  /** Values: id, token. */
  readonly release: string;
  /** Values: id. */
  readonly forget: string;
  readonly purge: string;
}

/**
 * Writes the statements. The columns are the Go SDK's and one more: a row with a `claimed_by` is a claim, one
 * without is a mark. Contract: C218.
 *
 * @param table The table, checked.
 * @param dialect The database's.
 */
export function statementsOf(table: string, dialect: SqlDialect): Statements {
  const { now, ahead, left } = TIMES[dialect];
  const expiry = (ttl: boolean): string => ttl ? ahead : "NULL";
  const insert = (expires: string, claimedBy: string): string =>
    `INSERT INTO ${table} (message_id, created_at, expires_at, claimed_by) VALUES (?, ${now}, ${expires}, ${claimedBy})`;
  return {
    migrate: migrationOf(table, dialect),
    claim: insert(ahead, "?") + takeOver(table, dialect, now),
    look: `SELECT claimed_by, ${left} AS left_ms FROM ${table} ` +
      `WHERE message_id = ? AND (expires_at IS NULL OR expires_at > ${now})`,
    seen: `SELECT 1 AS found FROM ${table} ` +
      `WHERE message_id = ? AND claimed_by IS NULL AND (expires_at IS NULL OR expires_at > ${now})`,
    remember: (ttl) => insert(expiry(ttl), "NULL") + overwrite(dialect),
    complete: (ttl) =>
      `UPDATE ${table} SET claimed_by = NULL, created_at = ${now}, expires_at = ${expiry(ttl)} ` +
      "WHERE message_id = ? AND claimed_by = ?",
    extend: `UPDATE ${table} SET expires_at = ${ahead} WHERE message_id = ? AND claimed_by = ?`,
    release: `DELETE FROM ${table} WHERE message_id = ? AND claimed_by = ?`,
    forget: `DELETE FROM ${table} WHERE message_id = ?`,
    purge: `DELETE FROM ${table} WHERE expires_at <= ${now}`,
  };
}

/** Takes the place of a row that is over, and leaves any other. */
function takeOver(table: string, dialect: SqlDialect, now: string): string {
  if (dialect !== "mysql") {
    return " ON CONFLICT (message_id) DO UPDATE SET created_at = excluded.created_at, " +
      "expires_at = excluded.expires_at, claimed_by = excluded.claimed_by " +
      `WHERE ${table}.expires_at <= ${now}`;
  }
  // Assignments run from left to right: the one that all of them read comes last.
  const taken = (column: string): string =>
    `${column} = IF(expires_at <= ${now}, VALUES(${column}), ${column})`;
  return ` ON DUPLICATE KEY UPDATE ${
    ["claimed_by", "created_at", "expires_at"].map(taken).join(", ")
  }`;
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

/** Only PostgreSQL can have a table of the Go SDK, which lacks the column of claims. */
function migrationOf(table: string, dialect: SqlDialect): readonly string[] {
  const index = table.slice(0, MAX_NAME - INDEX_SUFFIX.length) + INDEX_SUFFIX;
  const create = `CREATE TABLE IF NOT EXISTS ${table}`;
  const createIndex = `CREATE INDEX IF NOT EXISTS ${index} ON ${table} (expires_at)`;
  switch (dialect) {
    case "postgres":
      return [
        `${create} (message_id TEXT PRIMARY KEY, created_at TIMESTAMPTZ NOT NULL DEFAULT now(), ` +
        "expires_at TIMESTAMPTZ NULL, claimed_by TEXT NULL)",
        `ALTER TABLE ${table} ADD COLUMN IF NOT EXISTS claimed_by TEXT NULL`,
        createIndex,
      ];
    case "mysql":
      return [
        // Bytes, so that ids which differ by case or by a space at the end stay apart.
        `${create} (message_id VARBINARY(${MAX_ID_BYTES}) NOT NULL PRIMARY KEY, ` +
        "created_at DATETIME(3) NOT NULL, expires_at DATETIME(3) NULL, " +
        `claimed_by VARCHAR(64) NULL, INDEX ${index} (expires_at))`,
      ];
    case "sqlite":
      return [
        `${create} (message_id TEXT NOT NULL PRIMARY KEY, created_at INTEGER NOT NULL, ` +
        "expires_at INTEGER NULL, claimed_by TEXT NULL)",
        createIndex,
      ];
  }
}
