/**
 * Tracks how long the messages of each key (such as a tenant) occupy a handler slot, and finds the
 * keys that are _slow_ compared with others. `Shares` uses this to keep long jobs from taking every
 * slot of a fair worker. A _run_ is one execution of a handler.
 *
 * @module
 */

import { BoundedMap } from "../../../internal/util/bounded_map.ts";
import type { ActiveDelivery } from "../../../runtime/delivery/active_delivery.ts";
import { type Key, MAX_KEYS } from "./turns.ts";

/** A slow key's mean run takes at least this long, and `SLOW_FACTOR` times a quick key's mean. */
const MIN_SLOW_RUN_MS = 1_000;
const SLOW_FACTOR = 4;

/** A key needs this many runs before it can count as slow. */
export const MIN_RUNS = 3;
/** The statistics cover roughly this many recent runs, because older runs fade out. */
const MAX_RUNS = 48;

export interface Runs {
  readonly count: number;
  readonly meanMs: number;
  readonly variance: number;
  /** How many of the latest runs in a row took at least `MIN_SLOW_RUN_MS`. */
  readonly slowInARow: number;
  /** The fraction of a slot that the latest message occupied. It is below 1 in a batch. */
  readonly slots: number;
  /** When the latest run finished, by `Clock.elapsed`. */
  readonly endedAtMs: number;
}

const NO_RUNS: Runs = { count: 0, meanMs: 0, variance: 0, slowInARow: 0, slots: 1, endedAtMs: 0 };

/** The run statistics of one fair worker, by key. Failed runs count too. */
export class Durations {
  /** False until some run has taken `MIN_SLOW_RUN_MS`. No key can be slow before that. */
  hasLongRuns = false;
  readonly #runsByKey: Map<Key, Runs> = new BoundedMap(MAX_KEYS);

  /** Records a run that has just finished. `nowMs` is by `Clock.elapsed`. */
  add(active: ActiveDelivery, nowMs: number): void {
    const { key } = active.placement;
    const runs = addRun(this.#runsByKey.get(key) ?? NO_RUNS, active, nowMs);
    this.#runsByKey.set(key, runs);
    this.hasLongRuns ||= runs.slowInARow > 0;
  }

  meanMsOf(key: Key): number | undefined {
    return this.#runsByKey.get(key)?.meanMs;
  }

  /**
   * Returns the statistics of these keys. A handler may hang for a long time, so a run in progress
   * is included once it has lasted both `MIN_SLOW_RUN_MS` and its key's mean.
   */
  of(keys: readonly Key[], deliveries: Iterable<ActiveDelivery>, nowMs: number): Map<Key, Runs> {
    const runsByKey = new Map(keys.map((key) => [key, this.#runsByKey.get(key) ?? NO_RUNS]));
    for (const active of deliveries) {
      const { key } = active.placement;
      const runs = runsByKey.get(key);
      if (runs === undefined || active.state !== "running") continue;
      if (slotTimeMs(active, nowMs) < Math.max(MIN_SLOW_RUN_MS, runs.meanMs)) continue;
      runsByKey.set(key, addRun(runs, active, nowMs));
    }
    return runsByKey;
  }

  /**
   * Returns the lowest mean among the keys. Returns 0 if any key may be quick, because it has no
   * runs or its last run was short.
   */
  quickestMsOf(keys: readonly Key[], deliveries: Iterable<ActiveDelivery>, nowMs: number): number {
    let quickestMs = Infinity;
    for (const [key, includingUnfinished] of this.of(keys, deliveries, nowMs)) {
      // Prefer the finished runs, so that one hanging handler does not make a quick key look slow.
      const { meanMs, slowInARow } = this.#runsByKey.get(key) ?? includingUnfinished;
      if (slowInARow === 0) return 0;
      quickestMs = Math.min(quickestMs, meanMs);
    }
    return quickestMs;
  }
}

/**
 * Returns the keys that are slow compared with a quick key. Tenants with the same mix of short and
 * long jobs have different means by chance, and more tenants produce larger outliers. So the means
 * must also differ by several standard errors, and that threshold grows with the number of keys.
 */
export function slowAmong(runsByKey: ReadonlyMap<Key, Runs>, quickKeyRuns: Runs): Map<Key, Runs> {
  const eligible = [...runsByKey].filter(([, { count }]) => count >= MIN_RUNS);
  const meanVariance = eligible.reduce((sum, [, { variance }]) => sum + variance, 0) /
    eligible.length;
  const minStandardErrors = 2 + Math.log10(runsByKey.size);
  return new Map(eligible.filter(([, { count, meanMs, variance }]) => {
    if (meanMs < Math.max(MIN_SLOW_RUN_MS, SLOW_FACTOR * quickKeyRuns.meanMs)) return false;
    const standardErrorMs = Math.sqrt(
      Math.max(variance, meanVariance) * (1 / count + 1 / quickKeyRuns.count),
    );
    return meanMs - quickKeyRuns.meanMs >= minStandardErrors * standardErrorMs;
  }));
}

/** Adds a run by Welford's method. Capping `count` turns the results into moving averages. */
function addRun(runs: Runs, active: ActiveDelivery, nowMs: number): Runs {
  const runMs = slotTimeMs(active, nowMs);
  const count = Math.min(MAX_RUNS, runs.count + 1);
  const meanMs = runs.meanMs + (runMs - runs.meanMs) / count;
  return {
    count,
    meanMs,
    variance: runs.variance + ((runMs - runs.meanMs) * (runMs - meanMs) - runs.variance) / count,
    slowInARow: runMs >= MIN_SLOW_RUN_MS ? runs.slowInARow + 1 : 0,
    slots: slotFraction(active),
    endedAtMs: nowMs,
  };
}

function slotTimeMs(active: ActiveDelivery, nowMs: number): number {
  return (nowMs - active.startedAtMs) * slotFraction(active);
}

/** The messages of a batch share one slot. Assume a full batch, as is usual during a backlog. */
function slotFraction({ placement }: ActiveDelivery): number {
  return 1 / (placement.batchRoute?.maxSize ?? 1);
}
