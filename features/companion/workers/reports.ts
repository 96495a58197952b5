/**
 * Reads the reports of workers. Those of a large fleet have megabytes, so an operation reads them once.
 *
 * @module
 */

import { orUndefined } from "../../../core/thrown.ts";
import type { TimerSource } from "../timers/waiting_timers.ts";
import { ROW_LIFE_MS, SILENT_MS, type WorkerRow } from "./worker_row.ts";

/** The rows of one reading, each kind by name. */
export interface Reports {
  readonly all: readonly WorkerRow[];
  readonly live: readonly WorkerRow[];
  /** Those that have stopped reporting in the last five minutes, without a clean stop. */
  readonly silent: readonly WorkerRow[];
  /** The time of the reading, in Unix milliseconds. */
  readonly atMs: number;
}

/** Reads the rows of the workers that were alive within the last `withinMs` milliseconds, five minutes or more. */
export async function reportsOf(
  source: TimerSource,
  withinMs: number = SILENT_MS,
): Promise<Reports> {
  const atMs = Math.floor(source.host.clock.now());
  const all = await rowsAt(source, atMs - withinMs);
  const endedBy = (ms: number) => (row: WorkerRow): boolean => row.seenAtMs + ROW_LIFE_MS <= ms;
  const [hasEnded, isForgotten] = [endedBy(atMs), endedBy(atMs - SILENT_MS)];
  return {
    all,
    live: all.filter((row) => !hasEnded(row)),
    silent: all.filter((row) => hasEnded(row) && !isForgotten(row)),
    atMs,
  };
}

/** Returns the rows of the workers that were alive at a time in Unix milliseconds, or later. */
export async function rowsAt(
  { calls, names }: TimerSource,
  atMs: number,
): Promise<readonly WorkerRow[]> {
  const rows = await calls.call(
    "list the workers",
    (store, signal) => store.workers(atMs, signal),
  );
  return rows.flatMap((row) => orUndefined(() => JSON.parse(row) as WorkerRow) ?? [])
    .filter(({ v, scope }) => v === 1 && scope === names.scope)
    .sort((a, b) => a.name.localeCompare(b.name) || a.sinceMs - b.sinceMs);
}
