/**
 * Counts rate limits in a table, for `sqlRateLimitStore` and the SQL companion. Each limit is one
 * row, which holds its sliding window (see `window.ts`). Updates use optimistic concurrency:
 *
 * 1. Read each row of the step, with its `revision` and the database's time.
 * 2. Compute the new windows in this process. A step that changes nothing ends here.
 * 3. Write each changed row if its revision is unchanged.
 * 4. If another writer came first in a row, add the starts to that row as it is now.
 * 5. If they no longer fit, refuse their messages, and subtract those from the other rows. A failure
 *    between the writes wastes starts, but never exceeds a limit.
 *
 * The database user needs permission to select, insert, update and delete, on the primary.
 *
 * @module
 */

import { systemClock, systemRandom } from "../../core/clock.ts";
import { ConnectionError } from "../../core/errors.ts";
import { codeOf } from "../../core/thrown.ts";
import { uuid } from "../../core/uuid.ts";
import { isConflict, retryOnConflict } from "../../internal/sql/conflicts.ts";
import type { SqlDialect, SqlRunner } from "../../internal/sql/executor.ts";
import { queryStoreRows } from "../../internal/sql/names.ts";
import { missingColumnError, type TableName } from "../../internal/sql/store_table.ts";
import { buildStatements, PURGE_ROWS, type Statements } from "./sql_text.ts";
import type { Step, StepResult, StepWindow } from "./step.ts";
import {
  advance,
  endOf,
  entriesFromText,
  entriesToText,
  type Window,
  withoutStarts,
} from "./window.ts";

/** After this many new rows, a store deletes up to {@linkcode PURGE_ROWS} expired rows. */
const INSERTS_BETWEEN_PURGES = 100;
/** `expires_at` is rounded up to a multiple of this, so most writes need not update its index. */
const EXPIRY_GRAIN_MS = 1_000;
/** Maximum number of tries for an update that keeps losing the race to other writers. */
const MAX_TRIES = 200;
/** Maximum backoff between those tries. */
const MAX_BACKOFF_MS = 50;

/** A window as it was read. A null `revision` means that it has no row. */
interface Row {
  readonly window: Window;
  readonly revision: string | null;
  readonly nowMs: number;
}

/** A row's new window, which has `taken` more starts in its newest entry. */
interface Change extends StepWindow, Omit<Row, "nowMs"> {
  /** Its place in `Step.windows`. */
  readonly index: number;
  readonly taken: number;
}

/** One table of limits. The statements of each call run on the `db` that it is given. */
export class WindowTable {
  readonly #tableName: TableName;
  readonly #sql: Statements;
  /** Starts at 1, so that a purge follows the first insert and short-lived processes purge too. */
  #insertsUntilPurge = 1;

  constructor(dialect: SqlDialect, name: TableName) {
    this.#tableName = name;
    this.#sql = buildStatements(name, dialect);
  }

  async purge(db: SqlRunner): Promise<number> {
    for (let total = 0;;) {
      const deletedRows = await this.#deleteExpired(db);
      total += deletedRows;
      if (deletedRows < PURGE_ROWS) return total;
      // SQLite is synchronous, so yield to let timers and other writers run.
      await systemClock.sleep(1);
    }
  }

  async apply(db: SqlRunner, step: Step, signal?: AbortSignal): Promise<StepResult> {
    // Purge first, so that the purge does not delay a start that has already been counted.
    if (this.#insertsUntilPurge <= 0) await this.#deleteExpired(db);
    return await this.#retryLostRaces(async () => {
      const rows = await Promise.all(step.windows.map(({ name }) => this.#read(db, name)));
      signal?.throwIfAborted();
      const nowMs = Math.max(...rows.map(({ nowMs }) => nowMs));
      const { windows, result } = advance(rows.map(({ window }) => window), step, nowMs);
      const changes = step.windows.flatMap((limit, index) => {
        const [row, window, { taken }] = [rows[index]!, windows[index]!, result.states[index]!];
        const isUnchanged = taken === 0 && window.pausedUntilMs === row.window.pausedUntilMs;
        return isUnchanged ? [] : [{ ...limit, index, window, revision: row.revision, taken }];
      });
      // Most races are for a row without a key. It goes first, so that losing it leaves nothing to undo.
      const [first, ...others] = changes.toSorted((a, b) =>
        Number(a.isKeyed ?? false) - Number(b.isKeyed ?? false) || a.perMs - b.perMs
      );
      if (first === undefined) return result;
      if (others.length === 0) {
        return await this.#tryWrite(db, first.name, first.window, first.revision) && result;
      }
      const written = [await this.#add(db, first, signal)];
      if (written[0]!.taken === 0) return false;
      written.push(...await Promise.all(others.map((change) => this.#add(db, change, signal))));
      const { refusals, excess } = refuseUnwritten(step, result, written);
      const latest = [...windows];
      await Promise.all(written.map(async (change) => {
        latest[change.index] = await this.#subtract(db, change, excess[change.index]!);
      }));
      return { refusals, states: advance(latest, { ...step, messages: [] }, nowMs).result.states };
    });
  }

  /**
   * Returns the change as it was written, with `taken` 0 if its starts no longer fit. A step with many
   * rows would hardly ever win all their races at once, so a lost race repeats only its own row.
   */
  async #add(db: SqlRunner, change: Change, signal?: AbortSignal): Promise<Change> {
    const { name, taken } = change;
    if (await this.#tryWrite(db, name, change.window, change.revision)) return change;
    const messages = [{ charges: [{ window: 0, cost: taken }], onlyLooks: false, follows: [] }];
    const step = { windows: [change], messages, pauseMs: 0 };
    return await this.#retryLostRaces(async () => {
      const row = await this.#read(db, name);
      signal?.throwIfAborted();
      const { windows: [window], result } = advance([row.window], step, row.nowMs);
      if (result.refusals[0]) return { ...change, window: row.window, taken: 0 };
      return await this.#tryWrite(db, name, window!, row.revision) &&
        { ...change, window: window! };
    });
  }

  /** Takes `count` of a written change's starts back, and returns the row's window. */
  async #subtract(db: SqlRunner, change: Change, count: number): Promise<Window> {
    if (count === 0 || change.taken === 0) return change.window;
    const [endsAtMs] = change.window.entries.at(-1)!;
    return await this.#retryLostRaces(async () => {
      const row = await this.#read(db, change.name);
      const window = withoutStarts(row.window, endsAtMs, count);
      return await this.#tryWrite(db, change.name, window, row.revision) && window;
    });
  }

