/**
 * Decides when a transport should treat a broker's refusal of a request as fatal.
 *
 * @module
 */

import { BoundedMap } from "../../internal/util/bounded_map.ts";
import type { Clock } from "../../core/clock.ts";

/** If an action is not refused again within this time, its next refusal counts as the first. */
const MAX_REFUSAL_GAP_MS = 60_000;
/** Above this limit, the least recently refused actions are forgotten. */
const MAX_TRACKED_ACTIONS = 1_000;

/**
 * Tracks how long the broker has been refusing each action. A broker that is starting up refuses
 * valid requests, so a refusal is fatal only if it persists.
 */
export class Refusals {
  readonly #clock: Clock;
  readonly #timeoutMs: number;
  readonly #refusalsByAction: Map<string, { readonly firstMs: number; readonly lastMs: number }> =
    new BoundedMap(MAX_TRACKED_ACTIONS);

  /**
   * Creates a tracker with no refusals recorded.
   *
   * @param clock The source of time.
   * @param timeoutMs A refusal is fatal once its action has been refused for at least this long.
   */
  constructor(clock: Clock, timeoutMs: number) {
    this.#clock = clock;
    this.#timeoutMs = timeoutMs;
  }

  /** Records that the broker refused an action, and returns true if that is now fatal. */
  record(action: string): boolean {
    const nowMs = this.#clock.elapsed();
    const previous = this.#refusalsByAction.get(action);
    const isOngoing = previous !== undefined && nowMs - previous.lastMs <= MAX_REFUSAL_GAP_MS;
    const firstMs = isOngoing ? previous.firstMs : nowMs;
    this.#refusalsByAction.set(action, { firstMs, lastMs: nowMs });
    return nowMs - firstMs >= this.#timeoutMs;
  }

  /** Clears an action's refusals. Call it when the action succeeds. */
  forget(action: string): void {
    this.#refusalsByAction.delete(action);
  }
}
