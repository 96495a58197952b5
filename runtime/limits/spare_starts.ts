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

/**
 * One queue's spare starts of a shared limit without a key. The queue makes one booking at a time, so
 * `keep` always returns starts of the last `take`.
 */
export class SpareStarts {
  readonly lifetimeMs: number;
  readonly #clock: Clock;
  #count = 0;
  /** When the store granted the oldest of them, by `Clock.elapsed`. They all expire with that one. */
  #grantedAtMs = -Infinity;

  constructor(clock: Clock, perMs: number) {
    this.#clock = clock;
    this.lifetimeMs = Math.min(Math.floor(LIFETIME.fraction * perMs), LIFETIME.maxMs);
  }

  get count(): number {
    return this.#clock.elapsed() - this.#grantedAtMs <= this.lifetimeMs ? this.#count : 0;
  }

  /** Takes up to `wanted` starts: the spare ones, and then those that `fromStore` grants. */
  async take(wanted: number, fromStore: (count: number) => Promise<number>): Promise<number> {
    const { count } = this;
    this.#count = Math.max(0, count - wanted);
    if (count >= wanted) return wanted;
    const newCount = await fromStore(wanted - count);
    if (count === 0) this.#grantedAtMs = this.#clock.elapsed();
    return count + newCount;
  }

  /** Keeps starts that were taken, but not used. */
  keep(count: number): void {
    this.#count += count;
  }
}
