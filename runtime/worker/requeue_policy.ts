/**
 * Decides which of a worker's waiting deliveries go back to the broker, for a pause, for a
 * shutdown, or as `"surplus"`, when the worker holds more than it should. It changes nothing
 * itself.
 *
 * A _suspect_ is a message that may have crashed a worker. A _claim_ is a lock that another
 * delivery holds, such as an idempotency lock. `delivery/waits.ts` lists the causes that end each
 * kind of wait.
 *
 * @module
 */

import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { Order } from "../flow/order.ts";
import type { Isolation } from "../isolation/isolation.ts";
import type { Gate } from "../flow/gate.ts";
import type { RequeueCause } from "../delivery/waits.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import type { ActiveDeliveries } from "./active_deliveries.ts";

export class RequeuePolicy {
  readonly #env: DeliveryEnvironment;
  readonly #gate: Gate;
  readonly #order: Order;
  readonly #isolation: Isolation<ActiveDelivery>;
  readonly #active: ActiveDeliveries;

  constructor(
    env: DeliveryEnvironment,
    gate: Gate,
    order: Order,
    isolation: Isolation<ActiveDelivery>,
    active: ActiveDeliveries,
  ) {
    this.#env = env;
    this.#gate = gate;
    this.#order = order;
    this.#isolation = isolation;
    this.#active = active;
  }

  /** Returns the deliveries to requeue for `cause`, in the order of their arrival. */
  select(cause: RequeueCause): ActiveDelivery[] {
    const requeueable = [...this.#active.values()].filter((active) =>
      this.reportedCause(active, cause) && !this.#staysForOrder(active, cause) &&
      !this.#staysForUnsavedState(active, cause)
    );
    // Isolation keeps the suspects that run next, and deliveries that a requeue would harm.
    return cause === "surplus" ? this.#isolation.toRequeue(requeueable) : requeueable;
  }

  /**
   * Where the broker keeps a single offset, a requeue also redelivers all later messages. So a
   * delivery stays in the backlog if a later one has already started, unless it can never run.
   */
  #staysForOrder(active: ActiveDelivery, cause: RequeueCause): boolean {
    const canNeverRun = cause === "shutdown" && this.#gate.closed;
    // `latestStarted` is the highest `arrival` number that has started, or 0 on other brokers.
    return !canNeverRun && active.isInBacklog && active.arrival <= this.#order.latestStarted;
  }

  /**
   * A surplus requeue must not lose attempts or a final failure that only this worker knows. A
   * suspect is exempt, unless all its attempts run here, so that it would never use them up.
   */
  #staysForUnsavedState(active: ActiveDelivery, cause: RequeueCause): boolean {
    return cause === "surplus" && active.hasUnsaved &&
      (!active.placement.suspect || this.#env.choices.retriesInPlace);
  }

  /**
   * Returns the cause to report when a delivery is requeued for `cause`, or undefined if its state
   * exempts it. The reported cause differs from `cause` only to avoid a needless warning.
   */
  reportedCause({ wait }: ActiveDelivery, cause: RequeueCause): RequeueCause | undefined {
    if (!this.#env.choices.requeuesOnClose) return wait?.requeue[cause];
    // Only Pulsar gets here. It takes messages back only when the subscription closes, so a paused
    // worker may still hold this delivery. Report it as paused, because "shutdown" would warn.
    if (cause === "shutdown" && this.#gate.paused === "manual") return wait?.requeue.paused;
    // Deliveries that await a store or a claim normally stay when surplus is requeued. On Pulsar
    // they would keep the subscription from closing, so `surplusWithClose` includes them.
    return wait?.requeue[cause] ??
      (cause === "surplus" ? wait?.requeue.surplusWithClose : undefined);
  }

  /**
   * Returns true if a handler that has run for at least `minRunMs` keeps the subscription open.
   *
   * Pulsar takes messages back only when their subscription closes. While the subscription has an
   * ordered delivery, the worker may not subscribe again, so a requeue would idle its other slots.
   */
  pinsSubscription(minRunMs: number = 0): boolean {
    const { choices, clock, flow } = this.#env;
    if (!choices.requeuesOnClose || flow.concurrency === 1) return false;
    const latestStartMs = clock.elapsed() - minRunMs;
    return [...this.#active.values()].some(({ isAtWork, startedAtMs, delivery }) =>
      isAtWork && startedAtMs <= latestStartMs && delivery.orderingUnit !== undefined
    );
  }
}
