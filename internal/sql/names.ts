/**
 * Handles identifiers for the SQL stores: quotes table names in statements, and restores the column
 * names that a client has changed in results.
 *
 * @module
 */

import {
  refuseTransaction,
  type SqlDialect,
  type SqlRow,
  type SqlRunner,
  type SqlValue,
} from "./executor.ts";

/**
 * Returns a table, schema or index name as the database's catalogue stores it. PostgreSQL folds
 * unquoted names to lower case, so `Orders` must match the table from `CREATE TABLE Orders`.
 *
 * @param name A name that `checkTableName` accepts.
 */
export function storedName(dialect: SqlDialect, name: string): string {
  return dialect === "postgres" ? name.toLowerCase() : name;
}

/**
 * Quotes a name for use in a statement, so that a reserved word such as `order` works. The result
 * refers to the same object as the unquoted name.
 *
 * @param name A name that `checkTableName` accepts.
 */
export function quotedName(dialect: SqlDialect, name: string, schema?: string): string {
  const quote = dialect === "mysql" ? "`" : '"';
  const quoted = quote + storedName(dialect, name) + quote;
  return schema === undefined ? quoted : `${quotedName(dialect, schema)}.${quoted}`;
}

/**
 * Runs a store's query and returns rows with snake_case keys, even if the client converts column
 * names to camelCase, PascalCase or kebab-case. The user's own queries are not affected.
 *
 * @param sql The statement. Its column names must be in snake_case, without digits.
 * @throws {BabelQueueError} `invalid_option` if the client returns no list of rows.
 */
export async function queryStoreRows(
  runner: Pick<SqlRunner, "query">,
  sql: string,
  values?: readonly SqlValue[],
): Promise<readonly SqlRow[]> {
  const rows: readonly SqlRow[] | undefined = await runner.query(sql, values);
  if (!rows) {
    refuseTransaction(
      "read the result of a statement",
      "the client did not return rows in a supported format. The statement may still have run, " +
        "and only a rollback can undo it",
    );
  }
  const returnedNames = Object.keys(rows[0] ?? {});
  const snakeNames = returnedNames.map(toSnakeCase);
  if (snakeNames.every((name, index) => name === returnedNames[index])) return rows;
  return rows.map((row) =>
    Object.fromEntries(snakeNames.map((name, index) => [name, row[returnedNames[index]!]]))
  );
}

function toSnakeCase(name: string): string {
  return name.replace(/(?<=[a-z])(?=[A-Z])|-/g, "_").toLowerCase();
}
