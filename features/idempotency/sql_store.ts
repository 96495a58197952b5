/**
 * The idempotency store for PostgreSQL, MySQL, MariaDB and SQLite. Each message id has one row: a
 * _claim_ while the message is being handled, and a _mark_ afterwards. `sql_text.ts` describes the
 * rows and has the statements.
 *
 * @module
 */

import { systemClock } from "../../core/clock.ts";
import { withConflictRetries } from "../../internal/sql/conflicts.ts";
import {
  refuseTransaction,
  type SqlExecutor,
  type SqlRunner,
  type SqlTransaction,
  type SqlValue,
} from "../../internal/sql/executor.ts";
import {
  adviseMigration,
  type MigrationAdvice,
  withMigrationAdvice,
} from "../../internal/sql/missing_table.ts";
import { queryStoreRows } from "../../internal/sql/names.ts";
import {
  checkStoreTable,
  missingColumnError,
  type TableName,
} from "../../internal/sql/store_table.ts";
import { isMessageFault } from "./message_faults.ts";
import { keyOfRow, SqlBatches } from "./sql_batches.ts";
import { migrate } from "./sql_migration.ts";
import {
  buildStatements,
  LEASE_PREFIX,
  MARK_PREFIX,
  markOwner,
  MAX_ID_BYTES,
  PURGE_ROWS,
  type Statements,
} from "./sql_text.ts";
import {
  type ClaimingStore,
  type ClaimResult,
  doneBy,
  type MaybePromise,
  storedId,
} from "./store.ts";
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

/** An idempotency store in a SQL database. It can write a mark in the handler's transaction. */
export interface SqlStore<Client = unknown> extends ClaimingStore {
  /** The database of the store. */
  readonly executor: SqlExecutor<Client>;
  /**
   * Creates the table and its index if they are missing. Run it when you deploy, or at every start:
   * if they exist, it only reads.
   */
  migrate(): Promise<void>;
  /**
   * Deletes expired rows, 500 in each statement. This only frees disk space.
   *
   * @returns The number of deleted rows.
   */
  purge(): Promise<number>;
  /**
   * Extends a claim, like {@linkcode ClaimingStore.extend}.
   *
   * @param id The message's `meta.id`.
   * @param token The claim's token.
   * @param leaseMs How long the claim lasts from now, in milliseconds.
   * @param beside Pass true while a transaction may call `complete` for the claim. The claim's row
   *   is then neither read nor changed. Instead, a separate row extends the claim until `release`,
   *   and the result is always true.
   */
  extend(id: string, token: string, leaseMs: number, beside?: boolean): MaybePromise<boolean>;
  /**
   * Turns a claim into a mark, inside a transaction. To use a transaction that you open yourself:
   *
   * 1. Create a unique token, such as `crypto.randomUUID()`, and call
   *    `store.claim(ctx.messageId, token, leaseMs)`. Choose a `leaseMs` that outlasts the work,
   *    because this claim is not extended automatically.
   * 2. Check the result's `kind`. If it is `"claimed"`, open the transaction and do your work.
   *    If it is `"done"`, skip the message. If it is `"inProgress"`, throw a `DeferError`.
   * 3. Before the commit, call this method with the transaction's runner.
   * 4. After any rollback, call `store.release(ctx.messageId, token)`, so that the retry does not
   *    wait for the lease to expire.
   *
   * These steps do not work if `idempotent` uses the same table, because the plugin already holds
   * the claim and does not expose its token. Use `withTransaction` instead.
   *
   * @param tx An executor's transaction, or a runner for your own transaction.
   * @param id The message's `meta.id`.
   * @param token The claim's token.
   * @param ttlMs How long the mark is kept, in milliseconds; 0 means forever.
   * @param consumer As for {@linkcode Store.remember}.
   * @returns True if the claim was still valid. Otherwise another delivery has claimed the message,
   *   so roll back.
   * @throws {BabelQueueError} `invalid_option` if `tx` is neither a transaction nor a runner.
   */
  complete(
    tx: Pick<SqlTransaction, "execute">,
    id: string,
    token: string,
    ttlMs: number,
    consumer?: number,
  ): Promise<boolean>;
}

const DEFAULT_TABLE = "babelqueue_idempotency";

/** Maximum number of tries to claim an id whose row turns out to be expired or deleted. */
const MAX_CLAIM_TRIES = 5;

