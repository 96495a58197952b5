/**
 * Reads the first timers of many queues with few statements. Each idle worker does that four times a second.
 *
 * @module
 */

import type { SqlRow, SqlRunner } from "../../../internal/sql/executor.ts";
import { storeRows } from "../../../internal/sql/names.ts";
import type { TimerCount } from "../store/store.ts";

/** The length of a `queue_key`. */
export const KEY_BYTES = 16;

/** The most queues of a statement that has a part for each. */
const MAX_PARTS = 64;
/** A server keeps every text that it has prepared, so a long statement is filled up to a multiple of this number. */
const PART_STEP = 8;
/** No queue has this key. */
const FILLER: Uint8Array = new Uint8Array(KEY_BYTES);
/** For a larger count, PostgreSQL must know the queue when it plans, or it may scan the table for each. */
const MAX_LOOPED_COUNT = 100;

/** Returns the earliest time of each queue, or infinity. */
export async function nextTimes(
  db: SqlRunner,
  table: string,
  keys: readonly Uint8Array[],
): Promise<number[]> {
  const of = (key: string): string => `FROM ${table} WHERE queue_key = ${key}`;
  const rows = db.dialect === "postgres"
    ? await looped(db, keys, (key) => `SELECT due_at ${of(key)} ORDER BY due_at LIMIT 1`)
    : await united(db, keys, `(SELECT MIN(due_at) ${of("?")}) AS due_at`);
  return rows.map((row) => Number(row?.["due_at"] ?? Infinity));
}

/** Counts the timers of each queue, up to `max`. */
export async function countsOf(
  db: SqlRunner,
  table: string,
  keys: readonly Uint8Array[],
  max: number | undefined,
): Promise<TimerCount[]> {
  const first = max === undefined ? "" : ` ORDER BY due_at LIMIT ${max}`;
  const columns = (key: string): string =>
    "COUNT(*) AS timers, MIN(due_at) AS due_at " +
    `FROM (SELECT due_at FROM ${table} WHERE queue_key = ${key}${first}) AS counted`;
  const rows = db.dialect === "postgres" && max !== undefined && max <= MAX_LOOPED_COUNT
    ? await looped(db, keys, (key) => `SELECT ${columns(key)}`)
    : await united(db, keys, columns("?"));
  return rows.map((row) => {
    const count = Number(row!["timers"]);
    if (count === 0) return { count };
    const nextDueAtMs = Number(row!["due_at"]);
    return { count, nextDueAtMs, ...(count === max && { isLowerBound: true }) };
  });
}

/**
 * Runs a query of at most one row for each key, on PostgreSQL. That plans every part of an unprepared statement anew,
 * which costs far more than running it. So the keys are one value, and the statement has one part.
 */
async function looped(
  db: SqlRunner,
  keys: readonly Uint8Array[],
  queryOf: (key: string) => string,
): Promise<(SqlRow | undefined)[]> {
  const all = new Uint8Array(keys.length * KEY_BYTES);
  for (const [at, key] of keys.entries()) all.set(key, at * KEY_BYTES);
  const query = queryOf(`substr(CAST(? AS BYTEA), place, ${KEY_BYTES})`);
  const places = `generate_series(1, CAST(? AS INTEGER), ${KEY_BYTES}) AS place`;
  const rows = await storeRows(db, `SELECT * FROM ${places}, LATERAL (${query}) AS head`, [
    all.length,
    all,
  ]);
  const byPlace = new Map(rows.map((row) => [Number(row["place"]), row]));
  return keys.map((_, at) => byPlace.get(at * KEY_BYTES + 1));
}

/** Selects one row for each key. `columns` is the rest of a `SELECT`, with one placeholder. */
async function united(
  db: SqlRunner,
  keys: readonly Uint8Array[],
  columns: string,
): Promise<SqlRow[]> {
  const rows: SqlRow[] = [];
  for (let from = 0; from < keys.length; from += MAX_PARTS) {
    const piece = keys.slice(from, from + MAX_PARTS);
    const length = piece.length < PART_STEP
      ? piece.length
      : Math.ceil(piece.length / PART_STEP) * PART_STEP;
    const values = Array.from({ length }, (_, at) => piece[at] ?? FILLER);
    const each = values.map((_, at) => `SELECT ${at} AS place, ${columns}`).join(" UNION ALL ");
    rows.push(...(await storeRows(db, `${each} ORDER BY place`, values)).slice(0, piece.length));
  }
  return rows;
}
