/**
 * Names of tables and columns: as a statement writes them, and as a client gives them back.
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
 * The name that the catalogue of a database has for a table, a schema or an index. PostgreSQL folds a name
 * without quotes to lower case, so `Orders` means the table that `CREATE TABLE Orders` makes.
 *
 * @param dialect The database's.
 * @param name A name that `checkTableName` accepts.
 */
export function storedName(dialect: SqlDialect, name: string): string {
  return dialect === "postgres" ? name.toLowerCase() : name;
}

/**
 * Quotes a name for a statement, so that a reserved word such as `order` works. It names the same object as
 * the name without quotes.
 *
 * @param dialect The database's.
 * @param name A name that `checkTableName` accepts.
 * @param schema Its schema, if it has one.
 */
export function quotedName(dialect: SqlDialect, name: string, schema?: string): string {
  const quote = dialect === "mysql" ? "`" : '"';
  const quoted = quote + storedName(dialect, name) + quote;
  return schema === undefined ? quoted : `${quotedName(dialect, schema)}.${quoted}`;
}

/**
 * Runs a query of a store. The columns have their names in snake_case, also where the client turns them into
 * camelCase, PascalCase or kebab-case. The user's own queries keep the client's names.
 *
 * @param runner The database or a transaction.
 * @param sql The statement. Its columns are in snake_case, without digits.
 * @param values The values, in order.
 * @throws {BabelQueueError} `invalid_option` when the client returns no list of rows.
 */
export async function storeRows(
  runner: Pick<SqlRunner, "query">,
  sql: string,
  values?: readonly SqlValue[],
): Promise<readonly SqlRow[]> {
  const rows: readonly SqlRow[] | undefined = await runner.query(sql, values);
  if (!rows) {
    refuseTransaction(
      "read the result of a statement",
      "the client does not return rows as a supported driver does, although it may have run the " +
        "statement, which only a rollback undoes",
    );
  }
  const given = Object.keys(rows[0] ?? {});
  const names = given.map(snakeCase);
  if (names.every((name, index) => name === given[index])) return rows;
  return rows.map((row) =>
    Object.fromEntries(names.map((name, index) => [name, row[given[index]!]]))
  );
}

function snakeCase(name: string): string {
  return name.replace(/(?<=[a-z])(?=[A-Z])|-/g, "_").toLowerCase();
}
