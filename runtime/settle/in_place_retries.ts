/**
 * Runs a message's attempts inside the worker, on a broker that cannot retry: Kafka without retry
 * tiers. The delivery stays unsettled between its attempts, so later messages of its partition wait
 * and keep their order.
 *
 * The broker knows nothing of these attempts. A stop, a pause or a rebalance requeues the delivery
 * (see `awaitingRetry` in `waits.ts`), and its next worker counts from the start.
 *
 * @module
 */

import type { Deadline } from "../../internal/util/deadlines.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

/** The deliveries of one worker that are in the state `awaitingRetry`. */
export class InPlaceRetries {
  readonly #env: DeliveryEnvironment;
  readonly #timers: Map<ActiveDelivery, Deadline> = new Map();

  constructor(env: DeliveryEnvironment) {
    this.#env = env;
  }

  get size(): number {
    return this.#timers.size;
  }

  /** Keeps a delivery for `delayMs`, and then calls `runAgain`, unless it was removed meanwhile. */
  add(active: ActiveDelivery, delayMs: number, runAgain: () => void): void {
    active.moveTo("awaitingRetry");
    // A timer of 0 would never fire on a fake clock that nobody advances.
    if (delayMs <= 0) return runAgain();
    const timer = this.#env.deadlines.add(delayMs, () => {
      this.#timers.delete(active);
      runAgain();
    });
    this.#timers.set(active, timer);
    // A worker that is stopping or paused requeues the delivery in its next pass.
    this.#env.wake();
  }

  remove(active: ActiveDelivery): void {
    if (this.#timers.size === 0) return;
    this.#env.deadlines.remove(this.#timers.get(active));
    this.#timers.delete(active);
  }
}
