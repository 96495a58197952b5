/**
 * The rate limit store for PostgreSQL, MySQL, MariaDB and SQLite. Each limit is one row, which
 * holds its sliding window (see `window.ts`). Updates use optimistic concurrency:
 *
 * 1. Read the row, its `revision` and the database's time.
 * 2. Compute the new window in this process. A request that changes nothing ends here.
 * 3. Write the row if its revision is unchanged. Otherwise back off and start again.
 *
 * The database user needs permission to select, insert, update and delete, on the primary.
 *
 * @module
 */

import { systemClock, systemRandom } from "../../core/clock.ts";
import { ConnectionError } from "../../core/errors.ts";
import { codeOf } from "../../core/thrown.ts";
import { uuid } from "../../core/uuid.ts";
import type { RateLimitGrant, RateLimitStore } from "../../runtime/api/rate_limit_store.ts";
import { isConflict, retryOnConflict } from "../../internal/sql/conflicts.ts";
import { runMigration, type SqlExecutor } from "../../internal/sql/executor.ts";
import { rethrowAfter, warnIfReadOnly } from "../../internal/sql/failover.ts";
import { adviseMigration } from "../../internal/sql/missing_table.ts";
import { queryStoreRows } from "../../internal/sql/names.ts";
import {
  checkStoreTable,
  missingColumnError,
  type TableName,
} from "../../internal/sql/store_table.ts";
import { buildStatements, migrationStatements, PURGE_ROWS, type Statements } from "./sql_text.ts";
import { createStore, type Step } from "./step.ts";
import { advance, endOf, entriesFromText, entriesToText, type Window } from "./window.ts";

/** Options of {@linkcode sqlRateLimitStore}. */
export interface SqlRateLimitStoreOptions {
  /**
   * The table. Workers share a limit when they have the same table.
   *
   * @default {"babelqueue_rate_limits"}
   */
  readonly table?: string;
  /**
   * The schema of the table: a database on MySQL, an attached database on SQLite. It must exist.
   *
   * @default {the connection's}
   */
  readonly schema?: string;
}

/** A rate limit store in a SQL database. */
export interface SqlRateLimitStore extends Required<RateLimitStore> {
  /**
   * Creates the table and its index if they are missing. Run it when you deploy, or at every start:
   * if they exist, it only reads.
   */
  migrate(): Promise<void>;
  /**
   * Deletes the expired rows of all limits. The store also purges automatically as it adds rows.
   *
   * @returns The number of deleted rows.
   */
  purge(): Promise<number>;
}

const DEFAULT_TABLE = "babelqueue_rate_limits";
/** After this many new rows, a store deletes up to {@linkcode PURGE_ROWS} expired rows. */
const INSERTS_BETWEEN_PURGES = 100;
/** `expires_at` is rounded up to a multiple of this, so most writes need not update its index. */
const EXPIRY_GRAIN_MS = 1_000;
/** Maximum number of tries for an update that keeps losing the race to other writers. */
const MAX_TRIES = 200;
/** Maximum backoff between those tries. */
const MAX_BACKOFF_MS = 50;

/**
 * Counts message starts for rate limits in a table, by the database's clock. Each limit's name has
 * one row. No transaction stays open between statements, so a stalled process blocks no others.
 *
 * @param executor The database.
 * @param options The table and its schema.
 * @returns The store.
 * @throws {BabelQueueError} `invalid_option` for an invalid executor or option.
 *
 * @example A limit in PostgreSQL
 * ```ts ignore
 * import postgres from "postgres";
 * import { sqlRateLimitStore } from "@bq/core/rate-limit";
 * import { postgresExecutor } from "@bq/core/sql";
 *
 * const store = sqlRateLimitStore(postgresExecutor(postgres("postgres://app@db/shop")));
 * await store.migrate();
 * await bq.run({ rateLimit: { max: 100, perMs: 1_000, store } });
 * ```
 */
