/**
 * Holds the place of a row in a transaction of SQLite. A synchronous `database.transaction(fn)` ends before a
 * schema or a plugin has answered, so an empty row is written at once, and filled if it was not rolled back.
 *
 * @module
 */

import { uuid } from "../core/uuid.ts";
import type { SqlRunner, SqlValue } from "../internal/sql/mod.ts";
import { storeRows } from "../internal/sql/names.ts";
import { DIALECTS } from "./statements.ts";
import type { OutboxReservation } from "./store.ts";

/** The row is parked until it is filled, so that it stops its key, and a crash in between shows. */
const UNFILLED = "the process ended after the transaction and before its message was written";

/** The marks of a database with an open transaction, and those of our own executor and its transactions. */
interface SqliteShape {
  readonly isTransaction?: unknown;
  readonly inTransaction?: unknown;
  readonly prepare?: unknown;
  readonly transaction?: unknown;
  readonly client?: unknown;
}

/** Returns true if `transaction` may be one that does not wait for a promise. */
export function mayEndAtOnce(transaction: unknown): boolean {
  const shape: SqliteShape = Object(transaction);
  if (typeof shape.prepare === "function") return !isOutside(shape);
  return shape.client === undefined && shape.transaction === undefined;
}

function isOutside({ isTransaction, inTransaction }: SqliteShape): boolean {
  return (isTransaction ?? inTransaction) === false;
}

/** One reserved row. */
export class Reservation implements OutboxReservation {
  late = false;
  readonly #db: SqlRunner;
  readonly #transaction: SqliteShape;
  readonly #table: string;
  /** After a rollback another row gets the same id. */
  readonly #token: string = uuid();
  readonly #id: Promise<string>;
  #filled = false;

  constructor(
    db: SqlRunner,
    transaction: unknown,
    table: string,
    place: readonly [queue: string, key: string | null],
  ) {
    this.#db = db;
    this.#transaction = Object(transaction);
    this.#table = table;
    const { id, stamp } = DIALECTS.sqlite;
    this.#id = storeRows(
      db,
      `INSERT INTO ${table} (queue, message_key, body, status, attempts, created_at, last_error, claimed_by) ` +
        `VALUES (?, ?, '', 'parked', 0, ${stamp}, ?, ?) RETURNING ${id} AS id`,
      [...place, UNFILLED, this.#token],
    ).then(([row]) => String(row?.["id"]));
    this.#id.catch(() => {});
  }

  /** Sets the columns of the row, if it was not rolled back, and returns its id. */
  async fill(columns: string, expressions: string, values: readonly SqlValue[]): Promise<string> {
    const id = await this.#id;
    const changed = await this.#db.execute(
      `UPDATE ${this.#table} SET (${columns}, last_error, claimed_by) = (${expressions}, NULL, NULL) ` +
        "WHERE id = ? AND claimed_by = ?",
      [...values, id, this.#token],
    );
    this.#filled = true;
    this.late = changed > 0 && isOutside(this.#transaction);
    return id;
  }

  async end(): Promise<void> {
    if (this.#filled) return;
    const values = [await this.#id, this.#token];
    await this.#db.execute(`DELETE FROM ${this.#table} WHERE id = ? AND claimed_by = ?`, values);
  }
}
