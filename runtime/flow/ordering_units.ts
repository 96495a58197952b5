/**
 * Keeps the order within each ordering unit: a few deliveries at a time, in the order of arrival.
 *
 * @module
 */

import type { ActiveDelivery } from "../delivery/active_delivery.ts";

/**
 * The lines of one kind of unit: the broker's ordering units, or the keys of the option `concurrency`. A delivery
 * stays in its line until its settle is answered.
 */
export class OrderingUnits {
  readonly #limit: number;
  readonly #unitOf: (active: ActiveDelivery) => string | undefined;
  /** The deliveries of each unit, the oldest first. */
  readonly #lines: Map<string | undefined, ActiveDelivery[]> = new Map();

  /** @param limit Number of deliveries at the front of a line that may run. */
  constructor(limit: number, unitOf: (active: ActiveDelivery) => string | undefined) {
    this.#limit = limit;
    this.#unitOf = unitOf;
  }

  /** Adds a delivery to the end of its line, if it has a unit. */
  enter(active: ActiveDelivery): void {
    const unit = this.#unitOf(active);
    if (unit === undefined) return;
    const line = this.#lines.get(unit);
    if (line === undefined) this.#lines.set(unit, [active]);
    else line.push(active);
  }

  /** The same for a delivery that may still be in its line. */
  enterAgain(active: ActiveDelivery): void {
    if (!this.#lineOf(active)?.includes(active)) this.enter(active);
  }

  /** Returns the delivery directly in front of one that has to wait, and undefined for one that may run. */
  blocker(active: ActiveDelivery): ActiveDelivery | undefined {
    const line = this.#lineOf(active);
    if (line === undefined || line[0] === active) return undefined;
    const at = line.lastIndexOf(active);
    return at < this.#limit ? undefined : line[at - 1];
  }

  /** Returns the delivery directly behind one. */
  follower(active: ActiveDelivery): ActiveDelivery | undefined {
    const line = this.#lineOf(active);
    return line?.[line.indexOf(active) + 1];
  }

  /** Removes a delivery from its line, and returns the one that this line lets run now. */
  leave(active: ActiveDelivery): ActiveDelivery | undefined {
    const line = this.#lineOf(active);
    const at = line?.indexOf(active) ?? -1;
    if (line === undefined || at < 0) return undefined;
    line.splice(at, 1);
    if (line.length === 0) this.#lines.delete(this.#unitOf(active));
    return at < this.#limit ? line[this.#limit - 1] : undefined;
  }

  #lineOf(active: ActiveDelivery): ActiveDelivery[] | undefined {
    return this.#lines.size === 0 ? undefined : this.#lines.get(this.#unitOf(active));
  }
}
