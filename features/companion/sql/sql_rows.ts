/**
 * Reads and writes many rows by primary key, for the companion's store in PostgreSQL, MySQL and
 * SQLite.
 *
 * Rows are locked only by primary key, and in key order. That guards against deadlocks, and keeps
 * MySQL from locking a range of an index.
 *
 * @module
 */

import type { SqlDialect, SqlRow, SqlRunner, SqlValue } from "../../../internal/sql/executor.ts";
import { queryStoreRows } from "../../../internal/sql/names.ts";

/**
 * Maximum number of rows per statement. A statement's row count is always a power of two, because a
 * server keeps every distinct statement that it has prepared.
 */
const MAX_ROWS = 512;
/**
 * Maximum bytes of values per statement, unless one row is larger. MySQL and MariaDB close the
 * connection if a statement exceeds `max_allowed_packet`, which on MariaDB is 16 MiB by default.
 */
const MAX_BYTES = 2_097_152;

const encoder: TextEncoder = /* @__PURE__ */ new TextEncoder();
const decoder: TextDecoder = /* @__PURE__ */ new TextDecoder("utf-8", { ignoreBOM: true });

/** Encodes a string for storage. All text is stored as UTF-8 bytes. */
export function bytesOf(text: string): Uint8Array {
  return encoder.encode(text);
}

/** Decodes a column that `bytesOf` has encoded. */
export function textOf(value: unknown): string {
  return decoder.decode(value as Uint8Array);
}

/** Orders byte arrays as the databases order binary columns. */
export function compareBytes(left: Uint8Array, right: Uint8Array): number {
  const mismatch = left.findIndex((byte, index) => byte !== right[index]);
  return mismatch < 0 ? left.length - right.length : left[mismatch]! - (right[mismatch] ?? -1);
}

/** The values of a row, by column. */
export type NewRow = { readonly id: Uint8Array } & Readonly<Record<string, SqlValue>>;

/** Builds a condition on the existing rows with these ids. `column` names one of their columns. */
export type RowCondition = (
  ids: readonly Uint8Array[],
  column: (name: string) => string,
) => [sql: string, values: SqlValue[]];

/** A table with the primary key `id`. */
export class SqlTable {
  readonly name: string;
  readonly #dialect: SqlDialect;
  /** The name with an index hint, without which MySQL would scan a small table and lock it all. */
  readonly #hinted: string;

  constructor(dialect: SqlDialect, name: string) {
    this.name = name;
    this.#dialect = dialect;
    this.#hinted = dialect === "mysql" ? `${name} FORCE INDEX (PRIMARY)` : name;
  }

  /**
   * Upserts rows, whose ids must be distinct. By default, a row replaces the one with the same id.
   *
   * @param onConflict What to do if a row exists. Columns in a list are added to their old values,
   *   and the others are replaced. `"keep"` leaves the row unchanged. With a condition, the row is
   *   replaced only if it holds. MySQL evaluates it anew for each column, after assigning those
   *   before, so it may read only `id` and the last column.
   * @returns The number of rows written. MySQL counts in its own way.
   */
  async write(
    tx: SqlRunner,
    rows: readonly NewRow[],
    onConflict: readonly string[] | "keep" | RowCondition = [],
  ): Promise<number> {
    const columns = Object.keys(rows[0] ?? {});
    const alias = this.#dialect === "mysql" ? "" : " AS earlier";
    const insert = `INSERT INTO ${this.name}${alias} (${columns.join(", ")})`;
    let writtenCount = 0;
    for (const chunk of statementChunks(rows.toSorted((a, b) => compareBytes(a.id, b.id)))) {
      const tuples = chunk.map(() => `(${placeholders(columns.length)})`).join(", ");
      const [clause, clauseValues] = this.#conflictClause(chunk, onConflict);
      writtenCount += await tx.execute(
        `${insert} VALUES ${tuples} ${clause}`,
        [...chunk.flatMap((row) => columns.map((column) => row[column]!)), ...clauseValues],
      );
    }
    return writtenCount;
  }

