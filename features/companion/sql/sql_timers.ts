/**
 * The timers of a companion in a table.
 *
 * @module
 */

import type { SqlExecutor, SqlRow, SqlRunner, SqlValue } from "../../../internal/sql/executor.ts";
import { storeRows } from "../../../internal/sql/names.ts";
import type { SqlCalls } from "./sql_calls.ts";
import { countsOf, KEY_BYTES, nextTimes } from "./sql_heads.ts";
import { bytesOf, idsOf, type NewRow, type Rows, textOf } from "./sql_rows.ts";
import type {
  ClaimedTimers,
  CompanionStore,
  StoredTimer,
  TimerClaim,
  TimerCount,
  TimerSwap,
  TimerVersion,
} from "../store/store.ts";

const COLUMNS = "version, queue, due_at, data";

/** A place in the order of a queue: `due_at` and `id`. */
type Position = readonly [dueAtMs: number, id: Uint8Array];

/** The first `max` timers after a position that are due by `untilMs`. */
interface Range {
  readonly from: Position | undefined;
  readonly untilMs: number;
  readonly max: number;
  readonly backwards?: boolean;
}

/** The room that a claim has left. */
interface Room {
  timers: number;
  bytes: number;
}

/** The part of a store that keeps timers. */
export class SqlTimers {
  readonly #calls: SqlCalls;
  readonly #rows: Rows;
  readonly #dialect: SqlExecutor["dialect"];
  readonly #keys: Map<string, Promise<Uint8Array>> = new Map();

  constructor(calls: SqlCalls, rows: Rows, dialect: SqlExecutor["dialect"]) {
    this.#dialect = dialect;
    this.#calls = calls;
    this.#rows = rows;
  }

  /** Returns the first 16 bytes of the SHA-256 of a queue's name. The name itself may be too long for an index. */
  protected keyOf(queue: string): Promise<Uint8Array> {
    if (!this.#keys.has(queue)) {
      const digest = crypto.subtle.digest("SHA-256", new TextEncoder().encode(queue));
      this.#keys.set(queue, digest.then((hash) => new Uint8Array(hash).slice(0, KEY_BYTES)));
    }
    return this.#keys.get(queue)!;
  }

  async put(timers: readonly StoredTimer[], signal: AbortSignal): Promise<void> {
    const rows = await this.#rowsOf(timers);
    await this.#calls.write(signal, (tx) => this.#rows.write(tx, rows));
  }

  swap(swaps: readonly TimerSwap[], signal: AbortSignal): Promise<readonly boolean[]> {
    const guards = swaps.map(({ expected, timers }) => expected ?? timers[0]!);
    const created = swaps.flatMap(({ expected, timers }) => expected ? [] : [timers[0]!]);
    return this.#calls.write(signal, async (tx) => {
      // A missing row cannot be locked. So it is inserted first, and its version shows whose insert it was.
      await this.#rows.write(tx, await this.#rowsOf(created), "keep");
      const current = new Set((await this.#lockCurrent(tx, guards)).map(textOf));
      const holds = guards.map(({ id }) => current.has(id.toWellFormed()));
      const rest = swaps.filter((_, at) => holds[at])
        .flatMap(({ expected, timers }) => timers.slice(expected ? 0 : 1));
      await this.#rows.write(tx, await this.#rowsOf(rest));
      return holds;
    });
  }

