/**
 * The table of a store whose rows expire: its name and its parts.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { checkOptions } from "../util/option_checks.ts";
import { checkTableName, type SqlExecutor, type SqlRunner } from "./executor.ts";
import { quotedName, storedName, storeRows } from "./names.ts";

/** A table, with checked names. */
export interface TableName {
  readonly table: string;
  readonly schema: string | undefined;
}

/** Maximum index name that every database takes. */
const MAX_NAME = 63;
const INDEX_SUFFIX = "_expires_at_idx";

/**
 * Checks the arguments of a store, and returns its table.
 *
 * @throws {BabelQueueError} `invalid_option` for something that is no executor, or a wrong option.
 */
export function tableOf(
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
      "Cannot make a store: it needs an executor, made by postgresExecutor(), pgExecutor(), mysqlExecutor() or sqliteExecutor()",
    );
  }
  return { table, schema };
}

/** The name of a table's index on `expires_at`. */
export function expiryIndexOf({ table }: TableName): string {
  return table.slice(0, MAX_NAME - INDEX_SUFFIX.length) + INDEX_SUFFIX;
}

/** True when MySQL has the table. The server decides if the case of a name counts, so a read tells best. */
export function mysqlHas(db: SqlRunner, { table, schema }: TableName): Promise<boolean> {
  const read = `SELECT 1 FROM ${quotedName("mysql", table, schema)} LIMIT 0`;
  return db.query(read).then(() => true, () => false);
}

/** The parts that exist, of `table`, `column` and `index`, in the schema in which CREATE would make them. */
export async function postgresParts(
  db: SqlRunner,
  name: TableName,
  column: string,
): Promise<ReadonlySet<unknown>> {
  const { table, schema } = name;
  const stored = (name: string): string => `'${storedName("postgres", name)}'`;
  const named = (name: string): string =>
    `relname = ${stored(name)} AND relnamespace = (SELECT oid FROM pg_catalog.pg_namespace ` +
    `WHERE nspname = ${schema === undefined ? "current_schema()" : stored(schema)})`;
  const rows = await storeRows(
    db,
    `SELECT 'table' AS part FROM pg_catalog.pg_class WHERE ${named(table)} ` +
      `UNION ALL SELECT 'index' FROM pg_catalog.pg_class WHERE ${named(expiryIndexOf(name))} ` +
      "UNION ALL SELECT 'column' FROM pg_catalog.pg_class c JOIN pg_catalog.pg_attribute ON attrelid = c.oid " +
      `WHERE ${named(table)} AND attname = ${stored(column)}`,
  );
  return new Set(rows.map((row) => row["part"]));
}

/** The error for a row that lacks a column of its query. */
export function unreadable(row: object): BabelQueueError {
  return new BabelQueueError(
    "invalid_option",
    `Cannot read a row with the keys '${
      Object.keys(row).join("', '")
    }': the client must give columns by name`,
  );
}
