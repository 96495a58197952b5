/**
 * Runs the calls of a companion on a database: after its tables are made, within a signal, and again after a conflict.
 *
 * @module
 */

import { systemClock, systemRandom } from "../../../core/clock.ts";
import { ConnectionError, PublishUncertainError } from "../../../core/errors.ts";
import { messageOf } from "../../../core/thrown.ts";
import { isConflict } from "../../../internal/sql/conflicts.ts";
import {
  hasOneDatabase,
  type SqlExecutor,
  type SqlRunner,
} from "../../../internal/sql/executor.ts";
import type { TableName } from "../../../internal/sql/store_table.ts";
import { firstOf, sleep } from "../../../internal/util/time_outs.ts";
import { isWorkerd } from "../../../internal/util/workerd.ts";
import { isMissingTable } from "./sql_faults.ts";
import { makeTables } from "./sql_tables.ts";
import { CALL_TIMEOUT_MS } from "../store/store_calls.ts";

/** The longest wait before a further try, in milliseconds. */
const MAX_BACK_OFF_MS = 50;

/** The server ends a transaction whose client is silent for longer than a call may take, in milliseconds. */
const IDLE_TIMEOUT_MS = CALL_TIMEOUT_MS + 1_000;

/** SQLite: another connection writes, or the user has begun a transaction on this one. */
const BUSY = /database is locked|cannot start a transaction within a transaction/;

/** The way of a store to its database. */
export class SqlCalls {
  readonly #db: SqlExecutor;
  readonly #name: TableName;
  readonly #migrates: boolean;
  #hasTables: boolean;
  #making: Promise<void> | undefined;

  /** @param migrates True makes the tables at the first call. */
  constructor(db: SqlExecutor, name: TableName, migrates: boolean) {
    this.#db = db;
    this.#name = name;
    this.#migrates = migrates;
    this.#hasTables = !migrates;
  }

  /** Runs work that only reads. */
  read<T>(signal: AbortSignal, work: (db: SqlRunner) => Promise<T>): Promise<T> {
    return this.#run(signal, () => this.#within(work(this.#db), signal));
  }

  /**
   * Runs work in a transaction of its own, which is not committed after the abort.
   *
   * @throws {PublishUncertainError} when the commit may have been made.
   */
  write<T>(signal: AbortSignal, work: (tx: SqlRunner) => Promise<T>): Promise<T> {
    return this.#run(signal, async () => {
      let commits = false;
      const whole = async (tx: SqlRunner): Promise<T> => {
        const result = await work(tx);
        commits = !signal.aborted;
        return result;
      };
      try {
        const options = { signal, idleTimeoutMs: IDLE_TIMEOUT_MS };
        return await this.#within(this.#db.transaction(whole, options), signal);
      } catch (cause) {
        if (!commits || passes(cause)) throw cause;
        throw new PublishUncertainError(messageOf(cause), { cause });
      }
    });
  }

  async #run<T>(signal: AbortSignal, attempt: () => Promise<T>): Promise<T> {
    signal.throwIfAborted();
    let lacksTables = false;
    for (let tries = 1;; tries++) {
      try {
        if (lacksTables) await this.#within(makeTables(this.#db, this.#name), signal);
        else if (!this.#hasTables) await this.#makeTables(signal);
        return await attempt();
      } catch (error) {
        // A pool that routes by tenant has several databases, and only that of the first call has got the tables.
        if (!lacksTables && this.#migrates && !hasOneDatabase(this.#db) && isMissingTable(error)) {
          lacksTables = true;
          continue;
        }
        if (!passes(error)) throw error;
        await sleep(systemClock, systemRandom() * Math.min(2 ** tries, MAX_BACK_OFF_MS), signal);
        if (signal.aborted) throw error;
      }
    }
  }

  async #makeTables(signal: AbortSignal): Promise<void> {
    try {
      // On workerd, the work of another request may end with that request.
      if (isWorkerd()) this.#making = undefined;
      await this.#within(this.#making ??= makeTables(this.#db, this.#name), signal);
      this.#hasTables = true;
    } finally {
      // Also after an abort: its connection may be silent for good.
      this.#making = undefined;
    }
  }

  #within<T>(work: Promise<T>, signal: AbortSignal): Promise<T> {
    const late = (): never => {
      throw new ConnectionError(
        this.#db.dialect === "sqlite"
          ? "a transaction on the database has not ended"
          : "the database has not answered, or its pool has no free connection",
      );
    };
    // A transaction rejects with the reason of the signal, which names no cause.
    const named = work.catch((error) =>
      signal.aborted && error === signal.reason ? late() : Promise.reject(error)
    );
    return firstOf(named, signal, late);
  }
}

/** Returns true for an error after which nothing has changed, and a further try may succeed. */
function passes(error: unknown): boolean {
  return isConflict(error) || BUSY.test(messageOf(error));
}
