/**
 * Passes a shared limit's grant on to the worker's next message, if a key's limit has refused the
 * message that it was for. A store gives no refund, and several workers can race for a key's last
 * start, so such refusals would otherwise waste much of a quota for all keys. A store that can book
 * wastes nothing, and so has no spare starts.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";

/**
 * How long a spare start lasts. That must suffice to receive and check another message, but stay a
 * small part of the period, because the store counts each start of the limit that much longer.
 */
const LIFETIME = { fraction: 0.05, maxMs: 250 } as const;

/** Starts that a store has granted, at `atMs` or later, by `Clock.elapsed`. */
export interface Granted {
  readonly count: number;
  readonly atMs: number;
}

/** One queue's spare starts of a shared limit without a key. */
export class SpareStarts {
  readonly lifetimeMs: number;
  readonly #clock: Clock;
  /** The oldest come first. */
  #spares: Granted[] = [];

  constructor(clock: Clock, perMs: number) {
    this.#clock = clock;
    this.lifetimeMs = Math.min(Math.floor(LIFETIME.fraction * perMs), LIFETIME.maxMs);
  }

  get count(): number {
    if (this.#spares.length === 0) return 0;
    const nowMs = this.#clock.elapsed();
    this.#spares = this.#spares.filter(({ atMs }) => nowMs - atMs <= this.lifetimeMs);
    return this.#spares.reduce((sum, { count }) => sum + count, 0);
  }

  /** Takes up to `wanted` starts: the spare ones, and then those that `fromStore` grants. */
  async take(wanted: number, fromStore: (count: number) => Promise<number>): Promise<Granted> {
    const spareCount = Math.min(wanted, this.count);
    const oldestAtMs = this.#spares[0]?.atMs;
    for (let missing = spareCount; missing > 0;) {
      const { count, atMs } = this.#spares.shift()!;
      if (count > missing) this.#spares.unshift({ count: count - missing, atMs });
      missing -= count;
    }
    const newCount = spareCount < wanted ? await fromStore(wanted - spareCount) : 0;
    return { count: spareCount + newCount, atMs: oldestAtMs ?? this.#clock.elapsed() };
  }

  /** Keeps what is left of a grant, of which `usedCount` starts were used. */
  keep({ count, atMs }: Granted, usedCount: number): void {
    if (count <= usedCount) return;
    this.#spares.push({ count: count - usedCount, atMs });
    this.#spares.sort((a, b) => a.atMs - b.atMs);
  }
}
