/**
 * The interfaces through which `HandlerSlots` and `Reruns` reach the rest of their worker, and
 * `Reruns` calls back into `HandlerSlots`. They live here to avoid circular imports.
 *
 * @module
 */

import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { Outcome } from "../delivery/decision.ts";
import type { Backlog } from "../flow/backlog.ts";
import type { Gate } from "../flow/gate.ts";
import type { Order } from "../flow/order.ts";
import type { Prefetch } from "../flow/prefetch.ts";
import type { Isolation } from "../isolation/isolation.ts";
import type { Reporter } from "../settle/reporter.ts";

/** The collaborators and callbacks that `DeliveryManager` gives to `HandlerSlots` and `Reruns`. */
export interface HandlerSlotsDeps {
  readonly gate: Gate;
  readonly report: Reporter;
  readonly order: Order;
  readonly prefetch: Prefetch;
  readonly isolation: Isolation<ActiveDelivery>;
  readonly backlog: Backlog;
  /** Returns all of the worker's unsettled messages, in the order of their arrival. */
  deliveries(): Iterable<ActiveDelivery>;
  /** Reports that a dependency has been failing a delivery for `outageMs`. The worker may stop. */
  dependencyFailed(error: Error, outageMs: number): void;
  /** Chooses the settlement for a delivery's outcome, and passes it to the settler. */
  conclude(active: ActiveDelivery, outcome: Outcome): void;
  /** Drops a delivery that the broker no longer reserves for this worker. */
  leaseLost(active: ActiveDelivery): void;
}

/** The methods of `HandlerSlots` that `Reruns` calls. They are documented on that class. */
export interface Slots {
  recordRunsAlone(active: ActiveDelivery, isAlone: boolean): Promise<void>;
  finish(active: ActiveDelivery, outcome: Outcome): void;
  release(active: ActiveDelivery): void;
}
