/**
 * Reads the columns and indexes of the outbox table from the database's catalogue, for migrations
 * and index hints. These queries do not lock the table, and do not require owning it.
 *
 * @module
 */

import { BabelQueueError } from "../core/errors.ts";
import type { SqlRow, SqlRunner } from "../internal/sql/mod.ts";
import { queryStoreRows, storedName } from "../internal/sql/names.ts";

/** Identifies a table. An undefined `schema` means the connection's current schema. */
export interface TableLocation {
  readonly schema: string | undefined;
  readonly table: string;
}

/**
 * Checks that the client returns rows as objects keyed by column name. If it renamed or nested the
 * columns, the relay could silently lose a message's key or delay.
 *
 * @throws {BabelQueueError} `invalid_option`.
 */
export async function checkRowFormat(db: SqlRunner): Promise<void> {
  const [row] = await queryStoreRows(db, "SELECT 1 AS message_key");
  if (Number(row?.["message_key"]) === 1) return;
  throw new BabelQueueError(
    "invalid_option",
    "Cannot use the client for the outbox: it does not return rows as objects keyed by column " +
      "name; use a client without 'nestTables', 'returnArrays' or a custom transform",
  );
}

/** Returns the table's column names in lower case, or an empty set if the table does not exist. */
export async function columnNames(db: SqlRunner, location: TableLocation): Promise<Set<string>> {
  const sql = {
    postgres: "SELECT attname::text AS name FROM pg_catalog.pg_attribute " +
      `WHERE attrelid = (SELECT oid FROM ${POSTGRES_RELATIONS_IN_SCHEMA} AND relname = ?::text) AND NOT attisdropped`,
    mysql: `SELECT column_name AS name FROM information_schema.columns ${MYSQL_TABLE_FILTER}`,
    // `arg` is the pragma's argument, the table name, which SQLite exposes as a hidden column.
    sqlite: "SELECT name FROM pragma_table_info WHERE schema = coalesce(?, 'main') AND arg = ?",
  }[db.dialect];
  return lowerCaseNames(await queryCatalogue(db, sql, location));
}

/**
 * Returns the table's index names in lower case. On PostgreSQL, index names are unique per schema,
 * so this returns every name in the schema that starts with the table's name.
 */
export async function indexNames(db: SqlRunner, location: TableLocation): Promise<Set<string>> {
  const sql = {
    postgres:
      `SELECT relname::text AS name FROM ${POSTGRES_RELATIONS_IN_SCHEMA} AND starts_with(relname::text, ?::text)`,
    mysql: `SELECT index_name AS name FROM information_schema.statistics ${MYSQL_TABLE_FILTER}`,
    sqlite: "SELECT name FROM pragma_index_list WHERE schema = coalesce(?, 'main') AND arg = ?",
  }[db.dialect];
  return lowerCaseNames(await queryCatalogue(db, sql, location));
}

/** Maps the name of each index of a MySQL table to its columns, such as `status,id`. */
export async function mysqlIndexes(
  db: SqlRunner,
  location: TableLocation,
): Promise<Map<string, string>> {
  const rows = await queryCatalogue(
    db,
    "SELECT index_name AS name, GROUP_CONCAT(column_name ORDER BY seq_in_index) AS parts " +
      `FROM information_schema.statistics ${MYSQL_TABLE_FILTER} GROUP BY index_name`,
    location,
  );
  return new Map(rows.map((row) => [String(row["name"]), String(row["parts"])]));
}

const POSTGRES_RELATIONS_IN_SCHEMA = "pg_catalog.pg_class WHERE relnamespace = " +
  "(SELECT oid FROM pg_catalog.pg_namespace WHERE nspname = coalesce(?::text, current_schema()))";
const MYSQL_TABLE_FILTER = "WHERE table_schema = coalesce(?, DATABASE()) AND table_name = ?";

/** Runs a catalogue query whose two placeholders are the schema and the table. */
function queryCatalogue(
  db: SqlRunner,
  sql: string,
  { schema, table }: TableLocation,
): Promise<readonly SqlRow[]> {
  const storedNames = [schema, table].map((name) => name ? storedName(db.dialect, name) : null);
  return queryStoreRows(db, sql, storedNames);
}

function lowerCaseNames(rows: readonly SqlRow[]): Set<string> {
  return new Set(rows.map((row) => String(row["name"]).toLowerCase()));
}
