/**
 * Checks that a worker extends each lease in time.
 *
 * @module
 */

import type { SimulatedBroker } from "./simulated_broker.ts";

/** Minimum wait of the worker between two tries to extend one lease, in milliseconds. */
const MIN_WAIT_MS = 20;

/** Timers that may have fired late one after the other until the worker asks. */
const LATE_TIMERS = 2;

/** The maximum rounding error, in milliseconds. */
const ROUNDING_MS = 5;

/**
 * Checks that the worker extends a lease when half of the remaining time is over, despite other
 * faults. Time in which code did not yield is not counted, nor how late timers fire.
 */
export class LeaseMonitor {
  readonly #simulated: SimulatedBroker;
  #dueMs = Infinity;
  #untilMs = Infinity;
  #blockedMs = 0;

  constructor(simulated: SimulatedBroker) {
    this.#simulated = simulated;
  }

  /** The worker has the delivery, knows that the lease lasts until then, and waits for no answer. */
  known(untilMs: number): void {
    const { time: { nowMs, blockedMs }, plan: { broker } } = this.#simulated;
    const leftMs = untilMs - nowMs;
    if (!broker.extend || leftMs <= 0) return;
    this.#dueMs = nowMs + Math.max(leftMs / 2, Math.min(leftMs, MIN_WAIT_MS));
    this.#untilMs = untilMs;
    this.#blockedMs = blockedMs;
  }

  /** The worker waits for an answer, to this question or to its settle. */
  waits(): void {
    this.#dueMs = Infinity;
  }

  /** True if it should have asked by now, or by the end of the lease, when it gave up. */
  get overdue(): boolean {
    const { time: { nowMs, blockedMs }, plan: { lagMs } } = this.#simulated;
    const excusedMs = blockedMs - this.#blockedMs + LATE_TIMERS * lagMs + ROUNDING_MS;
    return Math.min(nowMs, this.#untilMs) > this.#dueMs + excusedMs;
  }
}
