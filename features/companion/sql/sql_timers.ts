/**
 * Implements the timer methods of `CompanionStore` on one SQL table. A _timer_ is a delayed
 * message, or a record that is stored in the same form. `store.ts` specifies each method.
 *
 * A claim finds due timers through the index `(queue_key, due_at, id)` without a lock, then locks
 * them by primary key and checks them again. It leases them by moving `due_at` to the lease's end,
 * and sets `claimed` to 1, which makes `cancel` refuse them.
 *
 * Encoding to UTF-8 replaces lone surrogates, so ids and names pass through `toWellFormed()` before
 * they are compared with stored values.
 *
 * @module
 */

import type { SqlExecutor, SqlRow, SqlRunner, SqlValue } from "../../../internal/sql/executor.ts";
import { queryStoreRows } from "../../../internal/sql/names.ts";
import { bodyStartCondition } from "./sql_body_start.ts";
import type { SqlCalls } from "./sql_calls.ts";
import { countTimers, KEY_BYTES, readNextDueTimes } from "./sql_heads.ts";
import { bytesOf, idsOf, type NewRow, type SqlTable, textOf } from "./sql_rows.ts";
import {
  type ClaimedTimers,
  type CompanionStore,
  hasBodyStart,
  type ReplacementResult,
  type StoredTimer,
  type TimerClaim,
  type TimerCount,
  type TimerReplacement,
  type TimerSwap,
  type TimerVersion,
} from "../store/store.ts";

const TIMER_COLUMNS = "version, queue, due_at, data";
/** `TIMER_COLUMNS` and `size`. Data that is larger than the placeholder's value is null. */
const SIZED_TIMER_COLUMNS = "version, queue, due_at, LENGTH(data) AS size, " +
  "CASE WHEN LENGTH(data) <= ? THEN data END AS data";
/** PostgreSQL compares a length with a 32-bit integer. */
const MAX_SQL_INTEGER = 0x7fff_ffff;

/** On MySQL, a listing reads this many rows first, and then each page is this much larger. */
const FIRST_PAGE_SIZE = 16;
const PAGE_GROWTH = 8;

/** The version of a row that only holds a lock, and is deleted before its transaction commits. */
const PLACEHOLDER_VERSION = "~placeholder";

type SortPosition = readonly [dueAtMs: number, id: Uint8Array];

/** Selects the first `max` timers after the position `from` that are due by `untilMs`. */
interface Range {
  readonly from: SortPosition | undefined;
  readonly untilMs: number;
  readonly max: number;
  readonly backwards?: boolean;
}

/** How many more timers and bytes a claim may take. */
interface Budget {
  timers: number;
  bytes: number;
}

/** The timer methods of `SqlCompanionStore`, which extends this class. */
export class SqlTimers {
  readonly #calls: SqlCalls;
  readonly #rows: SqlTable;
  readonly #dialect: SqlExecutor["dialect"];
  readonly #queueKeys: Map<string, Promise<Uint8Array>> = new Map();

  constructor(calls: SqlCalls, rows: SqlTable, dialect: SqlExecutor["dialect"]) {
    this.#dialect = dialect;
    this.#calls = calls;
    this.#rows = rows;
  }

  /**
   * Returns a queue's `queue_key`: the first 16 bytes of the SHA-256 of its name. The name itself
   * may be too long for an index.
   */
  protected keyOf(queue: string): Promise<Uint8Array> {
    if (!this.#queueKeys.has(queue)) {
      const digest = crypto.subtle.digest("SHA-256", new TextEncoder().encode(queue));
      this.#queueKeys.set(queue, digest.then((hash) => new Uint8Array(hash).slice(0, KEY_BYTES)));
    }
    return this.#queueKeys.get(queue)!;
  }

  async put(timers: readonly StoredTimer[], signal: AbortSignal): Promise<void> {
    const rows = await this.#toRows(timers);
    await this.#calls.write(signal, (tx) => this.#rows.write(tx, rows));
  }

