/**
 * Helpers for the SQL stores whose rows expire, such as the idempotency and rate limit stores. They
 * validate a table's name, and find out what a migration still has to create.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { checkOptions } from "../util/option_checks.ts";
import { checkTableName, type SqlExecutor, type SqlRunner } from "./executor.ts";
import { queryStoreRows, quotedName, storedName } from "./names.ts";

export interface TableName {
  readonly table: string;
  readonly schema: string | undefined;
}

/** The longest index name that every supported database accepts. */
const MAX_INDEX_NAME_LENGTH = 63;
const INDEX_SUFFIX = "_expires_at_idx";

/**
 * Validates the arguments of a store's factory, and returns the table's name.
 *
 * @throws {BabelQueueError} `invalid_option` if the executor or an option is invalid.
 */
export function checkStoreTable(
  executor: SqlExecutor,
  options: { readonly table?: string; readonly schema?: string },
  defaultTable: string,
): TableName {
  const { table = defaultTable, schema } = checkOptions(options, {
    table: (_name, value) => checkTableName(value),
    schema: (_name, value) => checkTableName(value),
  });
  const dialects: readonly unknown[] = ["postgres", "mysql", "sqlite"];
  if (typeof executor?.transaction !== "function" || !dialects.includes(executor.dialect)) {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot create a store: it needs an executor from postgresExecutor(), pgExecutor(), " +
        "mysqlExecutor() or sqliteExecutor()",
    );
  }
  return { table, schema };
}

/** Names the index on `expires_at`, shortening the table's name so that the suffix fits. */
export function expiryIndexName({ table }: TableName): string {
  return table.slice(0, MAX_INDEX_NAME_LENGTH - INDEX_SUFFIX.length) + INDEX_SUFFIX;
}

/**
 * Returns true if the table can be read in MySQL. This tries a SELECT, because the server's
 * settings decide whether table names are case-sensitive.
 */
export function mysqlTableExists(db: SqlRunner, { table, schema }: TableName): Promise<boolean> {
  const probeSql = `SELECT 1 FROM ${quotedName("mysql", table, schema)} LIMIT 0`;
  return db.query(probeSql).then(() => true, () => false);
}

/**
 * Returns which of `"table"`, `"column"` and `"index"` (the expiry index) exist in PostgreSQL. It
 * searches only the schema in which CREATE would put them.
 */
export async function findExistingPostgresParts(
  db: SqlRunner,
  target: TableName,
  column: string,
): Promise<ReadonlySet<unknown>> {
  const { table, schema } = target;
  const nameLiteral = (identifier: string): string => `'${storedName("postgres", identifier)}'`;
  const byName = (name: string): string =>
    `relname = ${nameLiteral(name)} AND relnamespace = (SELECT oid FROM pg_catalog.pg_namespace ` +
    `WHERE nspname = ${schema === undefined ? "current_schema()" : nameLiteral(schema)})`;
  const rows = await queryStoreRows(
    db,
    `SELECT 'table' AS part FROM pg_catalog.pg_class WHERE ${byName(table)} ` +
      `UNION ALL SELECT 'index' FROM pg_catalog.pg_class WHERE ${
        byName(expiryIndexName(target))
      } ` +
      "UNION ALL SELECT 'column' FROM pg_catalog.pg_class c JOIN pg_catalog.pg_attribute ON attrelid = c.oid " +
      `WHERE ${byName(table)} AND attname = ${nameLiteral(column)}`,
  );
  return new Set(rows.map((row) => row["part"]));
}

export function missingColumnError(row: object): BabelQueueError {
  return new BabelQueueError(
    "invalid_option",
    `Cannot read a row with the keys '${
      Object.keys(row).join("', '")
    }': the client must return rows as objects keyed by column name`,
  );
}
