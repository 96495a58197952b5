/**
 * Decides when a broker's refusal is fatal. A starting broker refuses valid requests, so only a refusal
 * that lasts is fatal.
 *
 * @module
 */

import { BoundedMap } from "../../internal/util/bounded_map.ts";
import type { Clock } from "../../core/clock.ts";

/** A refusal that does not repeat within this time is forgotten, in milliseconds. */
const MAX_AGE_MS = 60_000;
/** Most actions that are remembered; the oldest are forgotten. */
const MAX_ACTIONS = 1_000;

/**
 * Tracks how long the broker has been refusing each action. A starting broker refuses valid
 * requests, so only a lasting refusal is fatal.
 */
export class Refusals {
  readonly #clock: Clock;
  readonly #timeoutMs: number;
  readonly #refused: Map<string, { readonly firstMs: number; readonly lastMs: number }> =
    new BoundedMap(MAX_ACTIONS);

  /**
   * Starts without a refusal.
   *
   * @param clock Reads the time.
   * @param timeoutMs Time from the first refusal of an action until it is fatal, in milliseconds.
   */
  constructor(clock: Clock, timeoutMs: number) {
    this.#clock = clock;
    this.#timeoutMs = timeoutMs;
  }

  /** Records a refusal of the action, and returns true when it is fatal. */
  record(action: string): boolean {
    const nowMs = this.#clock.elapsed();
    const before = this.#refused.get(action);
    const lasts = before !== undefined && nowMs - before.lastMs <= MAX_AGE_MS;
    const firstMs = lasts ? before.firstMs : nowMs;
    this.#refused.set(action, { firstMs, lastMs: nowMs });
    return nowMs - firstMs >= this.#timeoutMs;
  }

  /** Forgets the refusals of an action that has worked. */
  forget(action: string): void {
    this.#refused.delete(action);
  }
}