  swap(swaps: readonly TimerSwap[], signal: AbortSignal): Promise<readonly boolean[]> {
    const expectedVersions = swaps.map(({ expected, timers }) => expected ?? timers[0]!);
    const inserts = swaps.flatMap(({ expected, timers }) => expected ? [] : [timers[0]!]);
    // Locking the other rows only after the inserts would break the key order, and so deadlock with
    // other writers. So the statement that inserts also locks them, with a placeholder for each.
    const placeholders = inserts.length === 0
      ? []
      : swaps.flatMap(({ expected }) => expected ? [placeholderOf(expected)] : []);
    return this.#calls.write(signal, async (tx) => {
      // A missing row cannot be locked. So a swap that expects no row first inserts its timer,
      // keeping any existing row. The row's version then shows whether this insert won.
      await this.#rows.write(tx, await this.#toRows([...inserts, ...placeholders]), "keep");
      const rows = await this.#lockVersions(tx, expectedVersions);
      await this.#rows.delete(tx, matchingIdsOf(rows, placeholders));
      const matchingIds = new Set(matchingIdsOf(rows, expectedVersions).map(textOf));
      const isMatch = expectedVersions.map(({ id }) => matchingIds.has(id.toWellFormed()));
      // A swap that expects no row has already inserted its first timer above.
      const remainingWrites = swaps.flatMap(({ expected, timers }, index) =>
        isMatch[index] ? timers.slice(expected ? 0 : 1) : []
      );
      await this.#rows.write(tx, await this.#toRows(remainingWrites));
      return isMatch;
    });
  }

  async replace(
    entries: readonly TimerReplacement[],
    signal: AbortSignal,
  ): Promise<readonly ReplacementResult[]> {
    const ids = entries.flatMap(({ timer, otherId }) => [timer.id, otherId]);
    const found = await this.find(ids, signal);
    // Each entry has two _holders_: the stored timers, if any, with its own id and its `otherId`.
    const holders = entries.map((_, index) => [found[2 * index], found[2 * index + 1]] as const);
    const mayStore = entries.map(({ bodyStart }, index) =>
      holders[index]!.every((holder) => !holder || hasBodyStart(holder.data, bodyStart))
    );
    const keptById = await this.#upsertAlike(entries.filter((_, index) => mayStore[index]), signal);
    return entries.map(({ timer }, index) => {
      const [main, other] = holders[index]!;
      const kept = keptById.get(timer.id.toWellFormed());
      return { isStored: mayStore[index]! && !kept, holders: [kept ?? main, other] };
    });
  }

  /** Stores the timers, except over rows with another kind of body. Returns those rows by id. */
  async #upsertAlike(
    entries: readonly TimerReplacement[],
    signal: AbortSignal,
  ): Promise<ReadonlyMap<string, StoredTimer>> {
    if (entries.length === 0) return new Map();
    const timers = entries.map(({ timer }) => timer);
    const rows = await this.#toRows(timers);
    const condition = bodyStartCondition(this.#dialect, entries);
    const keptRows = await this.#calls.write(signal, async (tx) => {
      const writtenCount = await this.#rows.write(tx, rows, condition);
      // MySQL counts written rows in its own way, so there only the versions show what was stored.
      const isCountReliable = this.#dialect !== "mysql";
      if (isCountReliable && writtenCount === rows.length) return [];
      const storedIds = new Set((await this.#lockUnchanged(tx, timers)).map(textOf));
      const keptIds = idsOf(rows).filter((id) => !storedIds.has(textOf(id)));
      return await this.#rows.lock(tx, keptIds, TIMER_COLUMNS, "wait");
    });
    return new Map(keptRows.map(toTimer).map((timer) => [timer.id, timer]));
  }

  async find(
    ids: readonly string[],
    signal: AbortSignal,
    maxBytes?: number,
  ): Promise<readonly (StoredTimer | undefined)[]> {
    const rows = await this.#calls.read(
      signal,
      (db) =>
        maxBytes === undefined
          ? this.#readEach(db, ids, TIMER_COLUMNS)
          : this.#readUpToBytes(db, ids, maxBytes),
    );
    return rows.map((row) => row && toTimer(row));
  }

  /** Returns the row or undefined for each id. */
  async #readEach(
    db: SqlRunner,
    ids: readonly string[],
    columns: string,
    columnValues?: readonly SqlValue[],
  ): Promise<(SqlRow | undefined)[]> {
    const rows = await this.#rows.read(db, ids.map(bytesOf), columns, columnValues);
    const byId = new Map(rows.map((row) => [textOf(row["id"]), row]));
    return ids.map((id) => byId.get(id.toWellFormed()));
  }

  /**
   * Like `#readEach`, but stops after the row with which the total size reaches `maxBytes`.
   *
   * The first statement returns each row's size, but its data only if that fits in an equal share
   * of `maxBytes`. So small rows need no second statement.
   */
  async #readUpToBytes(
    db: SqlRunner,
    ids: readonly string[],
    maxBytes: number,
  ): Promise<(SqlRow | undefined)[]> {
    const share = Math.min(Math.floor(maxBytes / ids.length), MAX_SQL_INTEGER);
    const rows: (SqlRow | undefined)[] = [];
    const largeIndexes: number[] = [];
    let bytes = 0;
    for (const row of await this.#readEach(db, ids, SIZED_TIMER_COLUMNS, [share])) {
      const size = Number(row?.["size"] ?? 0);
      if (size > share) largeIndexes.push(rows.length);
      rows.push(row);
      bytes += size;
      if (bytes >= maxBytes) break;
    }
    // A large row may have changed in the meantime, so its version is read again with its data.
    const largeIds = largeIndexes.map((index) => ids[index]!);
    const largeRows = await this.#readEach(db, largeIds, TIMER_COLUMNS);
    for (const [position, index] of largeIndexes.entries()) rows[index] = largeRows[position];
    return rows;
  }

  #toRows(timers: readonly StoredTimer[]): Promise<NewRow[]> {
    return Promise.all(timers.map(async ({ id, version, queue, dueAtMs, data }) => ({
      id: bytesOf(id),
      version: bytesOf(version),
      queue_key: await this.keyOf(queue),
      queue: bytesOf(queue),
      due_at: dueAtMs,
      claimed: 0,
      // This must come last, because the condition of `replace` reads it. See `SqlTable.write`.
      data,
    })));
  }

  async claim(claim: TimerClaim, signal: AbortSignal): Promise<ClaimedTimers> {
    const { queues, nowMs, untilMs } = claim;
    // Most claims find nothing due, so check before starting a transaction.
    const dueTimes = await this.#calls.read(signal, (db) => this.#nextDueTimes(db, queues));
    const dueQueues = queues.filter((_, index) => dueTimes[index]! <= nowMs);
    if (dueQueues.length === 0) return toClaimResult([], dueTimes);
    return await this.#calls.write(signal, async (tx) => {
      const budget = { timers: claim.max, bytes: claim.maxBytes };
      const rows: SqlRow[] = [];
      for (const queue of dueQueues) rows.push(...await this.#lockDue(tx, queue, nowMs, budget));
      await this.#rows.update(tx, idsOf(rows), { due_at: untilMs, claimed: 1 });
      const timers = rows.map((row) => ({ ...toTimer(row), dueAtMs: untilMs }));
      return toClaimResult(timers, await this.#nextDueTimes(tx, queues));
    });
  }

  remove(timers: readonly TimerVersion[], signal: AbortSignal): Promise<void> {
    return this.#calls.write(signal, async (tx) => {
      await this.#rows.delete(tx, await this.#lockUnchanged(tx, timers));
    });
  }

  postpone(timers: readonly TimerVersion[], dueAtMs: number, signal: AbortSignal): Promise<void> {
    return this.#calls.write(signal, async (tx) => {
      const ids = await this.#lockUnchanged(tx, timers);
      await this.#rows.update(tx, ids, { due_at: dueAtMs });
    });
  }

  cancel(id: string, signal: AbortSignal): Promise<boolean> {
    return this.#calls.write(signal, async (tx) => {
      const rows = await this.#rows.lock(tx, [bytesOf(id)], "claimed", "wait");
      const unclaimed = rows.filter((row) => Number(row["claimed"]) === 0);
      return await this.#rows.delete(tx, idsOf(unclaimed)) > 0;
    });
  }

  async count(queue: string, signal: AbortSignal, max?: number): Promise<TimerCount> {
    return (await this.countEach([queue], signal, max))[0]!;
  }

  async countEach(
    queues: readonly string[],
    signal: AbortSignal,
    max?: number,
  ): Promise<readonly TimerCount[]> {
    const keys = await this.#keysOf(queues);
    return await this.#calls.read(signal, (db) => countTimers(db, this.#rows.name, keys, max));
  }

  list(
    queue: string,
    range: Parameters<CompanionStore["list"]>[1],
    signal: AbortSignal,
  ): Promise<readonly StoredTimer[]> {
    return this.#listInOrder(queue, range, signal, false);
  }

  listBack(
    queue: string,
    range: Parameters<CompanionStore["list"]>[1],
    signal: AbortSignal,
  ): Promise<readonly StoredTimer[]> {
    return this.#listInOrder(queue, range, signal, true);
  }

  async #listInOrder(
    queue: string,
    { max, maxBytes, after }: Parameters<CompanionStore["list"]>[1],
    signal: AbortSignal,
    backwards: boolean,
  ): Promise<readonly StoredTimer[]> {
    const from = after && [after.dueAtMs, bytesOf(after.id)] as const;
    const range = { from, untilMs: Number.MAX_SAFE_INTEGER, max, backwards };
    const rows = await this.#calls.read(signal, (db) => {
      if (maxBytes === undefined) return this.#readPage(db, queue, TIMER_COLUMNS, range);
      if (this.#dialect === "mysql") return this.#readInGrowingPages(db, queue, range, maxBytes);
      return this.#readPageUpToBytes(db, queue, range, maxBytes);
    });
    return rows.map(toTimer);
  }

  /** Seeks through the index from one queue to the next, so it reads only one row per queue. */
  queues(signal: AbortSignal): Promise<readonly string[]> {
    const sql = `SELECT queue_key, queue FROM ${this.#rows.name} WHERE queue_key > ? ` +
      "ORDER BY queue_key LIMIT 1";
    return this.#calls.read(signal, async (db) => {
      const queues: string[] = [];
      for (let key: Uint8Array = Uint8Array.of(0); !signal.aborted;) {
        const [row] = await queryStoreRows(db, sql, [key]);
        if (row === undefined) break;
        queues.push(textOf(row["queue"]));
        key = row["queue_key"] as Uint8Array;
      }
      return queues;
    });
  }

  #keysOf(queues: readonly string[]): Promise<Uint8Array[]> {
    return Promise.all(queues.map((queue) => this.keyOf(queue)));
  }

  async #nextDueTimes(db: SqlRunner, queues: readonly string[]): Promise<number[]> {
    return await readNextDueTimes(db, this.#rows.name, await this.#keysOf(queues));
  }

  /**
   * Locks a queue's due timers in order, as long as they fit in `budget`, and deducts them from it.
   * Timers that another transaction has locked are skipped.
   */
  async #lockDue(tx: SqlRunner, queue: string, nowMs: number, budget: Budget): Promise<SqlRow[]> {
    const acceptedRows = new Map<string, SqlRow>();
    let from: SortPosition | undefined;
    while (budget.timers > 0 && budget.bytes > 0) {
      const range = { from, untilMs: nowMs, max: budget.timers };
      const page = await this.#readPage(tx, queue, "due_at, LENGTH(data) AS size", range);
      let bytes = 0;
      // Keep a row if the rows before it leave any room, so the last row may exceed the budget.
      const candidates = page.filter(({ size }) => {
        const hasRoom = bytes < budget.bytes;
        bytes += Number(size);
        return hasRoom;
      });
      const lockedRows = await this.#rows.lock(tx, idsOf(candidates), TIMER_COLUMNS, "skip");
      const byId = new Map(lockedRows.map((row) => [textOf(row["id"]), row]));
      for (const id of idsOf(candidates).map(textOf)) {
        const row = byId.get(id);
        // The row may have changed or moved to another queue since the read without a lock.
        if (row === undefined || Number(row["due_at"]) > nowMs) continue;
        if (textOf(row["queue"]) !== queue.toWellFormed()) continue;
        acceptedRows.set(id, row);
        budget.timers--;
        budget.bytes -= (row["data"] as Uint8Array).length;
      }
      const isLastPage = page.length < range.max;
      const hasTriedWholePage = candidates.length === page.length;
      if (isLastPage && hasTriedWholePage) break;
      from = [Number(candidates.at(-1)!["due_at"]), idsOf(candidates).at(-1)!];
    }
    return [...acceptedRows.values()];
  }

  /** Reads a queue's timers in order, without a lock. */
  async #readPage(
    db: SqlRunner,
    queue: string,
    columns: string,
    range: Range,
  ): Promise<readonly SqlRow[]> {
    return await queryStoreRows(db, ...await this.#pageQuery(queue, columns, range));
  }

  /** Like `#readPage`, but stops after the timer with which the total size reaches `maxBytes`. */
  async #readPageUpToBytes(
    db: SqlRunner,
    queue: string,
    range: Range,
    maxBytes: number,
  ): Promise<readonly SqlRow[]> {
    const [pageSql, values] = await this.#pageQuery(queue, "due_at, LENGTH(data) AS size", range);
    // The running total of the sizes, without the row's own size.
    const bytesBeforeSql = `SUM(size) OVER (ORDER BY ${sortOrder(range)} ` +
      "ROWS UNBOUNDED PRECEDING) - size";
    const sumSql =
      `SELECT id AS page_id, ${bytesBeforeSql} AS bytes_before FROM (${pageSql}) AS sized`;
    const sql = `SELECT id, ${TIMER_COLUMNS} FROM (${sumSql}) AS summed ` +
      `JOIN ${this.#rows.name} ON id = page_id WHERE bytes_before < ? ORDER BY ${sortOrder(range)}`;
    return await queryStoreRows(db, sql, [...values, Math.min(maxBytes, Number.MAX_SAFE_INTEGER)]);
  }

  /**
   * Like `#readPageUpToBytes`, for MySQL, which reads all of a row's data to learn its length. One
   * page of hundreds of large job records would take seconds, although only a few are returned.
   */
  async #readInGrowingPages(
    db: SqlRunner,
    queue: string,
    range: Range,
    maxBytes: number,
  ): Promise<readonly SqlRow[]> {
    const rows: SqlRow[] = [];
    let { from } = range;
    let remainingBytes = maxBytes;
    for (let pageSize = FIRST_PAGE_SIZE;; pageSize *= PAGE_GROWTH) {
      const max = Math.min(pageSize, range.max - rows.length);
      const page = await this.#readPageUpToBytes(
        db,
        queue,
        { ...range, from, max },
        remainingBytes,
      );
      for (const row of page) {
        rows.push(row);
        remainingBytes -= (row["data"] as Uint8Array).length;
        from = [Number(row["due_at"]), row["id"] as Uint8Array];
      }
      if (page.length < max || rows.length >= range.max || remainingBytes <= 0) return rows;
    }
  }

  async #pageQuery(
    queue: string,
    columns: string,
    range: Range,
  ): Promise<[sql: string, values: SqlValue[]]> {
    const { from, untilMs, max, backwards } = range;
    const key = await this.keyOf(queue);
    const operator = backwards ? "<" : ">";
    // With `queue_key = ?`, MariaDB reads from one end of the queue instead of seeking to the
    // position, so the equality is written as a range.
    const queueOrder = backwards ? "queue_key DESC" : "queue_key";
    const mustSeek = backwards || from !== undefined;
    const [queueCondition, order, keys] = mustSeek && this.#dialect === "mysql"
      ? ["queue_key >= ? AND queue_key <= ?", `${queueOrder}, ${sortOrder(range)}`, [key, key]]
      : ["queue_key = ?", sortOrder(range), [key]];
    const conditions = [queueCondition];
    const values: SqlValue[] = [...keys];
    // Given two upper bounds, SQLite seeks to only one. So when reading backwards from a position,
    // leave out the bound on `due_at`.
    if (!backwards || !from) {
      conditions.push("due_at <= ?");
      values.push(untilMs);
    }
    // To seek in the index among timers with the same due time, MySQL needs the comparison spelled
    // out with `OR`, while the other databases need a row comparison.
    if (from && this.#dialect === "mysql") {
      conditions.push(`(due_at ${operator} ? OR (due_at = ? AND id ${operator} ?))`);
      values.push(from[0], ...from);
    } else if (from) {
      conditions.push(`(due_at, id) ${operator} (?, ?)`);
      values.push(...from);
    }
    const sql = `SELECT id, ${columns} FROM ${this.#rows.name} ` +
      `WHERE ${conditions.join(" AND ")} ORDER BY ${order} LIMIT ?`;
    return [sql, [...values, Math.min(max, Number.MAX_SAFE_INTEGER)]];
  }

  /** Locks the timers' rows, and returns the ids of the rows that still have the given version. */
  async #lockUnchanged(tx: SqlRunner, timers: readonly TimerVersion[]): Promise<Uint8Array[]> {
    return matchingIdsOf(await this.#lockVersions(tx, timers), timers);
  }

  #lockVersions(tx: SqlRunner, timers: readonly TimerVersion[]): Promise<SqlRow[]> {
    return this.#rows.lock(tx, timers.map(({ id }) => bytesOf(id)), "version", "wait");
  }
}

