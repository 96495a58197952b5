/**
 * A small store in memory that forgets by age, count and weight.
 *
 * @module
 */

import type { Clock } from "@bq/core";

/** How long a shelf keeps a value, in milliseconds. */
export const KEPT_MS: number = 15 * 60_000;

interface Entry<Value> {
  readonly value: Value;
  readonly weight: number;
  readonly atMs: number;
}

/** Keeps the newest values. */
export class Shelf<Value> {
  readonly #entries: Map<string, Entry<Value>> = new Map();
  readonly #clock: Clock;
  readonly #maxCount: number;
  readonly #maxWeight: number;
  #weight: number = 0;

  constructor(clock: Clock, maxCount: number, maxWeight: number = Infinity) {
    this.#clock = clock;
    this.#maxCount = maxCount;
    this.#maxWeight = maxWeight;
  }

  get(key: string): Value | undefined {
    this.#sweep();
    return this.#entries.get(key)?.value;
  }

  set(key: string, value: Value, weight: number = 0): void {
    this.delete(key);
    this.#entries.set(key, { value, weight, atMs: this.#clock.elapsed() });
    this.#weight += weight;
    this.#sweep();
  }

  delete(key: string): void {
    this.#weight -= this.#entries.get(key)?.weight ?? 0;
    this.#entries.delete(key);
  }

  #sweep(): void {
    for (const [key, { atMs }] of this.#entries) {
      const { size } = this.#entries;
      const full = size > this.#maxCount || (size > 1 && this.#weight > this.#maxWeight);
      if (!full && this.#clock.elapsed() - atMs < KEPT_MS) return;
      this.delete(key);
    }
  }
}
