/**
 * Limits how many deliveries of one _unit_ run concurrently, and admits them in arrival order.
 *
 * `Backlog` has one instance for the broker's ordering units (partitions, FIFO groups or sessions),
 * with a limit of 1, and another for message keys if the option `perKey` is set.
 *
 * @module
 */

import type { ActiveDelivery } from "../delivery/active_delivery.ts";

/**
 * Keeps a _line_ (a FIFO list) of deliveries for each unit, of which the first `limit` may run. A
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
