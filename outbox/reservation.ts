/**
 * Lets `outbox.publish` work inside a synchronous SQLite transaction, `database.transaction(fn)`,
 * which ends before an asynchronous schema or plugin has finished.
 *
 * An empty placeholder row is inserted immediately, so that it commits or rolls back with the
 * transaction. When the message is ready, the row is filled in if it still exists. Until then the
 * row is _parked_: relays skip it, it blocks its key like any parked row, and it stays visible
 * after a crash. Such a crash loses the message. After the commit, it is also too late for an
 * invalid message to roll back the caller's writes.
 *
 * @module
 */

import { uuid } from "../core/uuid.ts";
import type { SqlRunner, SqlValue } from "../internal/sql/mod.ts";
import { queryStoreRows } from "../internal/sql/names.ts";
import { DIALECTS } from "./statements.ts";
import type { OutboxReservation } from "./store.ts";

/** The `last_error` of a placeholder, which explains the row if a crash leaves it behind. */
const PLACEHOLDER_ERROR =
  "the process ended after the transaction and before its message was written";

/** The members that identify a driver's database, this library's executor, or its transaction. */
interface SqliteShape {
  readonly isTransaction?: unknown;
  readonly inTransaction?: unknown;
  readonly prepare?: unknown;
  readonly transaction?: unknown;
  readonly client?: unknown;
}

/** Returns true if `transaction` might end without waiting for a promise. */
export function mayBeSynchronous(transaction: unknown): boolean {
  const shape: SqliteShape = Object(transaction);
  // A driver's own database may be in a synchronous transaction, unless it reports having none.
  if (typeof shape.prepare === "function") return !reportsNoTransaction(shape);
  // This library's executor (`transaction`) and its transactions (`client`) wait for promises.
  // Any other runner might not.
  return shape.client === undefined && shape.transaction === undefined;
}

/** Returns true for a driver's database that has no open transaction. */
export function reportsNoTransaction({ isTransaction, inTransaction }: SqliteShape): boolean {
  return (isTransaction ?? inTransaction) === false;
}

/** A placeholder row. The constructor starts its INSERT. */
export class Reservation implements OutboxReservation {
  late = false;
  readonly #db: SqlRunner;
  readonly #transaction: SqliteShape;
  readonly #table: string;
  /** Stored in `claimed_by`. The id alone is not enough: SQLite reuses it after a rollback. */
  readonly #token: string = uuid();
  readonly #insertedId: Promise<string>;
  /** True once `fill` has run its UPDATE, even if the placeholder had been rolled back. */
  #hasFillCompleted = false;

  constructor(
    db: SqlRunner,
    transaction: unknown,
    table: string,
    queueAndKey: readonly [queue: string, key: string | null],
  ) {
    this.#db = db;
    this.#transaction = Object(transaction);
    this.#table = table;
    const { id, timestampNow: stamp } = DIALECTS.sqlite;
    this.#insertedId = queryStoreRows(
      db,
      `INSERT INTO ${table} (queue, message_key, body, status, attempts, created_at, last_error, claimed_by) ` +
        `VALUES (?, ?, '', 'parked', 0, ${stamp}, ?, ?) RETURNING ${id} AS id`,
      [...queueAndKey, PLACEHOLDER_ERROR, this.#token],
    ).then(([row]) => String(row?.["id"]));
    this.#insertedId.catch(() => {}); // `fill` or `end` receives the error later.
  }

  /** Writes the message into the placeholder, unless it was rolled back. Returns the row's id. */
  async fill(columns: string, expressions: string, values: readonly SqlValue[]): Promise<string> {
    const id = await this.#insertedId;
    const updatedCount = await this.#db.execute(
      `UPDATE ${this.#table} SET (${columns}, last_error, claimed_by) = (${expressions}, NULL, NULL) ` +
        "WHERE id = ? AND claimed_by = ?",
      [...values, id, this.#token],
    );
    this.#hasFillCompleted = true;
    this.late = updatedCount > 0 && reportsNoTransaction(this.#transaction);
    return id;
  }

  /** Deletes the placeholder, unless `fill` has completed. */
  async end(): Promise<void> {
    if (this.#hasFillCompleted) return;
    const values = [await this.#insertedId, this.#token];
    await this.#db.execute(`DELETE FROM ${this.#table} WHERE id = ? AND claimed_by = ?`, values);
  }
}
