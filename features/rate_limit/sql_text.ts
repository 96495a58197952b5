/**
 * The table and statements of the SQL rate limit store, in three dialects. Times are milliseconds
 * since 1970, by the database's clock.
 *
 * @module
 */

import type { SqlDialect, SqlRunner } from "../../internal/sql/executor.ts";
import { quotedName } from "../../internal/sql/names.ts";
import {
  expiryIndexName,
  findExistingPostgresParts,
  mysqlTableExists,
  type TableName,
} from "../../internal/sql/store_table.ts";
import { MAX_NAME_BYTES } from "./step.ts";

/** Maximum number of rows that one statement of a purge deletes. */
export const PURGE_ROWS = 500;

/** The current time in each dialect. 2440587.5 is the Julian day of the Unix epoch. */
const NOW_MS_SQL: Readonly<Record<SqlDialect, string>> = {
  postgres: "CAST(FLOOR(EXTRACT(EPOCH FROM now()) * 1000) AS BIGINT)",
  mysql: "(TIMESTAMPDIFF(MICROSECOND, '1970-01-01 00:00:00', UTC_TIMESTAMP(3)) DIV 1000)",
  sqlite: "CAST(ROUND((julianday('now') - 2440587.5) * 86400000) AS INTEGER)",
};

/** The statements for one table. "Values" lists each statement's parameters in order. */
export interface Statements {
  /** Values: name. Always returns one row. For a new name, every column but `now_ms` is null. */
  readonly read: string;
  /**
   * Values: starts, paused_until, expires_at, revision, name. If the name already has a row, MySQL
   * fails with a duplicate key, and the other databases insert nothing.
   */
  readonly insert: string;
  /** Values: as for `insert`, followed by the revision that was read. */
  readonly update: string;
  /** Deletes at most {@linkcode PURGE_ROWS} rows that have expired. */
  readonly purge: string;
}

export function buildStatements(name: TableName, dialect: SqlDialect): Statements {
  const table = quotedName(dialect, name.table, name.schema);
  const isExpiredSql = `expires_at <= ${NOW_MS_SQL[dialect]}`;
  const whereOldestExpired = `WHERE ${isExpiredSql} ORDER BY expires_at LIMIT ${PURGE_ROWS}`;
  const isMysql = dialect === "mysql";
  return {
    read: `SELECT ${NOW_MS_SQL[dialect]} AS now_ms, starts, paused_until, revision ` +
      `FROM (SELECT 1 AS one) always LEFT JOIN ${table} ON name = ?`,
    insert: `INSERT INTO ${table} (starts, paused_until, expires_at, revision, name) ` +
      `VALUES (?, ?, ?, ?, ?)${isMysql ? "" : " ON CONFLICT (name) DO NOTHING"}`,
    update: `UPDATE ${table} SET starts = ?, paused_until = ?, expires_at = ?, revision = ? ` +
      "WHERE name = ? AND revision = ?",
    // If a row changes concurrently, PostgreSQL rechecks only the outer condition, so repeat it.
    purge: isMysql
      ? `DELETE FROM ${table} ${whereOldestExpired}`
      : `DELETE FROM ${table} WHERE name IN (SELECT name FROM ${table} ${whereOldestExpired}) AND ${isExpiredSql}`,
  };
}

/** Returns the statements that create the table, and its index unless that is part of the table. */
export function creationStatements(
  dialect: SqlDialect,
  name: TableName,
  indexName: string,
): readonly [table: string, index?: string] {
  const table = quotedName(dialect, name.table, name.schema);
  const createTable = (nameType: string, indexClause: string = ""): string =>
    `CREATE TABLE IF NOT EXISTS ${table} (name ${nameType} NOT NULL PRIMARY KEY, starts TEXT NOT NULL, ` +
    `paused_until BIGINT NOT NULL, expires_at BIGINT NOT NULL, revision VARCHAR(36) NOT NULL${indexClause})`;
  if (dialect === "mysql") {
    // A binary column keeps names distinct that differ only in case, accents or trailing spaces.
    return [createTable(`VARBINARY(${MAX_NAME_BYTES})`, `, INDEX ${indexName} (expires_at)`)];
  }
  const target = dialect === "sqlite"
    ? `${quotedName(dialect, indexName, name.schema)} ON ${quotedName(dialect, name.table)}`
    : `${indexName} ON ${table}`;
  return [createTable("TEXT"), `CREATE INDEX IF NOT EXISTS ${target} (expires_at)`];
}

/**
 * Returns the statements that create what is missing. On a database server it checks what exists,
 * because `IF NOT EXISTS` requires ownership even when nothing is missing.
 */
export async function migrationStatements(
  db: SqlRunner,
  name: TableName,
): Promise<readonly string[]> {
  const [table, index] = creationStatements(db.dialect, name, expiryIndexName(name));
  if (index === undefined) return await mysqlTableExists(db, name) ? [] : [table];
  if (db.dialect === "sqlite") return [table, index];
  const existingParts = await findExistingPostgresParts(db, name, "revision");
  return [
    ...existingParts.has("table") ? [] : [table],
    ...existingParts.has("index") ? [] : [index],
  ];
}