/**
 * Stores the ids of handled messages in a table, which `migrate()` creates. It is the Go SDK's
 * table, with one more column for claims. Services that handle the same messages each need their
 * own table.
 *
 * `migrate()` adds that column, `claimed_by`, to a table that the Go SDK created. PostgreSQL folds
 * the table and schema names to lower case. If an id does not fit its column, the message fails.
 *
 * @param executor The database.
 * @param options The table and its schema.
 * @returns The store.
 * @throws {BabelQueueError} `invalid_option` if the executor or an option is invalid.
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
// The table's name and columns follow the Go SDK. Contract: C218.
export function sqlStore<Client>(
  executor: SqlExecutor<Client>,
  options: SqlStoreOptions = {},
): SqlStore<Client> {
  return new TableStore(executor, checkStoreTable(executor, options, DEFAULT_TABLE));
}

/** Returns true if two stores are known to keep their marks in one table. */
export function isSameTable(store: SqlStore, other: SqlStore): boolean {
  return store === other ||
    (store instanceof TableStore && other instanceof TableStore && store.hasTableOf(other));
}

/** Returns true if two stores are known to keep their marks in different tables. */
export function isOtherTable(store: SqlStore, other: SqlStore): boolean {
  return store instanceof TableStore && other instanceof TableStore &&
    store.namesOtherTableThan(other);
}

class TableStore<Client> implements SqlStore<Client> {
  readonly executor: SqlExecutor<Client>;
  /** The executor, wrapped so that it retries a statement after a conflict, such as a deadlock. */
  readonly #db: SqlRunner;
  readonly #sql: Statements;
  readonly #tableName: TableName;
  readonly #migrationAdvice: MigrationAdvice;
  readonly #batches: SqlBatches;

  constructor(executor: SqlExecutor<Client>, name: TableName) {
    this.executor = executor;
    this.#migrationAdvice = { table: name.table, call: "migrate() on the idempotency store" };
    this.#db = withMigrationAdvice(withConflictRetries(executor), this.#migrationAdvice);
    this.#tableName = name;
    this.#sql = buildStatements(name, executor.dialect);
    this.#batches = new SqlBatches(executor, this.#sql);
    versionedStores.add(this);
  }

  hasTableOf(other: TableStore<unknown>): boolean {
    const { table, schema } = other.#tableName;
    return this.executor === other.executor && this.#tableName.table === table &&
      this.#tableName.schema === schema;
  }

