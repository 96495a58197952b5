/**
 * Reads the status _rows_ that workers write to the companion's store. A large fleet's rows add up
 * to megabytes, so an operation reads them once and passes the result around.
 *
 * @module
 */

import { orUndefined } from "../../../core/thrown.ts";
import type { TimerSource } from "../timers/waiting_timers.ts";
import { type RecentWork, ROW_LIFE_MS, SILENT_MS, type WorkerRow } from "./worker_row.ts";

const NO_RECENT_WORK: RecentWork = { failures: [], longestMs: [], hung: 0, urns: [] };

/** The result of one read. Each list is sorted by the workers' names. */
export interface Reports {
  readonly all: readonly WorkerRow[];
  /** The workers whose row has not expired. */
  readonly live: readonly WorkerRow[];
  /** The workers that stopped reporting in the last five minutes, without a clean shutdown. */
  readonly silent: readonly WorkerRow[];
  /** The time of the read, in Unix milliseconds. */
  readonly atMs: number;
}

/** Reads the rows of workers alive in the last `withinMs`, which must be at least five minutes. */
export async function reportsOf(
  source: TimerSource,
  withinMs: number = SILENT_MS,
): Promise<Reports> {
  const atMs = Math.floor(source.host.clock.now());
  const all = await readWorkerRows(source, atMs - withinMs);
  const expiredBy = (ms: number) => (row: WorkerRow): boolean => row.seenAtMs + ROW_LIFE_MS <= ms;
  const [hasExpired, hasExpiredLongAgo] = [expiredBy(atMs), expiredBy(atMs - SILENT_MS)];
  return {
    all,
    live: all.filter((row) => !hasExpired(row)),
    silent: all.filter((row) => hasExpired(row) && !hasExpiredLongAgo(row)),
    atMs,
  };
}

/** Reads the rows of workers on this broker and prefix that were alive at or after Unix `atMs`. */
export async function readWorkerRows(
  { calls, names }: TimerSource,
  atMs: number,
): Promise<readonly WorkerRow[]> {
  const rows = await calls.call(
    "list the workers",
    (store, signal) => store.workers(atMs, signal),
  );
  return rows.flatMap((row) => orUndefined(() => JSON.parse(row) as WorkerRow) ?? [])
    .filter(({ v, scope }) => v === 1 && scope === names.scope)
    .map(withRecentWork)
    .sort((a, b) => a.name.localeCompare(b.name) || a.sinceMs - b.sinceMs);
}

/** Fills in `recent` and its `urns`, which are missing in rows that were stored before 0.7.0. */
function withRecentWork(row: WorkerRow): WorkerRow {
  const queues = row.queues.map((queue) => ({
    ...queue,
    recent: { ...NO_RECENT_WORK, ...queue.recent },
  }));
  return { ...row, queues };
}
