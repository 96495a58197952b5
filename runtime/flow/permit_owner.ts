/**
 * What `permit_waits.ts` and its parts need from their worker and its backlog.
 *
 * @module
 */

import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { LimitWaits } from "./limit_waits.ts";

/** What the permits need to know of their worker. */
export interface PermitWaitsOwner {
  /** The free slots, apart from those that other queues claim. */
  unclaimedSlots(): number;
  /** False while the gate is closed, or the deliveries that wait are about to be requeued. */
  mayStart(): boolean;
  /** The number of messages that the worker receives before a slot is free. */
  prefetchCount(): number;
  /** Called when the worker has had neither a permit nor a running handler for a long time. */
  starved(): void;
}

export interface PermitBacklog {
  readonly limitWaits: Pick<LimitWaits, "dueBy">;
  /** Returns the number of deliveries and batches that need only a slot and a total permit. */
  readyCount(): number;
  /** Returns the members of the batch that a delivery would join now. */
  batchOf(active: ActiveDelivery): readonly ActiveDelivery[];
  /** Returns the number of deliveries in batches that are still filling. */
  gatheredCount(): number;
  /** Returns the keys whose next delivery waits only for one that is running or being settled. */
  keysAboutToAdvance(): Iterable<string>;
  /** Ends the wait for more members of every batch. */
  closeBatches(): void;
  /** Lets a delivery that has its permits go on. */
  admit(active: ActiveDelivery): void;
  /** Takes an admitted delivery off the list in which it waits, and calls `PermitWaits.forget`. */
  withdraw(active: ActiveDelivery): void;
}
