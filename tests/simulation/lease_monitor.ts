/**
 * Checks that a simulated worker extends each lease in time, even while other faults occur.
 *
 * @module
 */

import type { Simulation } from "./simulated_broker.ts";

/** The worker's minimum wait between two attempts to extend the same lease. */
const MIN_INTERVAL_MS = 20;

/** How many consecutive timers may precede an extension. Each may fire up to `plan.lagMs` late. */
const MAX_CHAINED_TIMERS = 2;

/** The allowance for rounding errors. */
const ROUNDING_MS = 5;

/**
 * Tracks when the worker must next extend one delivery's lease, which is after half of the
 * remaining time. Time in which code blocked the event loop is excused, and so is timer lag.
 */
export class LeaseMonitor {
  readonly #simulated: Simulation;
  /** When the next extension is due. Infinity while none is expected. */
  #extensionDueMs = Infinity;
  #leaseEndMs = Infinity;
  #blockedMsAtStart = 0;

  constructor(simulated: Simulation) {
    this.#simulated = simulated;
  }

  /** Starts the countdown: the worker knows the lease's expiry, `untilMs`, and awaits no reply. */
  startCountdown(untilMs: number): void {
    const { time: { nowMs, blockedMs }, plan: { broker } } = this.#simulated;
    const remainingMs = untilMs - nowMs;
    if (!broker.extend || remainingMs <= 0) return;
    this.#extensionDueMs = nowMs +
      Math.max(remainingMs / 2, Math.min(remainingMs, MIN_INTERVAL_MS));
    this.#leaseEndMs = untilMs;
    this.#blockedMsAtStart = blockedMs;
  }

  /** Stops the countdown while the worker waits for the reply to an extension or a settle. */
  stopCountdown(): void {
    this.#extensionDueMs = Infinity;
  }

  /** True if the extension is late. Time after the lease's end is ignored: the worker gave up. */
  get overdue(): boolean {
    const { time: { nowMs, blockedMs }, plan: { lagMs } } = this.#simulated;
    const excusedMs = blockedMs - this.#blockedMsAtStart + MAX_CHAINED_TIMERS * lagMs + ROUNDING_MS;
    return Math.min(nowMs, this.#leaseEndMs) > this.#extensionDueMs + excusedMs;
  }
}
