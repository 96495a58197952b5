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

/**
 * Keeps a _line_ (a FIFO list) of deliveries for each _unit_, of which the first `limit` may run. A
 * delivery stays in its line until the broker has answered its settlement.
 */
export class OrderingUnits {
  readonly #maxConcurrent: number;
  readonly #unitOf: (active: ActiveDelivery) => string | undefined;
  /** The deliveries of each unit, oldest first. An empty line is deleted. */
  readonly #linesByUnit: Map<string | undefined, ActiveDelivery[]> = new Map();

  /** @param unitOf Returns undefined for a delivery that belongs to no unit. */
  constructor(limit: number, unitOf: (active: ActiveDelivery) => string | undefined) {
    this.#maxConcurrent = limit;
    this.#unitOf = unitOf;
  }

  /** Adds a delivery to the end of its line, if it has a unit. */
  enter(active: ActiveDelivery): void {
    const unit = this.#unitOf(active);
    if (unit === undefined) return;
    const line = this.#linesByUnit.get(unit);
    if (line === undefined) this.#linesByUnit.set(unit, [active]);
    else line.push(active);
  }

  /** Like `enter`, but does nothing if the delivery is still in its line. */
  enterAgain(active: ActiveDelivery): void {
    if (!this.#lineOf(active)?.includes(active)) this.enter(active);
  }

  /** Returns the delivery directly ahead of `active`, or undefined if `active` may run. */
  blocker(active: ActiveDelivery): ActiveDelivery | undefined {
    const line = this.#lineOf(active);
    if (line === undefined || line[0] === active) return undefined;
    const position = line.lastIndexOf(active);
    return position < this.#maxConcurrent ? undefined : line[position - 1];
  }

  follower(active: ActiveDelivery): ActiveDelivery | undefined {
    const line = this.#lineOf(active);
    return line?.[line.indexOf(active) + 1];
  }

  /** Yields each unit that has a blocked delivery, if one of those ahead of it passes `test`. */
  *blockedBy(test: (active: ActiveDelivery) => boolean): Iterable<string> {
    for (const [unit, line] of this.#linesByUnit) {
      const isBlocked = line.length > this.#maxConcurrent;
      if (isBlocked && line.slice(0, this.#maxConcurrent).some(test)) yield unit!;
    }
  }

  /** Removes a delivery from its line, and returns the delivery that this unblocks, if any. */
  leave(active: ActiveDelivery): ActiveDelivery | undefined {
    const line = this.#lineOf(active);
    const position = line?.indexOf(active) ?? -1;
    if (line === undefined || position < 0) return undefined;
    line.splice(position, 1);
    if (line.length === 0) this.#linesByUnit.delete(this.#unitOf(active));
    return position < this.#maxConcurrent ? line[this.#maxConcurrent - 1] : undefined;
  }

  #lineOf(active: ActiveDelivery): ActiveDelivery[] | undefined {
    return this.#linesByUnit.size === 0 ? undefined : this.#linesByUnit.get(this.#unitOf(active));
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
