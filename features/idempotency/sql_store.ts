/**
 * A store in PostgreSQL, MySQL, MariaDB or SQLite.
 *
 * @module
 */

import { systemClock } from "../../core/clock.ts";
import { retryingConflicts } from "../../internal/sql/conflicts.ts";
import {
  refuseTransaction,
  type SqlExecutor,
  type SqlRunner,
  type SqlTransaction,
  type SqlValue,
} from "../../internal/sql/executor.ts";
import { storeRows } from "../../internal/sql/names.ts";
import { type TableName, tableOf, unreadable } from "../../internal/sql/store_table.ts";
import { isOfTheMessage } from "./message_faults.ts";
import { keyIn, SqlBatches } from "./sql_batches.ts";
import { migrate } from "./sql_migration.ts";
import {
  LEASE_PREFIX,
  MAX_ID_BYTES,
  PURGE_ROWS,
  type Statements,
  statementsOf,
} from "./sql_text.ts";
import { type ClaimingStore, type ClaimResult, type MaybePromise, storedId } from "./store.ts";
import { EXACT, idOfVersion, versionedStores } from "./versions.ts";

/** Options of {@linkcode sqlStore}. */
export interface SqlStoreOptions {
  /**
   * The table. Services that handle the same messages in one database each need their own.
   *
   * @default {"babelqueue_idempotency"}
   */
  readonly table?: string;
  /**
   * The schema of the table: a database on MySQL, an attached database on SQLite. It must exist.
   *
   * @default {the connection's}
   */
  readonly schema?: string;
}

/** A store in a database. Its marks can be written in the transaction of a handler. */
export interface SqlStore<Client = unknown> extends ClaimingStore {
  /** The database of the store. */
  readonly executor: SqlExecutor<Client>;
  /**
   * Creates the table and its index where they are missing. Run it when you deploy, or at every
   * start: with nothing to do it only reads.
   */
  migrate(): Promise<void>;
  /**
   * Deletes expired rows, 500 in each statement. This only frees disk space.
   *
   * @returns The number of deleted rows.
   */
  purge(): Promise<number>;
  /**
   * As {@linkcode ClaimingStore.extend}.
   *
   * @param id `meta.id`.
   * @param token The claim.
   * @param leaseMs How long it lasts from now on, in milliseconds.
   * @param beside True while a transaction may complete the claim. The row of the claim is then neither read nor
   * changed: a second row extends it until `release`, and the answer is always true.
   */
  extend(id: string, token: string, leaseMs: number, beside?: boolean): MaybePromise<boolean>;
  /**
   * Turns a claim into a mark, inside a transaction.
   *
   * @param tx The transaction of an executor, or a runner of your own transaction.
   * @param id `meta.id`.
   * @param token The claim.
   * @param ttlMs How long the mark is kept, in milliseconds; 0 = forever.
   * @returns True if the claim was still valid. Otherwise another delivery has claimed the message,
   *   so roll back.
   * @throws {BabelQueueError} `invalid_option` when `tx` is neither.
   */
  complete(
    tx: Pick<SqlTransaction, "execute">,
    id: string,
    token: string,
    ttlMs: number,
  ): Promise<boolean>;
}

const TABLE = "babelqueue_idempotency";

/** The maximum number of tries after the row of a claim was deleted meanwhile. */
const TRIES = 5;

/**
 * Stores the ids of handled messages in a table. It is the table of the Go SDK, with one more
 * column for claims. `migrate()` creates the table. Give each service its own, or one skips the
 * messages that another has handled.
 *
 * @param executor The database.
 * @param options The table and its schema.
 * @returns The store.
 * @throws {BabelQueueError} `invalid_option` for something that is not an executor, or a wrong
 *   option.
 *
 * @example Marks in SQLite
 * ```ts ignore
 * import { DatabaseSync } from "node:sqlite";
 * import { idempotent, sqlStore } from "@bq/core/idempotency";
 * import { sqliteExecutor } from "@bq/core/sql";
 *
 * const store = sqlStore(sqliteExecutor(new DatabaseSync("shop.db")));
 * await store.migrate();
 * bq.use(idempotent(store, { ttlMs: 86_400_000 }));
 * ```
 */
// Contract: C218.
export function sqlStore<Client>(
  executor: SqlExecutor<Client>,
  options: SqlStoreOptions = {},
): SqlStore<Client> {
  return new TableStore(executor, tableOf(executor, options, TABLE));
}

class TableStore<Client> implements SqlStore<Client> {
  readonly executor: SqlExecutor<Client>;
  readonly #db: SqlRunner;
  readonly #sql: Statements;
  readonly #name: TableName;
  readonly #batches: SqlBatches;

  constructor(executor: SqlExecutor<Client>, name: TableName) {
    this.executor = executor;
    this.#db = retryingConflicts(executor);
    this.#name = name;
    this.#sql = statementsOf(name, executor.dialect);
    this.#batches = new SqlBatches(executor, this.#sql);
    versionedStores.add(this);
  }