/** Returns the ids of the rows that have the id and version of one of the timers. */
function matchingIdsOf(rows: readonly SqlRow[], timers: readonly TimerVersion[]): Uint8Array[] {
  const expected = new Set(timers.map(({ id, version }) => `${version}\n${id.toWellFormed()}`));
  return idsOf(rows.filter(({ id, version }) => expected.has(`${textOf(version)}\n${textOf(id)}`)));
}

function placeholderOf({ id, queue }: TimerVersion): StoredTimer {
  return { id, queue, version: PLACEHOLDER_VERSION, dueAtMs: 0, data: Uint8Array.of(0) };
}

function sortOrder({ backwards }: Range): string {
  return backwards ? "due_at DESC, id DESC" : "due_at, id";
}

function toClaimResult(timers: readonly StoredTimer[], dueTimes: readonly number[]): ClaimedTimers {
  const nextDueAtMs = Math.min(...dueTimes);
  return nextDueAtMs === Infinity ? { timers } : { timers, nextDueAtMs };
}

function toTimer(row: SqlRow): StoredTimer {
  const { buffer, byteOffset, length } = row["data"] as Uint8Array;
  return {
    id: textOf(row["id"]),
    version: textOf(row["version"]),
    queue: textOf(row["queue"]),
    dueAtMs: Number(row["due_at"]),
    data: new Uint8Array(buffer, byteOffset, length),
  };
}
