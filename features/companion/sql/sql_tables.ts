/**
 * Defines and creates the companion's tables in PostgreSQL, MySQL and SQLite. Later releases must
 * be able to read this schema.
 *
 * Text is stored as UTF-8 bytes, so that no collation can treat two names as equal or reorder them.
 *
 * @module
 */

import { runMigration, type SqlDialect, type SqlExecutor } from "../../../internal/sql/executor.ts";
import { queryStoreRows, quotedName } from "../../../internal/sql/names.ts";
import { mysqlTableExists, type TableName } from "../../../internal/sql/store_table.ts";
import { creationStatements } from "../../rate_limit/sql_text.ts";

/** The suffix of a table's name, which follows the configurable prefix. */
export type TableSuffix = "timers" | "workers" | "minutes" | "pauses" | "counters";

/** The longest table prefix that still leaves room for the name of every index. */
export const MAX_TABLE_PREFIX_LENGTH = 50;

const MAX_TIMER_ID_BYTES = 1_600;
const MAX_QUEUE_NAME_BYTES = 2_800;

/** A table's definition. Every table has the primary key `id`. */
interface Table {
  readonly part: TableSuffix;
  readonly columns: string;
  /** The columns of the table's secondary index, if it has one. */
  readonly indexed?: string;
}

function tableDefinitions(dialect: SqlDialect): readonly Table[] {
  const blob = { postgres: "BYTEA", mysql: "LONGBLOB", sqlite: "BLOB" }[dialect];
  const bytes = (maxBytes: number): string => dialect === "mysql" ? `VARBINARY(${maxBytes})` : blob;
  const bigint = "BIGINT";
  const table = (part: TableSuffix, types: Record<string, string>, indexed?: string): Table => ({
    part,
    columns: Object.entries(types).map(([name, type]) => `${name} ${type} NOT NULL`).join(", "),
    ...(indexed !== undefined && { indexed }),
  });
  return [
    table("timers", {
      id: bytes(MAX_TIMER_ID_BYTES),
      version: bytes(40),
      queue_key: bytes(16),
      queue: bytes(MAX_QUEUE_NAME_BYTES),
      due_at: bigint,
      claimed: "SMALLINT",
      data: blob,
    }, "queue_key, due_at, id"),
    table("workers", { id: bytes(40), data: blob, expires_at: bigint }, "expires_at"),
    table("minutes", {
      id: bytes(40),
      minute_at: bigint,
      handled: bigint,
      failed: bigint,
      expires_at: bigint,
    }, "expires_at"),
    table("pauses", { id: bytes(MAX_QUEUE_NAME_BYTES), note: blob }),
    table("counters", { id: bytes(64), total: bigint, expires_at: bigint }, "expires_at"),
  ];
}

export function quotedTableName(
  dialect: SqlDialect,
  { table, schema }: TableName,
  suffix: TableSuffix,
): string {
  return quotedName(dialect, `${table}_${suffix}`, schema);
}

export interface CreateStatement {
  readonly name: string;
  readonly sql: string;
}

export function ratesTableName({ table, schema }: TableName): TableName {
  return { table: `${table}_rates`, schema };
}

/** Returns the `CREATE` statements for the table that only shared rate limits need. */
export function ratesStatements(dialect: SqlDialect, base: TableName): readonly CreateStatement[] {
  const name = ratesTableName(base);
  const indexName = `${name.table}_idx`;
  const [table, index] = creationStatements(dialect, name, indexName);
  return [{ name: name.table, sql: table }, ...index ? [{ name: indexName, sql: index }] : []];
}

/** Returns the `CREATE` statements for all other tables and indexes. `base.table` is their prefix. */
export function mainStatements(dialect: SqlDialect, base: TableName): readonly CreateStatement[] {
  return tableDefinitions(dialect).flatMap(({ part, columns, indexed }) => {
    const [name, table] = [`${base.table}_${part}`, quotedTableName(dialect, base, part)];
    const create = (inlineIndex: string): CreateStatement => ({
      name,
      sql: `CREATE TABLE IF NOT EXISTS ${table} (${columns}, PRIMARY KEY (id)${inlineIndex})`,
    });
    const index = `${name}_idx`;
    if (indexed === undefined) return [create("")];
    if (dialect === "mysql") return [create(`, INDEX ${index} (${indexed})`)];
    const target = dialect === "sqlite"
      ? `${quotedName(dialect, index, base.schema)} ON ${quotedName(dialect, name)}`
      : `${index} ON ${table}`;
    return [create(""), { name: index, sql: `CREATE INDEX IF NOT EXISTS ${target} (${indexed})` }];
  });
}

/**
 * Runs the statements whose table or index is missing. If nothing is missing it only reads, so
 * a database user without the `CREATE` privilege can run it.
 */
export async function createTables(
  db: SqlExecutor,
  base: TableName,
  statements: readonly CreateStatement[],
): Promise<void> {
  if (db.dialect === "sqlite") {
    if (await sqliteHasAll(db, base, statements)) return;
    // Without their own transaction, the statements would join any that the user has open on this
    // connection.
    return await db.transaction(async (tx) => {
      for (const { sql } of statements) await tx.execute(sql);
    });
  }
  await runMigration(async () => {
    for (const { name, sql } of statements) {
      if (!await relationExists(db, { table: name, schema: base.schema })) await db.execute(sql);
    }
  });
}

async function sqliteHasAll(
  db: SqlExecutor,
  { schema }: TableName,
  statements: readonly CreateStatement[],
): Promise<boolean> {
  const catalogue = quotedName("sqlite", "sqlite_master", schema);
  // Ignore a failure: if the schema is not attached, the `CREATE` gives a clearer error.
  const rows = await queryStoreRows(db, `SELECT lower(name) AS name FROM ${catalogue}`).catch(
    () => [],
  );
  const names = new Set(rows.map((row) => row["name"]));
  return statements.every(({ name }) => names.has(name.toLowerCase()));
}

async function relationExists(db: SqlExecutor, name: TableName): Promise<boolean> {
  if (db.dialect === "mysql") return await mysqlTableExists(db, name);
  const quoted = quotedName("postgres", name.table, name.schema);
  const sql = `SELECT 1 AS one WHERE to_regclass('${quoted}') IS NOT NULL`;
  return (await queryStoreRows(db, sql)).length > 0;
}
