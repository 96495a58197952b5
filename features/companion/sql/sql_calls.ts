/**
 * Runs the reads and transactions of the companion's SQL store. It creates missing tables first
 * (unless migration is turned off), retries after a lock conflict, and stops waiting when the
 * caller's signal aborts.
 *
 * @module
 */

import { systemClock, systemRandom } from "../../../core/clock.ts";
import { ConnectionError, PublishUncertainError } from "../../../core/errors.ts";
import { messageOf } from "../../../core/thrown.ts";
import { isConflict } from "../../../internal/sql/conflicts.ts";
import {
  hasOneDatabase,
  keepsSilentConnections,
  readUntilAborted,
  type SqlExecutor,
  type SqlRunner,
  writeUntilAborted,
} from "../../../internal/sql/executor.ts";
import { adviseMigration } from "../../../internal/sql/missing_table.ts";
import type { TableName } from "../../../internal/sql/store_table.ts";
import { isMissingTable } from "../../../internal/util/sql_errors.ts";
import { raceAbort, sleep } from "../../../internal/util/timeouts.ts";
import { isWorkerd } from "../../../internal/util/workerd.ts";
import { type CreateStatement, createTables } from "./sql_tables.ts";
import { CALL_TIMEOUT_MS } from "../store/store_calls.ts";

const MAX_BACKOFF_MS = 50;

/** Lets the server end a transaction whose client is idle for longer than a call may take. */
const IDLE_TIMEOUT_MS = CALL_TIMEOUT_MS + 1_000;

/** SQLite errors: another connection is writing, or the user has a transaction on this one. */
const SQLITE_BUSY = /database is locked|cannot start a transaction within a transaction/;

export class SqlCalls {
  readonly #db: SqlExecutor;
  readonly #tableName: TableName;
  readonly #statements: readonly CreateStatement[];
  readonly #mayMigrate: boolean;
  #assumesTablesExist: boolean;
  #migration: Promise<void> | undefined;
  /** The number of calls that have timed out, and that the database has still not answered. */
  #unansweredCount = 0;

  /**
   * @param statements They create the tables that the calls use.
   * @param mayMigrate Whether to create missing tables on the first call.
   */
  constructor(
    db: SqlExecutor,
    name: TableName,
    statements: readonly CreateStatement[],
    mayMigrate: boolean,
  ) {
    this.#db = db;
    this.#tableName = name;
    this.#statements = statements;
    this.#mayMigrate = mayMigrate;
    this.#assumesTablesExist = !mayMigrate;
  }

  /** True if calls that have timed out still occupy connections which the client cannot close. */
  get hasHungCalls(): boolean {
    return this.#unansweredCount > 0 && keepsSilentConnections(this.#db);
  }

  /** Runs read-only work, without a transaction. */
  read<T>(signal: AbortSignal, work: (db: SqlRunner) => Promise<T>): Promise<T> {
    return this.#runWithRetries(
      signal,
      () => this.#untilAborted(readUntilAborted(this.#db, work, signal), signal),
    );
  }

  /**
   * Runs work in its own transaction, which is not committed once the signal has aborted.
   *
   * @throws {PublishUncertainError} if the call failed but the commit may have succeeded.
   */
  write<T>(signal: AbortSignal, work: (tx: SqlRunner) => Promise<T>): Promise<T> {
    return this.#runWithRetries(signal, async () => {
      let mayHaveCommitted = false;
      const trackedWork = async (tx: SqlRunner): Promise<T> => {
        const result = await work(tx);
        mayHaveCommitted = !signal.aborted;
        return result;
      };
      try {
        const options = { signal, idleTimeoutMs: IDLE_TIMEOUT_MS };
        return await this.#untilAborted(writeUntilAborted(this.#db, trackedWork, options), signal);
      } catch (cause) {
        if (!mayHaveCommitted || isRetryable(cause)) throw cause;
        throw new PublishUncertainError(messageOf(cause), { cause });
      }
    });
  }

  async #runWithRetries<T>(signal: AbortSignal, attempt: () => Promise<T>): Promise<T> {
    signal.throwIfAborted();
    let needsTables = false;
    for (let tries = 1;; tries++) {
      try {
        if (needsTables) {
          await this.#untilAborted(this.#createTables(), signal);
        } else if (!this.#assumesTablesExist) await this.#migrate(signal);
        return await attempt();
      } catch (error) {
        // A pool that routes by tenant reaches several databases, but the first call created the
        // tables in only one of them. Create them in this database too, once per call.
        if (
          !needsTables && this.#mayMigrate && !hasOneDatabase(this.#db) && isMissingTable(error)
        ) {
          needsTables = true;
          continue;
        }
        adviseMigration(error, {
          table: this.#tableName.table,
          call: "migrate() on the companion",
        });
        if (!isRetryable(error)) throw error;
        await sleep(systemClock, systemRandom() * Math.min(2 ** tries, MAX_BACKOFF_MS), signal);
        if (signal.aborted) throw error;
      }
    }
  }

  async #migrate(signal: AbortSignal): Promise<void> {
    try {
      // On Cloudflare Workers, a migration that another request started may die with that request.
      if (isWorkerd()) this.#migration = undefined;
      this.#migration ??= this.#createTables();
      await this.#untilAborted(this.#migration, signal);
      this.#assumesTablesExist = true;
    } finally {
      // Forget the migration after an abort too, because its connection may never answer.
      this.#migration = undefined;
    }
  }

  #createTables(): Promise<void> {
    return createTables(this.#db, this.#tableName, this.#statements);
  }

  #untilAborted<T>(work: Promise<T>, signal: AbortSignal): Promise<T> {
    const throwTimeout = (): never => {
      throw new ConnectionError(
        this.#db.dialect === "sqlite"
          ? "a transaction on the database is still open"
          : "the database did not respond, or its pool has no free connection",
      );
    };
    // An aborted transaction rejects with the signal's reason, which does not explain the delay.
    const workWithClearError = work.catch((error) =>
      signal.aborted && error === signal.reason ? throwTimeout() : Promise.reject(error)
    );
    return raceAbort(workWithClearError, signal, () => {
      this.#unansweredCount++;
      void work.catch(() => {}).then(() => this.#unansweredCount--);
      return throwTimeout();
    });
  }
}

/** Returns true if the error means that nothing has changed, and that a retry may succeed. */
function isRetryable(error: unknown): boolean {
  return isConflict(error) || SQLITE_BUSY.test(messageOf(error));
}