  async migrate(): Promise<void> {
    await migrate(this.executor, this.#name);
  }

  async seen(id: string, scope?: unknown): Promise<boolean> {
    if ((await this.#db.query(this.#sql.seen, [await keyOf(id)])).length > 0) return true;
    if (scope === EXACT) return false;
    for (const key of await this.#versionsOf(id)) if (await this.seen(key, EXACT)) return true;
    return false;
  }

  async remember(id: string, ttlMs: number = 0): Promise<void> {
    const ttl = ttlMs > 0;
    const key = await keyOf(id);
    if (await this.#batches.mark({ key, token: null, ms: ttl ? ttlMs : null })) return;
    const values = ttl ? [key, ttlMs] : [key];
    await this.#db.execute(this.#sql.remember(ttl), values);
  }

  async forget(id: string): Promise<void> {
    for (const key of [await keyOf(id), ...await this.#versionsOf(id)]) {
      await this.#db.execute(this.#sql.forget, [key]);
    }
  }

  /** Returns the keys of the versions of a cancelable message. */
  async #versionsOf(id: string): Promise<string[]> {
    const stored = await keyOf(id);
    // A version starts with a digit. Unlike LIKE, a range uses the primary key under any collation.
    const rows = await storeRows(this.#db, this.#sql.between, [`${stored}@`, `${stored}@a`])
      // A column that cannot hold such a key has no versions.
      .catch((error) => isOfTheMessage(error) ? [] : Promise.reject(error));
    return rows.map(keyIn).filter((key) => idOfVersion(key) === id);
  }

  async claim(id: string, token: string, leaseMs: number): Promise<ClaimResult> {
    const key = await keyOf(id);
    if (await this.#batches.claim({ key, token, ms: leaseMs })) return { kind: "claimed" };
    for (let tries = 1;; tries++) {
      const changed = await this.#db.execute(this.#sql.claim, [key, leaseMs, token]);
      // MySQL's row count does not show which claim owns the row.
      if (changed > 0 && this.executor.dialect !== "mysql") return { kind: "claimed" };
      const [row] = await storeRows(this.#db, this.#sql.look, [key]);
      if (row?.["claimed_by"] === token) return { kind: "claimed" };
      if (row !== undefined) {
        const { claimed_by: owner, left_ms: left, lease_ms: beside } = row;
        // Without this error, every message would seem to be claimed.
        if (left === undefined) throw unreadable(row);
        const forMs = Math.max(Number(left ?? Infinity), Number(beside ?? 0));
        if (forMs > 0) return owner === null ? { kind: "done" } : { kind: "inProgress", forMs };
        await this.#deleteExpired([key]);
      }
      // The row was over, or went away between the two statements.
      if (tries === TRIES) return { kind: "inProgress", forMs: 0 };
    }
  }

  async extend(id: string, token: string, leaseMs: number, beside = false): Promise<boolean> {
    if (beside) {
      const values = [LEASE_PREFIX + token, leaseMs, token];
      await this.#db.execute(this.#sql.extendBeside, values);
      return true;
    }
    const key = await keyOf(id);
    return await this.#db.execute(this.#sql.extend, [leaseMs, key, token]) > 0;
  }

  async release(id: string, token: string): Promise<void> {
    const values = [await keyOf(id), LEASE_PREFIX + token, token];
    await this.#db.execute(this.#sql.release, values);
  }

  async purge(): Promise<number> {
    for (let total = 0;;) {
      const rows = await storeRows(this.#db, this.#sql.expired);
      if (rows.length === 0) return total;
      // Always the same number of values, so that the database prepares one statement.
      const keys = Array.from({ length: PURGE_ROWS }, (_, n) => rows[n]?.["message_id"] ?? null);
      const deleted = await this.#deleteExpired(keys as SqlValue[]);
      total += deleted;
      if (rows.length < PURGE_ROWS || deleted === 0) return total;
      // SQLite is synchronous: timers and other writers need a turn.
      await systemClock.sleep(1);
    }
  }

  #deleteExpired(keys: readonly SqlValue[]): Promise<number> {
    return this.#db.execute(this.#sql.deleteExpired(keys.length), keys);
  }

  async complete(
    tx: Pick<SqlTransaction, "execute">,
    id: string,
    token: string,
    ttlMs: number,
  ): Promise<boolean> {
    const ttl = ttlMs > 0;
    const values = [...(ttl ? [ttlMs] : []), await keyOf(id), token];
    const action = `mark message '${id}'`;
    if (typeof tx?.execute !== "function") {
      refuseTransaction(action, "the transaction is neither that of an executor nor a runner");
    }
    const changed: unknown = await tx.execute(this.#sql.complete(ttl), values);
    // Without this error, every claim would seem to be lost.
    if (typeof changed === "object") {
      refuseTransaction(action, "'execute' of the transaction returns no number of rows");
    }
    return Number(changed) > 0;
  }
}

function keyOf(id: string): Promise<string> {
  return storedId(id, MAX_ID_BYTES);
}