  #conflictClause(
    rows: readonly NewRow[],
    onConflict: readonly string[] | "keep" | RowCondition,
  ): [sql: string, values: SqlValue[]] {
    const mysql = this.#dialect === "mysql";
    const existing = (column: string): string => mysql ? column : `earlier.${column}`;
    const given = (column: string): string => mysql ? `VALUES(${column})` : `excluded.${column}`;
    const columns = Object.keys(rows[0]!).filter((column) => column !== "id");
    const assign = (valueOf: (column: string) => string): string =>
      (mysql ? "ON DUPLICATE KEY UPDATE " : "ON CONFLICT (id) DO UPDATE SET ") +
      columns.map((column) => `${column} = ${valueOf(column)}`).join(", ");
    if (onConflict === "keep") return [assign(existing), []];
    if (typeof onConflict !== "function") {
      const sum = (column: string): string => `${existing(column)} + ${given(column)}`;
      return [assign((column) => onConflict.includes(column) ? sum(column) : given(column)), []];
    }
    const [condition, values] = onConflict(idsOf(rows), existing);
    if (!mysql) return [`${assign(given)} WHERE ${condition}`, values];
    return [
      assign((column) => `IF(${condition}, ${given(column)}, ${column})`),
      columns.flatMap(() => values),
    ];
  }

  /**
   * Locks rows, and reads the current values of `id` and `columns`. `"skip"` omits rows that
   * another transaction has locked.
   */
  async lock(
    tx: SqlRunner,
    ids: readonly Uint8Array[],
    columns: string,
    ifLocked: "wait" | "skip",
  ): Promise<SqlRow[]> {
    // SQLite needs no row locks, because it allows only one writer at a time.
    const lockClause = this.#dialect === "sqlite"
      ? ""
      : ` ORDER BY id FOR UPDATE${ifLocked === "skip" ? " SKIP LOCKED" : ""}`;
    return await this.read(tx, ids, columns, [], lockClause);
  }

  /**
   * Reads `id` and `columns` of the given rows.
   *
   * @param columnValues The values of the placeholders in `columns`.
   * @param lockClause Appended to the statement.
   */
  async read(
    db: SqlRunner,
    ids: readonly Uint8Array[],
    columns: string,
    columnValues: readonly SqlValue[] = [],
    lockClause: string = "",
  ): Promise<SqlRow[]> {
    const rows: SqlRow[] = [];
    for (const [where, values] of whereIdIn(ids)) {
      const sql = `SELECT id, ${columns} FROM ${this.#hinted} ${where}${lockClause}`;
      rows.push(...await queryStoreRows(db, sql, [...columnValues, ...values]));
    }
    return rows;
  }

  /** Sets the same column values in all the given rows. */
  async update(
    tx: SqlRunner,
    ids: readonly Uint8Array[],
    changes: Readonly<Record<string, SqlValue>>,
  ): Promise<void> {
    const assignments = Object.keys(changes).map((column) => `${column} = ?`).join(", ");
    for (const [where, values] of whereIdIn(ids)) {
      const sql = `UPDATE ${this.#hinted} SET ${assignments} ${where}`;
      await tx.execute(sql, [...Object.values(changes), ...values]);
    }
  }

  /** Deletes rows, and returns how many of them existed. */
  async delete(tx: SqlRunner, ids: readonly Uint8Array[]): Promise<number> {
    // Only the multi-table form of DELETE accepts an index hint, and `sql_safe_updates` rejects it
    // even by primary key. The first comment turns that off on MariaDB, and the second on MySQL.
    const head = this.#dialect === "mysql"
      ? "/*M! SET STATEMENT sql_safe_updates = 0 FOR */ " +
        `DELETE /*+ SET_VAR(sql_safe_updates = OFF) */ ${this.name} FROM ${this.#hinted}`
      : `DELETE FROM ${this.name}`;
    let deletedCount = 0;
    for (const [where, values] of whereIdIn(ids)) {
      deletedCount += await tx.execute(`${head} ${where}`, values);
    }
    return deletedCount;
  }
}

export function idsOf(rows: readonly SqlRow[]): Uint8Array[] {
  return rows.map((row) => row["id"] as Uint8Array);
}

/** Splits rows into chunks that each fit in one statement, and whose lengths are powers of two. */
function* statementChunks(rows: readonly NewRow[]): Generator<NewRow[]> {
  for (let start = 0; start < rows.length;) {
    let length = Math.min(MAX_ROWS, 2 ** Math.floor(Math.log2(rows.length - start)));
    while (length > 1 && countBytes(rows.slice(start, start + length)) > MAX_BYTES) length /= 2;
    yield rows.slice(start, start + length);
    start += length;
  }
}

function countBytes(rows: readonly NewRow[]): number {
  return rows.flatMap((row) => Object.values(row))
    .reduce((sum: number, value) => sum + (ArrayBuffer.isView(value) ? value.byteLength : 0), 0);
}

/** Yields `WHERE` clauses for the sorted ids. The last id pads a list to a power of two. */
function* whereIdIn(ids: readonly Uint8Array[]): Generator<[where: string, values: Uint8Array[]]> {
  const sorted = ids.toSorted(compareBytes);
  for (let start = 0; start < sorted.length; start += MAX_ROWS) {
    const chunk = sorted.slice(start, start + MAX_ROWS);
    const length = 2 ** Math.ceil(Math.log2(chunk.length));
    const values = Array.from({ length }, (_, index) => chunk[index] ?? chunk.at(-1)!);
    yield [`WHERE id IN (${placeholders(length)})`, values];
  }
}

function placeholders(count: number): string {
  return Array(count).fill("?").join(", ");
}
