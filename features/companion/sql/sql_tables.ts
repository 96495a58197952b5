/**
 * The tables of a companion in PostgreSQL, MySQL and SQLite. They are the stored form.
 *
 * Every text is stored as its bytes in UTF-8, so that no collation joins two names or changes their order.
 *
 * @module
 */

import { runMigration, type SqlDialect, type SqlExecutor } from "../../../internal/sql/executor.ts";
import { quotedName, storeRows } from "../../../internal/sql/names.ts";
import { mysqlHas, type TableName } from "../../../internal/sql/store_table.ts";

/** The ends of the names of the tables. */
export type Part = "timers" | "workers" | "minutes" | "pauses" | "counters";

/** The longest start of a name that leaves room for the name of each index. */
export const MAX_TABLE_LENGTH = 50;

/** The most bytes of the id of a timer, and of the name of a queue. */
const ID_BYTES = 1_600;
const QUEUE_BYTES = 2_800;

/** A table. Each has the primary key `id`. */
interface Table {
  readonly part: Part;
  readonly columns: string;
  /** The columns of its index. */
  readonly indexed?: string;
}

function tablesOf(dialect: SqlDialect): readonly Table[] {
  const blob = { postgres: "BYTEA", mysql: "LONGBLOB", sqlite: "BLOB" }[dialect];
  const bytes = (most: number): string => dialect === "mysql" ? `VARBINARY(${most})` : blob;
  const number = "BIGINT";
  const table = (part: Part, types: Record<string, string>, indexed?: string): Table => ({
    part,
    columns: Object.entries(types).map(([name, type]) => `${name} ${type} NOT NULL`).join(", "),
    ...(indexed !== undefined && { indexed }),
  });
  return [
    table("timers", {
      id: bytes(ID_BYTES),
      version: bytes(40),
      queue_key: bytes(16),
      queue: bytes(QUEUE_BYTES),
      due_at: number,
      claimed: "SMALLINT",
      data: blob,
    }, "queue_key, due_at, id"),
    table("workers", { id: bytes(40), data: blob, expires_at: number }, "expires_at"),
    table("minutes", {
      id: bytes(40),
      minute_at: number,
      handled: number,
      failed: number,
      expires_at: number,
    }, "expires_at"),
    table("pauses", { id: bytes(QUEUE_BYTES), note: blob }),
    table("counters", { id: bytes(64), total: number, expires_at: number }, "expires_at"),
  ];
}

/** Returns the name of one table, as a statement writes it. */
export function tableText(dialect: SqlDialect, { table, schema }: TableName, part: Part): string {
  return quotedName(dialect, `${table}_${part}`, schema);
}

/** A statement that makes a table or an index. */
interface Creation {
  readonly name: string;
  readonly sql: string;
}

/** Returns the statements that make the tables and their indexes. */
export function creationsOf(dialect: SqlDialect, base: TableName): readonly Creation[] {
  return tablesOf(dialect).flatMap(({ part, columns, indexed }) => {
    const [name, table] = [`${base.table}_${part}`, tableText(dialect, base, part)];
    const create = (more: string): Creation => ({
      name,
      sql: `CREATE TABLE IF NOT EXISTS ${table} (${columns}, PRIMARY KEY (id)${more})`,
    });
    const index = `${name}_idx`;
    if (indexed === undefined) return [create("")];
    if (dialect === "mysql") return [create(`, INDEX ${index} (${indexed})`)];
    const on = dialect === "sqlite"
      ? `${quotedName(dialect, index, base.schema)} ON ${quotedName(dialect, name)}`
      : `${index} ON ${table}`;
    return [create(""), { name: index, sql: `CREATE INDEX IF NOT EXISTS ${on} (${indexed})` }];
  });
}

/** Makes what is missing. With nothing to do it only reads, so a user without the right to create can run it. */
export async function makeTables(db: SqlExecutor, base: TableName): Promise<void> {
  const creations = creationsOf(db.dialect, base);
  if (db.dialect === "sqlite") {
    if (await sqliteHasAll(db, base, creations)) return;
    // Outside a transaction they would become part of one that the user has begun on this connection.
    return await db.transaction(async (tx) => {
      for (const { sql } of creations) await tx.execute(sql);
    });
  }
  await runMigration(async () => {
    for (const { name, sql } of creations) {
      if (!await has(db, { table: name, schema: base.schema })) await db.execute(sql);
    }
  });
}

async function sqliteHasAll(
  db: SqlExecutor,
  { schema }: TableName,
  creations: readonly Creation[],
): Promise<boolean> {
  const catalogue = quotedName("sqlite", "sqlite_master", schema);
  // If the schema is not attached, the CREATE says so more clearly.
  const rows = await storeRows(db, `SELECT lower(name) AS name FROM ${catalogue}`).catch(() => []);
  const names = new Set(rows.map((row) => row["name"]));
  return creations.every(({ name }) => names.has(name.toLowerCase()));
}

async function has(db: SqlExecutor, name: TableName): Promise<boolean> {
  if (db.dialect === "mysql") return await mysqlHas(db, name);
  const text = quotedName("postgres", name.table, name.schema);
  const found = `SELECT 1 AS one WHERE to_regclass('${text}') IS NOT NULL`;
  return (await storeRows(db, found)).length > 0;
}