  /** Ignores the case, as a database may, and a missing schema, which the connection supplies. */
  namesOtherTableThan(other: TableStore<unknown>): boolean {
    const differ = (name: string | undefined, otherName: string | undefined): boolean =>
      name !== undefined && otherName !== undefined &&
      name.toLowerCase() !== otherName.toLowerCase();
    const { table, schema } = other.#tableName;
    // On SQLite, two connections may attach one file under different names.
    return differ(this.#tableName.table, table) ||
      (this.executor.dialect !== "sqlite" && differ(this.#tableName.schema, schema));
  }

  async migrate(): Promise<void> {
    await migrate(this.executor, this.#tableName);
  }

  async seen(id: string, scope?: unknown): Promise<boolean> {
    if ((await this.#db.query(this.#sql.seen, [await toRowKey(id)])).length > 0) return true;
    // `scope` is an internal argument. With `EXACT`, marks of the id's versions do not count.
    if (scope === EXACT) return false;
    for (const key of await this.#readVersionKeys(id)) if (await this.seen(key, EXACT)) return true;
    return false;
  }

  async remember(id: string, ttlMs: number = 0, consumer?: number): Promise<void> {
    const hasTtl = ttlMs > 0;
    const key = await toRowKey(id);
    if (await this.#batches.mark({ key, token: null, consumer, ms: hasTtl ? ttlMs : null })) return;
    const values = [key, ...(hasTtl ? [ttlMs] : []), markOwner(consumer)];
    await this.#db.execute(this.#sql.remember(hasTtl), values);
  }

  async forget(id: string): Promise<void> {
    for (const key of [await toRowKey(id), ...await this.#readVersionKeys(id)]) {
      await this.#db.execute(this.#sql.forget, [key]);
    }
  }

  /** Returns the keys of a message's stored versions, which have the form `<id>@<version>`. */
  async #readVersionKeys(id: string): Promise<string[]> {
    const storedKey = await toRowKey(id);
    // A version starts with a digit, so its key is in this range. Unlike LIKE, a range can use the
    // primary key under any collation.
    const rows = await queryStoreRows(this.#db, this.#sql.idsInRange, [
      `${storedKey}@`,
      `${storedKey}@a`,
    ])
      // If the column cannot hold such a key, no version can have been stored.
      .catch((error) => isMessageFault(error) ? [] : Promise.reject(error));
    return rows.map(keyOfRow).filter((key) => idOfVersion(key) === id);
  }

  async claim(id: string, token: string, leaseMs: number): Promise<ClaimResult> {
    const key = await toRowKey(id);
    // If no batch wrote the claim, insert it individually. If the id has a row, read that row.
    if (await this.#batches.claim({ key, token, ms: leaseMs })) return { kind: "claimed" };
    for (let tries = 1;; tries++) {
      const insertedRows = await this.#db.execute(this.#sql.claim, [key, leaseMs, token]);
      // MySQL's row count does not show which claim owns the row.
      if (insertedRows > 0 && this.executor.dialect !== "mysql") return { kind: "claimed" };
      const [row] = await queryStoreRows(this.#db, this.#sql.readRow, [key]);
      if (row?.["claimed_by"] === token) return { kind: "claimed" };
      if (row !== undefined) {
        const { claimed_by: owner, left_ms: rowLeftMs, lease_ms: leaseLeftMs } = row;
        // `left_ms` is missing only if the client renames columns. Fail, because every message
        // would otherwise seem to be claimed. Null means no expiry, or no separate lease row.
        if (rowLeftMs === undefined) throw missingColumnError(row);
        const forMs = Math.max(Number(rowLeftMs ?? Infinity), Number(leaseLeftMs ?? 0));
        if (forMs > 0) return toClaimResult(owner, forMs);
        await this.#deleteExpired([key]);
      }
      // The row had expired, or was deleted between the INSERT and the SELECT.
      if (tries === MAX_CLAIM_TRIES) return { kind: "inProgress", forMs: 0 };
    }
  }

  async extend(id: string, token: string, leaseMs: number, beside = false): Promise<boolean> {
    if (beside) {
      const values = [LEASE_PREFIX + token, leaseMs, token];
      await this.#db.execute(this.#sql.writeLeaseRow, values);
      return true;
    }
    const key = await toRowKey(id);
    return await this.#db.execute(this.#sql.extend, [leaseMs, key, token]) > 0;
  }

  async release(id: string, token: string): Promise<void> {
    const values = [await toRowKey(id), LEASE_PREFIX + token, token];
    await this.#db.execute(this.#sql.release, values);
  }

  async purge(): Promise<number> {
    for (let total = 0;;) {
      const rows = await queryStoreRows(this.#db, this.#sql.expiredIds);
      if (rows.length === 0) return total;
      // Pad to a fixed number of values, so that the database prepares only one statement.
      const keys = Array.from({ length: PURGE_ROWS }, (_, n) => rows[n]?.["message_id"] ?? null);
      const deletedRows = await this.#deleteExpired(keys as SqlValue[]);
      total += deletedRows;
      if (rows.length < PURGE_ROWS || deletedRows === 0) return total;
      // SQLite is synchronous, so yield to let timers and other writers run.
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
    consumer?: number,
  ): Promise<boolean> {
    const hasTtl = ttlMs > 0;
    const values = [markOwner(consumer), ...(hasTtl ? [ttlMs] : []), await toRowKey(id), token];
    const action = `mark message '${id}'`;
    if (typeof tx?.execute !== "function") {
      refuseTransaction(action, "the given transaction has no execute() method");
    }
    let updatedRows: unknown;
    try {
      updatedRows = await tx.execute(this.#sql.complete(hasTtl), values);
    } catch (error) {
      adviseMigration(error, this.#migrationAdvice);
      throw error;
    }
    // Without a row count, every claim would seem to be lost, so fail instead.
    if (typeof updatedRows === "object") {
      refuseTransaction(action, "the transaction's execute() did not return a row count");
    }
    return Number(updatedRows) > 0;
  }
}

/** Interprets the `claimed_by` of an unexpired row that is not the caller's claim. */
function toClaimResult(owner: unknown, forMs: number): ClaimResult {
  if (owner === null) return doneBy(undefined);
  const text = String(owner);
  if (!text.startsWith(MARK_PREFIX)) return { kind: "inProgress", forMs };
  return doneBy(Number(text.slice(MARK_PREFIX.length)));
}

function toRowKey(id: string): Promise<string> {
  return storedId(id, MAX_ID_BYTES);
}
