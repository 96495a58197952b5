/**
 * Reads the earliest due time and the timer count of many queues in few SQL statements. This must
 * be cheap, because every idle worker polls the due times four times a second.
 *
 * @module
 */

import type { SqlRow, SqlRunner } from "../../../internal/sql/executor.ts";
import { queryStoreRows } from "../../../internal/sql/names.ts";
import type { TimerCount } from "../store/store.ts";

/** The length of the column `queue_key`, a hash of the queue's name. */
export const KEY_BYTES = 16;

/** Maximum number of queues, and so of `SELECT`s, in one `UNION ALL` statement. */
const MAX_UNION_SIZE = 64;
/** Long unions are padded to a multiple of this, as a server keeps every statement it prepares. */
const UNION_SIZE_STEP = 8;
/** The key used for padding. No queue has it. */
const PADDING_KEY: Uint8Array = /* @__PURE__ */ new Uint8Array(KEY_BYTES);
/**
 * The largest `max` for which `countTimers` uses `selectLateral`. Above it, PostgreSQL must know the
 * key when it plans the query, or it may scan the table once per queue.
 */
const MAX_LATERAL_COUNT = 100;

/** Returns the earliest due time of each queue, or `Infinity` for a queue without timers. */
export async function readNextDueTimes(
  db: SqlRunner,
  table: string,
  keys: readonly Uint8Array[],
): Promise<number[]> {
  const from = (key: string): string => `FROM ${table} WHERE queue_key = ${key}`;
  const rows = db.dialect === "postgres"
    ? await selectLateral(db, keys, (key) => `SELECT due_at ${from(key)} ORDER BY due_at LIMIT 1`)
    : await selectUnion(db, keys, `(SELECT MIN(due_at) ${from("?")}) AS due_at`);
  return rows.map((row) => Number(row?.["due_at"] ?? Infinity));
}

/** Returns each queue's earliest due time and number of timers. Counting stops at `max`. */
export async function countTimers(
  db: SqlRunner,
  table: string,
  keys: readonly Uint8Array[],
  max: number | undefined,
): Promise<TimerCount[]> {
  const limit = max === undefined ? "" : ` ORDER BY due_at LIMIT ${max}`;
  const countQuery = (key: string): string =>
    "COUNT(*) AS timers, MIN(due_at) AS due_at " +
    `FROM (SELECT due_at FROM ${table} WHERE queue_key = ${key}${limit}) AS counted`;
  const rows = db.dialect === "postgres" && max !== undefined && max <= MAX_LATERAL_COUNT
    ? await selectLateral(db, keys, (key) => `SELECT ${countQuery(key)}`)
    : await selectUnion(db, keys, countQuery("?"));
  return rows.map((row) => {
    const count = Number(row!["timers"]);
    if (count === 0) return { count };
    const nextDueAtMs = Number(row!["due_at"]);
    return { count, nextDueAtMs, ...(count === max && { isLowerBound: true }) };
  });
}

/**
 * PostgreSQL only: runs a query that returns at most one row, once for each key. PostgreSQL plans
 * every subquery of an unprepared statement from scratch, which costs far more than running it. So
 * the keys are concatenated into one parameter, and a single lateral subquery loops over their
 * 1-based byte offsets (`place`).
 */
async function selectLateral(
  db: SqlRunner,
  keys: readonly Uint8Array[],
  buildQuery: (key: string) => string,
): Promise<(SqlRow | undefined)[]> {
  const packedKeys = new Uint8Array(keys.length * KEY_BYTES);
  for (const [index, key] of keys.entries()) packedKeys.set(key, index * KEY_BYTES);
  const query = buildQuery(`substr(CAST(? AS BYTEA), place, ${KEY_BYTES})`);
  const offsets = `generate_series(1, CAST(? AS INTEGER), ${KEY_BYTES}) AS place`;
  const rows = await queryStoreRows(db, `SELECT * FROM ${offsets}, LATERAL (${query}) AS head`, [
    packedKeys.length,
    packedKeys,
  ]);
  const rowsByOffset = new Map(rows.map((row) => [Number(row["place"]), row]));
  return keys.map((_, index) => rowsByOffset.get(index * KEY_BYTES + 1));
}

/** Selects one row per key. `columns` is the text after `SELECT`, with a `?` for the key. */
async function selectUnion(
  db: SqlRunner,
  keys: readonly Uint8Array[],
  columns: string,
): Promise<SqlRow[]> {
  const rows: SqlRow[] = [];
  for (let start = 0; start < keys.length; start += MAX_UNION_SIZE) {
    const chunk = keys.slice(start, start + MAX_UNION_SIZE);
    const paddedLength = chunk.length < UNION_SIZE_STEP
      ? chunk.length
      : Math.ceil(chunk.length / UNION_SIZE_STEP) * UNION_SIZE_STEP;
    const values = Array.from({ length: paddedLength }, (_, index) => chunk[index] ?? PADDING_KEY);
    const union = values.map((_, i) => `SELECT ${i} AS place, ${columns}`).join(" UNION ALL ");
    rows.push(
      ...(await queryStoreRows(db, `${union} ORDER BY place`, values)).slice(0, chunk.length),
    );
  }
  return rows;
}
