/**
 * Decides whether the long run's heap, keys and rows level off. It compares the medians of the
 * run's middle and last thirds, so that neither the warm-up nor a passing backlog counts.
 *
 * @module
 */

import type { Ledger } from "../ledger.ts";
import type { Sample } from "./stores.ts";

/**
 * The first third must cover the warm-up. A record is kept for a minute, and can then wait another
 * minute for its removal.
 */
export const MIN_MINUTES_TO_LEVEL_OFF = 6;

export interface Growth {
  readonly name: string;
  readonly middle: number;
  readonly last: number;
  /** How far `last` may exceed `middle`. */
  readonly margin: number;
}

/**
 * The margins allow for noise, and do not depend on the duration, so a longer run finds a smaller
 * leak. In 90 minutes, the medians are 1,800 documents, 270 customers and 90 faults apart.
 */
export function growthOf(
  samples: readonly Sample[],
  heaps: ReturnType<typeof heapsOf>,
  fromMs: number,
  durationMs: number,
): Growth[] {
  const compare = <Point extends { atMs: number }>(
    points: readonly Point[],
    valueOf: (point: Point) => number,
  ): Pick<Growth, "middle" | "last"> => {
    const thirds = Map.groupBy(points, ({ atMs }) => Math.floor(3 * (atMs - fromMs) / durationMs));
    const medianIn = (third: number): number => medianOf(thirds.get(third)?.map(valueOf) ?? []);
    return { middle: medianIn(1), last: medianIn(2) };
  };
  return [
    { name: "heap in KiB", margin: 1_536, ...compare(heaps, ({ kib }) => kib) },
    { name: "Redis keys", margin: 20, ...compare(samples, ({ keys }) => keys) },
    { name: "Redis elements", margin: 500, ...compare(samples, ({ elements }) => elements) },
    { name: "outbox rows", margin: 60, ...compare(samples, ({ outboxRows }) => outboxRows) },
  ];
}

export function heapsOf(ledger: Ledger, worker: number): { atMs: number; kib: number }[] {
  return ledger.of("heap").filter((line) => line.worker === worker)
    .map(({ atMs, bytes }) => ({ atMs, kib: Math.round(bytes / 1_024) }));
}

/** Returns NaN if there are no values. */
function medianOf(values: readonly number[]): number {
  return values.toSorted((a, b) => a - b)[Math.floor(values.length / 2)] ?? NaN;
}
