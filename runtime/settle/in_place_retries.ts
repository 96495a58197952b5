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
import type { ActiveDelivery, SettleCause } from "../delivery/active_delivery.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";

interface PendingRetry {
  readonly cause: SettleCause;
  readonly timer: Deadline;
}

/** The deliveries of one worker that are in the state `awaitingRetry`. */
export class InPlaceRetries {
  readonly #env: DeliveryEnvironment;
  readonly #pending: Map<ActiveDelivery, PendingRetry> = new Map();

  constructor(env: DeliveryEnvironment) {
    this.#env = env;
  }

  get size(): number {
    return this.#pending.size;
  }

  /** The deliveries whose handler has deferred them. They use no attempt, and so may never end. */
  get deferred(): ActiveDelivery[] {
    return [...this.#pending].flatMap(([active, { cause }]) =>
      cause === "deferred" ? [active] : []
    );
  }

  /** Keeps a delivery for `delayMs`, and then calls `runAgain`, unless it was removed meanwhile. */
  add(active: ActiveDelivery, cause: SettleCause, delayMs: number, runAgain: () => void): void {
    active.moveTo("awaitingRetry");
    // A timer of 0 would never fire on a fake clock that nobody advances.
    if (delayMs <= 0) return runAgain();
    const timer = this.#env.deadlines.add(delayMs, () => {
      this.#pending.delete(active);
      runAgain();
    });
    this.#pending.set(active, { cause, timer });
    // A worker that is stopping or paused requeues the delivery in its next pass.
    this.#env.wake();
  }

  remove(active: ActiveDelivery): void {
    if (this.#pending.size === 0) return;
    this.#env.deadlines.remove(this.#pending.get(active)?.timer);
    this.#pending.delete(active);
  }
}