export function sqlRateLimitStore(
  executor: SqlExecutor,
  options: SqlRateLimitStoreOptions = {},
): SqlRateLimitStore {
  const tableName = checkStoreTable(executor, options, DEFAULT_TABLE);
  const table = new WindowTable(executor, tableName);
  const adviseAndRethrow = rethrowAfter((error) =>
    adviseMigration(error, { table: tableName.table, call: "migrate() on the rate limit store" })
  );
  return {
    ...createStore((name, step, signal) => table.apply(name, step, signal).catch(adviseAndRethrow)),
    migrate: () => table.migrate(),
    purge: () => table.purge().catch(adviseAndRethrow),
  };
}

class WindowTable {
  readonly #db: SqlExecutor;
  readonly #tableName: TableName;
  readonly #sql: Statements;
  /** Starts at 1, so that a purge follows the first insert and short-lived processes purge too. */
  #insertsUntilPurge = 1;

  constructor(db: SqlExecutor, name: TableName) {
    this.#db = db;
    this.#tableName = name;
    this.#sql = buildStatements(name, db.dialect);
  }

  migrate(): Promise<void> {
    return runMigration(async () => {
      for (const sql of await migrationStatements(this.#db, this.#tableName)) {
        await this.#db.execute(sql);
      }
    });
  }

  async purge(): Promise<number> {
    for (let total = 0;;) {
      const deletedRows = await this.#deleteExpired();
      total += deletedRows;
      if (deletedRows < PURGE_ROWS) return total;
      // SQLite is synchronous, so yield to let timers and other writers run.
      await systemClock.sleep(1);
    }
  }

  async apply(name: string, step: Step, signal?: AbortSignal): Promise<RateLimitGrant> {
    // Purge first, so that the purge does not delay a start that has already been counted.
    if (this.#insertsUntilPurge <= 0) await this.#deleteExpired();
    for (let tries = 1; tries <= MAX_TRIES; tries++) {
      const { before: oldWindow, revision, nowMs } = await this.#read(name);
      signal?.throwIfAborted();
      const { window: newWindow, grant } = advance(oldWindow, step, nowMs);
      const isUnchanged = grant.taken === 0 && newWindow.pausedUntilMs === oldWindow.pausedUntilMs;
      if (isUnchanged || await this.#tryWrite(name, newWindow, revision)) return grant;
      await systemClock.sleep(systemRandom() * Math.min(2 ** tries, MAX_BACKOFF_MS));
    }
    throw new ConnectionError(
      `Cannot write a rate limit to '${this.#tableName.table}': ` +
        `the limit's row seemed to change between the read and the write, ${MAX_TRIES} times in ` +
        "succession",
    );
  }

  async #read(name: string): Promise<{ before: Window; revision: string | null; nowMs: number }> {
    const [row = {}] = await retryOnConflict(() =>
      queryStoreRows(this.#db, this.#sql.read, [name])
    );
    if (row["now_ms"] === undefined) throw missingColumnError(row);
    return {
      before: {
        entries: entriesFromText(String(row["starts"] ?? "[]")),
        pausedUntilMs: Number(row["paused_until"] ?? 0),
      },
      revision: (row["revision"] ?? null) as string | null,
      nowMs: Number(row["now_ms"]),
    };
  }

  /** Returns false if another writer came first. A null `revision` means that no row was read. */
  async #tryWrite(name: string, window: Window, revision: string | null): Promise<boolean> {
    const { entries, pausedUntilMs } = window;
    const expiresAtMs = Math.ceil(endOf(window) / EXPIRY_GRAIN_MS) * EXPIRY_GRAIN_MS;
    // The revision is a UUID, because a counter would repeat if the row were deleted and recreated.
    const values = [entriesToText(entries), pausedUntilMs, expiresAtMs, uuid(), name];
    try {
      if (revision !== null) {
        return await this.#db.execute(this.#sql.update, [...values, revision]) > 0;
      }
      this.#insertsUntilPurge--;
      return await this.#db.execute(this.#sql.insert, values) > 0;
    } catch (error) {
      if (isConflict(error) || codeOf(error) === "ER_DUP_ENTRY") return false;
      warnIfReadOnly(this.#db, error);
      throw error;
    }
  }

  #deleteExpired(): Promise<number> {
    this.#insertsUntilPurge = INSERTS_BETWEEN_PURGES;
    return retryOnConflict(() => this.#db.execute(this.#sql.purge));
  }
}
