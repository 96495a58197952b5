/**
 * The interface through which `HandlerSlots` and its parts reach the rest of their worker. It lives
 * here to avoid circular imports.
 *
 * @module
 */

import type { Subscription } from "../../transports/kit/transport.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { Outcome } from "../delivery/decision.ts";
import type { Backlog } from "../flow/backlog.ts";
import type { Gate } from "../flow/gate.ts";
import type { Order } from "../flow/order.ts";
import type { Prefetch } from "../flow/prefetch.ts";
import type { Isolation } from "../isolation/isolation.ts";
import type { Reporter } from "../settle/reporter.ts";

/** The collaborators and callbacks that `DeliveryManager` gives to `HandlerSlots` and its parts. */
export interface HandlerSlotsDeps {
  readonly gate: Gate;
  readonly report: Reporter;
  readonly order: Order;
  readonly prefetch: Prefetch;
  readonly isolation: Isolation<ActiveDelivery>;
  readonly backlog: Backlog;
  /**
   * Maps each subscription as the plugins have wrapped it to the transport's own. There may be
   * several, because a delivery can belong to a subscription that the worker has since replaced.
   */
  readonly transportSubscriptions: WeakMap<Subscription, Subscription>;
  /** Returns all of the worker's unsettled messages, in the order of their arrival. */
  deliveries(): Iterable<ActiveDelivery>;
  /** Reports that a dependency has been failing a delivery for `outageMs`. The worker may stop. */
  dependencyFailed(error: Error, outageMs: number): void;
  /** Chooses the settlement for a delivery's outcome, and passes it to the settler. */
  conclude(active: ActiveDelivery, outcome: Outcome): void;
  /** Drops a delivery that the broker no longer reserves for this worker. */
  leaseLost(active: ActiveDelivery): void;
}
