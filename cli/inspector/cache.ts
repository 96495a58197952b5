/**
 * A small in-memory cache for state that the inspector keeps between requests.
 *
 * @module
 */

import type { Clock } from "@bq/core";

/** How long an entry lives after it was last set. */
export const CACHE_TTL_MS: number = 15 * 60_000;

interface Entry<Value> {
  readonly value: Value;
  readonly weight: number;
  readonly atMs: number;
}

/**
 * A cache limited by age, count and total _weight_, a size that the caller gives for each value.
 * The oldest entries are evicted first, and reading an entry does not renew it. The newest entry is
 * kept even if it alone exceeds `maxWeight`.
 */
export class ExpiringCache<Value> {
  /** Ordered oldest first, because `set` deletes a key before it inserts it. */
  readonly #entries: Map<string, Entry<Value>> = new Map();
  readonly #clock: Clock;
  readonly #maxCount: number;
  readonly #maxWeight: number;
  #totalWeight: number = 0;

  constructor(clock: Clock, maxCount: number, maxWeight: number = Infinity) {
    this.#clock = clock;
    this.#maxCount = maxCount;
    this.#maxWeight = maxWeight;
  }

  get(key: string): Value | undefined {
    this.#evict();
    return this.#entries.get(key)?.value;
  }

  set(key: string, value: Value, weight: number = 0): void {
    this.delete(key);
    this.#entries.set(key, { value, weight, atMs: this.#clock.elapsed() });
    this.#totalWeight += weight;
    this.#evict();
  }

  delete(key: string): void {
    this.#totalWeight -= this.#entries.get(key)?.weight ?? 0;
    this.#entries.delete(key);
  }

  clear(): void {
    this.#entries.clear();
    this.#totalWeight = 0;
  }

  #evict(): void {
    for (const [key, { atMs }] of this.#entries) {
      const { size } = this.#entries;
      const isOverLimit = size > this.#maxCount ||
        (size > 1 && this.#totalWeight > this.#maxWeight);
      if (!isOverLimit && this.#clock.elapsed() - atMs < CACHE_TTL_MS) return;
      this.delete(key);
    }
  }
}