  async #retryLostRaces<T>(attempt: () => Promise<T | false>): Promise<T> {
    for (let tries = 1; tries <= MAX_TRIES; tries++) {
      const result = await attempt();
      if (result !== false) return result;
      await systemClock.sleep(systemRandom() * Math.min(2 ** tries, MAX_BACKOFF_MS));
    }
    throw new ConnectionError(
      `Cannot write a rate limit to '${this.#tableName.table}': ` +
        `the limit's row seemed to change between the read and the write, ${MAX_TRIES} times in ` +
        "succession",
    );
  }

  async #read(db: SqlRunner, name: string): Promise<Row> {
    const [row = {}] = await retryOnConflict(() => queryStoreRows(db, this.#sql.read, [name]));
    if (row["now_ms"] === undefined) throw missingColumnError(row);
    return {
      window: {
        entries: entriesFromText(String(row["starts"] ?? "[]")),
        pausedUntilMs: Number(row["paused_until"] ?? 0),
      },
      revision: (row["revision"] ?? null) as string | null,
      nowMs: Number(row["now_ms"]),
    };
  }

  /** Returns false if another writer came first. */
  async #tryWrite(
    db: SqlRunner,
    name: string,
    window: Window,
    revision: string | null,
  ): Promise<boolean> {
    const { entries, pausedUntilMs } = window;
    const expiresAtMs = Math.ceil(endOf(window) / EXPIRY_GRAIN_MS) * EXPIRY_GRAIN_MS;
    // The revision is a UUID, because a counter would repeat if the row were deleted and recreated.
    const values = [entriesToText(entries), pausedUntilMs, expiresAtMs, uuid(), name];
    try {
      if (revision !== null) {
        return await db.execute(this.#sql.update, [...values, revision]) > 0;
      }
      this.#insertsUntilPurge--;
      return await db.execute(this.#sql.insert, values) > 0;
    } catch (error) {
      if (isConflict(error) || codeOf(error) === "ER_DUP_ENTRY") return false;
      throw error;
    }
  }

  #deleteExpired(db: SqlRunner): Promise<number> {
    this.#insertsUntilPurge = INSERTS_BETWEEN_PURGES;
    return retryOnConflict(() => db.execute(this.#sql.purge));
  }
}

/**
 * Refuses the messages that need a row whose room another writer has taken, and those that follow
 * them. `excess` is, for each window, the starts of these messages.
 */
function refuseUnwritten(
  step: Step,
  result: StepResult,
  changes: readonly Change[],
): Pick<StepResult, "refusals"> & { readonly excess: readonly number[] } {
  const unwritten = new Set(changes.filter(({ taken }) => taken === 0).map(({ index }) => index));
  const refusals = [...result.refusals];
  const excess = step.windows.map(() => 0);
  for (const [index, { charges, onlyLooks, follows }] of step.messages.entries()) {
    if (refusals[index]) continue;
    const unmet = charges.find(({ window }) => unwritten.has(window));
    refusals[index] = follows.map((earlier) => refusals[earlier]).find(Boolean) ??
      (unmet && { window: unmet.window, waitMs: 0 });
    if (refusals[index] && !onlyLooks) {
      for (const { window, cost } of charges) excess[window]! += cost;
    }
  }
  return { refusals, excess };
}
