/**
 * Finds the condition that has kept a worker's messages from starting for `stallAfterMs`, if any.
 * `StallWatch` reports it. An _obstacle_ is the main reason why the worker starts nothing at
 * present. All times are by `Clock.elapsed`.
 *
 * @module
 */

import type { StallReason } from "../api/events.ts";
import type { Situation } from "./situation.ts";

/** Obstacles that running handlers cause. A handler's progress restarts the wait for a stall. */
const HANDLER_OBSTACLES: readonly StallReason[] = [
  "handlersBusy",
  "blocked",
  "suspect",
];

/**
 * A worker at its limit of waiting retries falls below it whenever some are due, and then fills up
 * again. It counts as being at the limit until it has stayed below for this long.
 */
const RETRY_LIMIT_GAP_MS = 10_000;

/** Something that holds messages up, and when it began. */
export interface Condition {
  readonly reason: StallReason;
  readonly sinceElapsedMs: number;
}

export class StallDetector {
  readonly #situation: Situation;
  #startsAtLastCheck = 0;
  /** Set while there is an obstacle. A handler's start or progress moves its time forward. */
  #obstruction: Condition | undefined;
  /** When the worker reached its limit of waiting retries, and when it was last seen there. */
  #retryLimit: { readonly sinceMs: number; readonly seenAtMs: number } | undefined;

  constructor(situation: Situation) {
    this.#situation = situation;
  }

  /** Records one check. `obstacle` is undefined if the worker only waits for a message to arrive. */
  observe(obstacle: StallReason | undefined, nowMs: number): void {
    const { starts } = this.#situation.env.tally;
    const earlier = starts === this.#startsAtLastCheck ? this.#obstruction : undefined;
    this.#startsAtLastCheck = starts;
    this.#obstruction = obstacle && this.#obstructionBy(obstacle, earlier, nowMs);

    if (obstacle === "retriesWaiting") {
      this.#retryLimit = { sinceMs: this.#retryLimit?.sinceMs ?? nowMs, seenAtMs: nowMs };
    } else if (this.#retryLimit && nowMs - this.#retryLimit.seenAtMs >= RETRY_LIMIT_GAP_MS) {
      this.#retryLimit = undefined;
    }
  }

  /** An obstruction continues from an `earlier` one, even if its reason has changed. */
  #obstructionBy(reason: StallReason, earlier: Condition | undefined, nowMs: number): Condition {
    const firstSeenAtMs = Math.min(earlier?.sinceElapsedMs ?? nowMs, nowMs);
    if (!HANDLER_OBSTACLES.includes(reason)) return { reason, sinceElapsedMs: firstSeenAtMs };
    const progressAtMs = groupActiveAtMs(this.#situation) ??
      this.#situation.manager.active.progressAtMs();
    return { reason, sinceElapsedMs: Math.max(firstSeenAtMs, progressAtMs) };
  }

  /** Returns the first condition that has lasted for `stallAfterMs`. */
  findLasting(nowMs: number): Condition | undefined {
    const { env, manager } = this.#situation;
    const { isolation } = manager;
    // The first condition is that nothing starts. The others count even while messages start.
    const conditions: Condition[] = this.#obstruction ? [this.#obstruction] : [];
    const blockedSinceMs = manager.blockedSinceMs();
    if (blockedSinceMs < Infinity) {
      conditions.push({ reason: "blocked", sinceElapsedMs: blockedSinceMs });
    }
    if (isolation.ready.length > 0) {
      conditions.push({ reason: "suspect", sinceElapsedMs: isolation.stalledSinceMs });
    }
    if (this.#retryLimit) {
      conditions.push({ reason: "retriesWaiting", sinceElapsedMs: this.#retryLimit.sinceMs });
    }
    const { stallAfterMs } = env.options;
    return conditions.find(({ sinceElapsedMs }) => nowMs - sinceElapsedMs >= stallAfterMs);
  }
}

/**
 * Returns when the handlers of the queues in the option `priority` were last active. It is set only
 * if this queue waits for those handlers, and not for its own circuit breaker's probe.
 */
export function groupActiveAtMs({ gate, seat }: Situation): number | undefined {
  return !gate.paused && seat?.stallReason ? seat.groupActiveAtMs : undefined;
}