  async find(
    ids: readonly string[],
    signal: AbortSignal,
  ): Promise<readonly (StoredTimer | undefined)[]> {
    const rows = await this.#calls.read(
      signal,
      (db) => this.#rows.read(db, ids.map(bytesOf), COLUMNS),
    );
    const byId = new Map(rows.map(timerOf).map((timer) => [timer.id, timer]));
    return ids.map((id) => byId.get(id.toWellFormed()));
  }

  #rowsOf(timers: readonly StoredTimer[]): Promise<NewRow[]> {
    return Promise.all(timers.map(async ({ id, version, queue, dueAtMs, data }) => ({
      id: bytesOf(id),
      version: bytesOf(version),
      queue_key: await this.keyOf(queue),
      queue: bytesOf(queue),
      due_at: dueAtMs,
      claimed: 0,
      data,
    })));
  }

  async claim(claim: TimerClaim, signal: AbortSignal): Promise<ClaimedTimers> {
    const { queues, nowMs, untilMs } = claim;
    // Most claims find nothing, and need no transaction.
    const times = await this.#calls.read(signal, (db) => this.#nextTimes(db, queues));
    const due = queues.filter((_, at) => times[at]! <= nowMs);
    if (due.length === 0) return answerOf([], times);
    return await this.#calls.write(signal, async (tx) => {
      const room = { timers: claim.max, bytes: claim.maxBytes };
      const rows: SqlRow[] = [];
      for (const queue of due) rows.push(...await this.#lockDue(tx, queue, nowMs, room));
      await this.#rows.update(tx, idsOf(rows), { due_at: untilMs, claimed: 1 });
      const timers = rows.map((row) => ({ ...timerOf(row), dueAtMs: untilMs }));
      return answerOf(timers, await this.#nextTimes(tx, queues));
    });
  }

  remove(timers: readonly TimerVersion[], signal: AbortSignal): Promise<void> {
    return this.#calls.write(signal, async (tx) => {
      await this.#rows.delete(tx, await this.#lockCurrent(tx, timers));
    });
  }

  postpone(timers: readonly TimerVersion[], dueAtMs: number, signal: AbortSignal): Promise<void> {
    return this.#calls.write(signal, async (tx) => {
      const ids = await this.#lockCurrent(tx, timers);
      await this.#rows.update(tx, ids, { due_at: dueAtMs });
    });
  }

  cancel(id: string, signal: AbortSignal): Promise<boolean> {
    return this.#calls.write(signal, async (tx) => {
      const rows = await this.#rows.lock(tx, [bytesOf(id)], "claimed", "wait");
      const waiting = rows.filter((row) => Number(row["claimed"]) === 0);
      return await this.#rows.delete(tx, idsOf(waiting)) > 0;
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
    return await this.#calls.read(signal, (db) => countsOf(db, this.#rows.name, keys, max));
  }

  list(
    queue: string,
    range: Parameters<CompanionStore["list"]>[1],
    signal: AbortSignal,
  ): Promise<readonly StoredTimer[]> {
    return this.#inOrder(queue, range, signal, false);
  }

  listBack(
    queue: string,
    range: Parameters<CompanionStore["list"]>[1],
    signal: AbortSignal,
  ): Promise<readonly StoredTimer[]> {
    return this.#inOrder(queue, range, signal, true);
  }

  async #inOrder(
    queue: string,
    { max, maxBytes, after }: Parameters<CompanionStore["list"]>[1],
    signal: AbortSignal,
    backwards: boolean,
  ): Promise<readonly StoredTimer[]> {
    const from = after && [after.dueAtMs, bytesOf(after.id)] as const;
    const range = { from, untilMs: Number.MAX_SAFE_INTEGER, max, backwards };
    const rows = await this.#calls.read(
      signal,
      (db) =>
        maxBytes === undefined
          ? this.#page(db, queue, COLUMNS, range)
          : this.#fittingPage(db, queue, range, maxBytes),
    );
    return rows.map(timerOf);
  }

  /** Steps through the index from queue to queue, and so reads no other row. */
  queues(signal: AbortSignal): Promise<readonly string[]> {
    const sql = `SELECT queue_key, queue FROM ${this.#rows.name} WHERE queue_key > ? ` +
      "ORDER BY queue_key LIMIT 1";
    return this.#calls.read(signal, async (db) => {
      const queues: string[] = [];
      for (let key: Uint8Array = Uint8Array.of(0); !signal.aborted;) {
        const [row] = await storeRows(db, sql, [key]);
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

  async #nextTimes(db: SqlRunner, queues: readonly string[]): Promise<number[]> {
    return await nextTimes(db, this.#rows.name, await this.#keysOf(queues));
  }

  /** Locks the due timers of a queue that fit, in order. It goes past those that another claim has. */
  async #lockDue(tx: SqlRunner, queue: string, nowMs: number, room: Room): Promise<SqlRow[]> {
    const taken = new Map<string, SqlRow>();
    let from: Position | undefined;
    while (room.timers > 0 && room.bytes > 0) {
      const range = { from, untilMs: nowMs, max: room.timers };
      const page = await this.#page(tx, queue, "due_at, LENGTH(data) AS size", range);
      let bytes = 0;
      const fitting = page.filter(({ size }) =>
        (bytes += Number(size)) - Number(size) < room.bytes
      );
      const locked = await this.#rows.lock(tx, idsOf(fitting), COLUMNS, "skip");
      const byId = new Map(locked.map((row) => [textOf(row["id"]), row]));
      for (const id of idsOf(fitting).map(textOf)) {
        const row = byId.get(id);
        // It may have changed between the two reads.
        if (row === undefined || Number(row["due_at"]) > nowMs) continue;
        if (textOf(row["queue"]) !== queue.toWellFormed()) continue;
        taken.set(id, row);
        room.timers--;
        room.bytes -= (row["data"] as Uint8Array).length;
      }
      if (page.length < range.max && fitting.length === page.length) break;
      from = [Number(fitting.at(-1)!["due_at"]), idsOf(fitting).at(-1)!];
    }
    return [...taken.values()];
  }

  /** Reads timers of a queue in order, without a lock. */
  async #page(
    db: SqlRunner,
    queue: string,
    columns: string,
    range: Range,
  ): Promise<readonly SqlRow[]> {
    return await storeRows(db, ...await this.#pageQuery(queue, columns, range));
  }

  /** Reads them up to the one whose data reaches `maxBytes`. */
  async #fittingPage(
    db: SqlRunner,
    queue: string,
    range: Range,
    maxBytes: number,
  ): Promise<readonly SqlRow[]> {
    const [page, values] = await this.#pageQuery(queue, "due_at, LENGTH(data) AS size", range);
    const before = `SUM(size) OVER (ORDER BY ${orderOf(range)} ROWS UNBOUNDED PRECEDING) - size`;
    const summed = `SELECT id AS page_id, ${before} AS bytes_before FROM (${page}) AS sized`;
    const sql = `SELECT id, ${COLUMNS} FROM (${summed}) AS summed ` +
      `JOIN ${this.#rows.name} ON id = page_id WHERE bytes_before < ? ORDER BY ${orderOf(range)}`;
    return await storeRows(db, sql, [...values, Math.min(maxBytes, Number.MAX_SAFE_INTEGER)]);
  }

  async #pageQuery(
    queue: string,
    columns: string,
    range: Range,
  ): Promise<[sql: string, values: SqlValue[]]> {
    const { from, untilMs, max, backwards } = range;
    const key = await this.keyOf(queue);
    const past = backwards ? "<" : ">";
    // Given `queue_key = ?`, MariaDB reads from one end of the queue, and not from the position.
    const byQueue = backwards ? "queue_key DESC" : "queue_key";
    const [ofQueue, order, keys] = (backwards || from) && this.#dialect === "mysql"
      ? ["queue_key >= ? AND queue_key <= ?", `${byQueue}, ${orderOf(range)}`, [key, key]]
      : ["queue_key = ?", orderOf(range), [key]];
    const conditions = [ofQueue];
    const values: SqlValue[] = [...keys];
    // Of two upper bounds, SQLite seeks to only one, so that must be the position.
    if (!backwards || !from) {
      conditions.push("due_at <= ?");
      values.push(untilMs);
    }
    // Among timers of one time, MySQL seeks only by the long form, and the others only by a comparison of rows.
    if (from && this.#dialect === "mysql") {
      conditions.push(`(due_at ${past} ? OR (due_at = ? AND id ${past} ?))`);
      values.push(from[0], ...from);
    } else if (from) {
      conditions.push(`(due_at, id) ${past} (?, ?)`);
      values.push(...from);
    }
    const sql = `SELECT id, ${columns} FROM ${this.#rows.name} ` +
      `WHERE ${conditions.join(" AND ")} ORDER BY ${order} LIMIT ?`;
    return [sql, [...values, Math.min(max, Number.MAX_SAFE_INTEGER)]];
  }

  /** Locks timers, and returns the ids of those that still have their version. */
  async #lockCurrent(tx: SqlRunner, timers: readonly TimerVersion[]): Promise<Uint8Array[]> {
    const given = new Set(timers.map(({ id, version }) => `${version}\n${id.toWellFormed()}`));
    const rows = await this.#rows.lock(tx, timers.map(({ id }) => bytesOf(id)), "version", "wait");
    return idsOf(rows.filter(({ id, version }) => given.has(`${textOf(version)}\n${textOf(id)}`)));
  }
}

function orderOf({ backwards }: Range): string {
  return backwards ? "due_at DESC, id DESC" : "due_at, id";
}

function answerOf(timers: readonly StoredTimer[], times: readonly number[]): ClaimedTimers {
  const nextDueAtMs = Math.min(...times);
  return nextDueAtMs === Infinity ? { timers } : { timers, nextDueAtMs };
}

function timerOf(row: SqlRow): StoredTimer {
  const { buffer, byteOffset, length } = row["data"] as Uint8Array;
  return {
    id: textOf(row["id"]),
    version: textOf(row["version"]),
    queue: textOf(row["queue"]),
    dueAtMs: Number(row["due_at"]),
    data: new Uint8Array(buffer, byteOffset, length),
  };
}
