/**
 * Statements on many rows of a table, in three dialects.
 *
 * Rows are locked by their primary key alone, in its order. So two transactions do not wait for each other, and MySQL
 * locks no range of an index.
 *
 * @module
 */

import type { SqlDialect, SqlRow, SqlRunner, SqlValue } from "../../../internal/sql/executor.ts";
import { storeRows } from "../../../internal/sql/names.ts";

/** The most rows of one statement. Each has a power of two, because a server keeps every text that it has prepared. */
const MAX_ROWS = 512;

const encoder: TextEncoder = new TextEncoder();
const decoder: TextDecoder = new TextDecoder("utf-8", { ignoreBOM: true });

/** Returns a text as it is stored. */
export function bytesOf(text: string): Uint8Array {
  return encoder.encode(text);
}

/** Reads a stored text. */
export function textOf(value: unknown): string {
  return decoder.decode(value as Uint8Array);
}

/** Compares as the databases compare bytes. */
export function compareBytes(one: Uint8Array, other: Uint8Array): number {
  const at = one.findIndex((byte, index) => byte !== other[index]);
  return at < 0 ? one.length - other.length : one[at]! - (other[at] ?? -1);
}

/** Splits items into pieces whose sizes are powers of two. */
export function* piecesOf<T>(items: readonly T[], most: number = MAX_ROWS): Generator<T[]> {
  for (let at = 0; at < items.length;) {
    const size = Math.min(most, 2 ** Math.floor(Math.log2(items.length - at)));
    yield items.slice(at, at += size);
  }
}

/** The values of a row, by column. */
export type NewRow = { readonly id: Uint8Array } & Readonly<Record<string, SqlValue>>;

/** A table with the primary key `id`. */
export class Rows {
  /** Its name in a statement. */
  readonly name: string;
  readonly #dialect: SqlDialect;
  /** The name, with a hint: MySQL would scan a small table, and lock all of it. */
  readonly #byKey: string;

  constructor(dialect: SqlDialect, name: string) {
    this.name = name;
    this.#dialect = dialect;
    this.#byKey = dialect === "mysql" ? `${name} FORCE INDEX (PRIMARY)` : name;
  }

  /**
   * Writes rows with different ids, each in the place of the one with its id.
   *
   * @param added The columns whose value is added to that of the earlier row. `keep` leaves an earlier row as it is.
   */
  async write(
    tx: SqlRunner,
    rows: readonly NewRow[],
    added: readonly string[] | "keep" = [],
  ): Promise<void> {
    const columns = Object.keys(rows[0] ?? {});
    const mysql = this.#dialect === "mysql";
    const sets = columns.filter((column) => column !== "id").map((column) => {
      const earlier = mysql ? column : `earlier.${column}`;
      if (added === "keep") return `${column} = ${earlier}`;
      const before = added.includes(column) ? `${earlier} + ` : "";
      return `${column} = ${before}${mysql ? `VALUES(${column})` : `excluded.${column}`}`;
    });
    const into = `INSERT INTO ${this.name}${mysql ? "" : " AS earlier"} (${columns.join(", ")})`;
    const conflict = mysql ? "ON DUPLICATE KEY UPDATE" : "ON CONFLICT (id) DO UPDATE SET";
    for (const piece of piecesOf(rows.toSorted((a, b) => compareBytes(a.id, b.id)))) {
      const values = piece.map(() => `(${marks(columns.length)})`).join(", ");
      await tx.execute(
        `${into} VALUES ${values} ${conflict} ${sets.join(", ")}`,
        piece.flatMap((row) => columns.map((column) => row[column]!)),
      );
    }
  }

  /** Locks rows, and reads `id` and the columns as they are now. `skip` leaves out those that another has locked. */
  async lock(
    tx: SqlRunner,
    ids: readonly Uint8Array[],
    columns: string,
    locked: "wait" | "skip",
  ): Promise<SqlRow[]> {
    // SQLite has one writer.
    const lock = this.#dialect === "sqlite"
      ? ""
      : ` ORDER BY id FOR UPDATE${locked === "skip" ? " SKIP LOCKED" : ""}`;
    return await this.read(tx, ids, columns, lock);
  }

  /** Reads `id` and the columns of rows. `lock` is the end of the statement. */
  async read(
    db: SqlRunner,
    ids: readonly Uint8Array[],
    columns: string,
    lock: string = "",
  ): Promise<SqlRow[]> {
    const rows: SqlRow[] = [];
    for (const [where, values] of listsOf(ids)) {
      const sql = `SELECT id, ${columns} FROM ${this.#byKey} ${where}${lock}`;
      rows.push(...await storeRows(db, sql, values));
    }
    return rows;
  }

  /** Sets columns of rows. */
  async update(
    tx: SqlRunner,
    ids: readonly Uint8Array[],
    changes: Readonly<Record<string, SqlValue>>,
  ): Promise<void> {
    const sets = Object.keys(changes).map((column) => `${column} = ?`).join(", ");
    for (const [where, values] of listsOf(ids)) {
      const sql = `UPDATE ${this.#byKey} SET ${sets} ${where}`;
      await tx.execute(sql, [...Object.values(changes), ...values]);
    }
  }

  /** Deletes rows, and returns how many there were. */
  async delete(tx: SqlRunner, ids: readonly Uint8Array[]): Promise<number> {
    const from = `DELETE ${this.#dialect === "mysql" ? `${this.name} ` : ""}FROM ${this.#byKey}`;
    let deleted = 0;
    for (const [where, values] of listsOf(ids)) {
      deleted += await tx.execute(`${from} ${where}`, values);
    }
    return deleted;
  }
}

/** Returns the ids of rows. */
export function idsOf(rows: readonly SqlRow[]): Uint8Array[] {
  return rows.map((row) => row["id"] as Uint8Array);
}

/** Yields conditions that name the ids in order. The last id fills a list up. */
function* listsOf(ids: readonly Uint8Array[]): Generator<[where: string, values: Uint8Array[]]> {
  const sorted = ids.toSorted(compareBytes);
  for (let at = 0; at < sorted.length; at += MAX_ROWS) {
    const piece = sorted.slice(at, at + MAX_ROWS);
    const length = 2 ** Math.ceil(Math.log2(piece.length));
    const values = Array.from({ length }, (_, index) => piece[index] ?? piece.at(-1)!);
    yield [`WHERE id IN (${marks(length)})`, values];
  }
}

function marks(count: number): string {
  return Array(count).fill("?").join(", ");
}
