/**
 * What the handler slots and their reruns know of their worker, and of each other.
 *
 * @module
 */

import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { Outcome } from "../delivery/decide.ts";
import type { Backlog } from "../flow/backlog.ts";
import type { Gate } from "../flow/gate.ts";
import type { Order } from "../flow/order.ts";
import type { Prefetch } from "../flow/prefetch.ts";
import type { Isolation } from "../isolation/isolation.ts";
import type { Reporter } from "../settle/reporter.ts";

/** The parts of its worker that the slots use. */
export interface SlotsParts {
  readonly gate: Gate;
  readonly report: Reporter;
  readonly order: Order;
  readonly prefetch: Prefetch;
  readonly isolation: Isolation<ActiveDelivery>;
  readonly backlog: Backlog;
  deliveries(): Iterable<ActiveDelivery>;
  dependencyFailed(error: Error, forMs: number): void;
  /** Takes a delivery with its outcome to the settler. */
  conclude(active: ActiveDelivery, outcome: Outcome): void;
  leaseLost(active: ActiveDelivery): void;
}

/** The handler slots, as the reruns see them. */
export interface Slots {
  recordRunsAlone(active: ActiveDelivery, isAlone: boolean): Promise<void>;
  finish(active: ActiveDelivery, outcome: Outcome): void;
  release(active: ActiveDelivery): void;
}
