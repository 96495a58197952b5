/**
 * Tells `Backlog` which deliveries must wait for earlier ones. A delivery stands in up to two
 * _lines_: that of its ordering unit (a partition, FIFO group or session), and that of its key.
 *
 * The broker does not know about `perKey`. It may keep delivering a message to a worker where its
 * key is at the cap, so the message can wait even though another worker has room.
 *
 * @module
 */

import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import { OrderingUnits } from "./ordering_units.ts";

export class Lines {
  /** The lines of the broker's ordering units, followed by those of the keys if `perKey` is set. */
  readonly sets: readonly OrderingUnits[];
  /**
   * The lines of the keys if `perKey` is above 1, where they cap concurrency but promise no order.
   * A rate-limited delivery may then leave its line, so that others of its key can run.
   */
  readonly unorderedKeys: OrderingUnits | undefined;
  readonly #env: DeliveryEnvironment;

  constructor(env: DeliveryEnvironment) {
    const perKey = env.flow.byKey?.perKey;
    this.#env = env;
    this.sets = [
      new OrderingUnits(1, ({ delivery }) => delivery.orderingUnit),
      ...(perKey ? [new OrderingUnits(perKey, ({ placement }) => placement.key)] : []),
    ];
    this.unorderedKeys = perKey !== 1 ? this.sets[1] : undefined;
  }

  /** Yields each key whose blocked delivery waits for one that has started. Requires `perKey`. */
  keysAboutToAdvance(): Iterable<string> {
    return this.sets[1]!.blockedBy(isAboutToLeave);
  }

  /** True if in each of its lines a delivery is at the front, or follows a member of `batch`. */
  isNext(active: ActiveDelivery, batch: ActiveDelivery["batch"]): boolean {
    const lineSets = this.#skipsKeyLine(active) ? this.sets.slice(0, 1) : this.sets;
    for (const units of lineSets) {
      const blocker = units.blocker(active);
      if (blocker !== undefined && (batch === undefined || blocker.batch !== batch)) return false;
    }
    return true;
  }

  /**
   * SQS and Service Bus limit how often a message is delivered. If a suspect waits here on its last
   * delivery, any crash dead-letters it. `Isolation` runs such suspects first, so they go there
   * without waiting for their key. They run alone, so `perKey` still holds.
   */
  #skipsKeyLine({ placement, delivery: { deliveriesLeft } }: ActiveDelivery): boolean {
    const { choices, queue } = this.#env;
    // This isolation mode is chosen for the brokers on which each requeue uses up a delivery.
    const hasDeliveryLimit = choices.isolation === "requeueSuspects";
    if (placement.suspect === undefined || !hasDeliveryLimit) return false;
    // A suspect with one delivery left is normally requeued as a copy, whose count starts over.
    // That is impossible on a queue for which `staysInPlace` is true, such as a FIFO queue.
    return deliveriesLeft === 0 || (deliveriesLeft === 1 && this.#env.staysInPlace(queue));
  }
}

export function hasNoLine({ placement: { key }, delivery }: ActiveDelivery): boolean {
  return key === undefined && delivery.orderingUnit === undefined;
}

/** True if the broker or `perKey: 1` promises that a delivery runs in order. */
export function isOrdered(active: ActiveDelivery, env: DeliveryEnvironment): boolean {
  return active.delivery.orderingUnit !== undefined || env.choices.isAlwaysOrdered ||
    (active.placement.key !== undefined && env.flow.byKey?.perKey === 1);
}

function isAboutToLeave({ isAtWork, state }: ActiveDelivery): boolean {
  return isAtWork || state === "finishing" || state === "deciding" || state === "settling";
}
