/**
 * How long the messages of each key hold a handler slot, and which keys are slow beside others.
 *
 * @module
 */

import { BoundedMap } from "../../../internal/util/bounded_map.ts";
import type { CompanionLink } from "../../../runtime/delivery/companion_link.ts";
import { type Key, MAX_KEYS } from "./turns.ts";

type ActiveDelivery = Parameters<CompanionLink["ran"]>[0];

/** A key is slow when its runs take so many milliseconds, and so many times as long as those of another key. */
const SLOW_MS = 1_000;
const SLOW_FACTOR = 4;

/** A key is judged over at least and about at most so many runs. */
export const MIN_RUNS = 3;
const MAX_RUNS = 48;

/** The recent runs of one key. */
export interface Runs {
  readonly count: number;
  readonly meanMs: number;
  readonly variance: number;
  /** The number of its last runs that have all taken a second. */
  readonly slowInARow: number;
  /** The part of a slot that its last message has taken. */
  readonly slots: number;
  /** The end of its last run, as a time of `Clock.elapsed`. */
  readonly endedAtMs: number;
}

const NO_RUNS: Runs = { count: 0, meanMs: 0, variance: 0, slowInARow: 0, slots: 1, endedAtMs: 0 };

/** The runs of one fair worker, failed ones included. */
export class Durations {
  /** False until a run has taken a second. No key can be slow before that. */
  hasLongRuns = false;
  readonly #runs: Map<Key, Runs> = new BoundedMap(MAX_KEYS);

  /** Notes a run that ends at a time of `Clock.elapsed`. */
  add(active: ActiveDelivery, nowMs: number): void {
    const { key } = active.placement;
    const runs = withRun(this.#runs.get(key) ?? NO_RUNS, active, nowMs);
    this.#runs.set(key, runs);
    this.hasLongRuns ||= runs.slowInARow > 0;
  }

  meanMsOf(key: Key): number | undefined {
    return this.#runs.get(key)?.meanMs;
  }

  /** Returns the runs of some keys. A handler that still runs counts once it is late, because it may hang for long. */
  of(keys: readonly Key[], deliveries: Iterable<ActiveDelivery>, nowMs: number): Map<Key, Runs> {
    const all = new Map(keys.map((key) => [key, this.#runs.get(key) ?? NO_RUNS]));
    for (const active of deliveries) {
      const { key } = active.placement;
      const runs = all.get(key);
      if (runs === undefined || active.state !== "running") continue;
      if (slotMsOf(active, nowMs) < Math.max(SLOW_MS, runs.meanMs)) continue;
      all.set(key, withRun(runs, active, nowMs));
    }
    return all;
  }

  /** Returns the lowest mean of some keys, or 0 if one may be quick: it is unknown, or its last run was short. */
  quickestMsOf(keys: readonly Key[], deliveries: Iterable<ActiveDelivery>, nowMs: number): number {
    let quickestMs = Infinity;
    for (const [key, withRunning] of this.of(keys, deliveries, nowMs)) {
      // One call that hangs does not make a quick key slow.
      const { meanMs, slowInARow } = this.#runs.get(key) ?? withRunning;
      if (slowInARow === 0) return 0;
      quickestMs = Math.min(quickestMs, meanMs);
    }
    return quickestMs;
  }
}

/**
 * Returns the keys that are slow beside `quick`. Tenants with the same mix of short and long jobs have different
 * means by chance, and the more so the more tenants there are. So the difference must be several standard errors.
 */
export function slowAmong(all: ReadonlyMap<Key, Runs>, quick: Runs): Map<Key, Runs> {
  const known = [...all].filter(([, { count }]) => count >= MIN_RUNS);
  const usualVariance = known.reduce((sum, [, { variance }]) => sum + variance, 0) / known.length;
  const errors = 2 + Math.log10(all.size);
  return new Map(known.filter(([, { count, meanMs, variance }]) => {
    if (meanMs < Math.max(SLOW_MS, SLOW_FACTOR * quick.meanMs)) return false;
    const errorMs = Math.sqrt(Math.max(variance, usualVariance) * (1 / count + 1 / quick.count));
    return meanMs - quick.meanMs >= errors * errorMs;
  }));
}

function withRun(runs: Runs, active: ActiveDelivery, nowMs: number): Runs {
  const ms = slotMsOf(active, nowMs);
  const count = Math.min(MAX_RUNS, runs.count + 1);
  const meanMs = runs.meanMs + (ms - runs.meanMs) / count;
  return {
    count,
    meanMs,
    variance: runs.variance + ((ms - runs.meanMs) * (ms - meanMs) - runs.variance) / count,
    slowInARow: ms >= SLOW_MS ? runs.slowInARow + 1 : 0,
    slots: slotsOf(active),
    endedAtMs: nowMs,
  };
}

function slotMsOf(active: ActiveDelivery, nowMs: number): number {
  return (nowMs - active.startedAtMs) * slotsOf(active);
}

/** The messages of a batch share one slot, and a backlog fills its batches. */
function slotsOf({ placement }: ActiveDelivery): number {
  return 1 / (placement.batchRoute?.maxSize ?? 1);
}
