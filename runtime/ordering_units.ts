/**
 * Keeps the order within each ordering unit: one delivery at a time, in the order of arrival.
 *
 * @module
 */

import type { ActiveDelivery } from "./active_delivery.ts";

/** The busy ordering units of one worker. A unit is busy until the settle of its first delivery is answered. */
export class OrderingUnits {
  /** The deliveries of each busy unit, the oldest first. All but the first are queued. */
  readonly #units: Map<string, ActiveDelivery[]> = new Map();
  #queued = 0;

  /** Number of deliveries that wait behind another one. */
  get queued(): number {
    return this.#queued;
  }

  /** Adds a delivery to its unit. Returns true when it may start, and false when it is queued. */
  enter(active: ActiveDelivery): boolean {
    const unit = active.delivery.orderingUnit;
    if (unit === undefined) return true;
    const line = this.#units.get(unit);
    if (line === undefined) {
      this.#units.set(unit, [active]);
      return true;
    }
    line.push(active);
    this.#queued++;
    active.state = "queued";
    return false;
  }

  /** Removes a delivery from its unit, and returns the one that may start now. */
  leave(active: ActiveDelivery): ActiveDelivery | undefined {
    const unit = active.delivery.orderingUnit;
    const line = unit === undefined ? undefined : this.#units.get(unit);
    const at = line?.indexOf(active) ?? -1;
    if (at < 0) return undefined;
    line!.splice(at, 1);
    const [first] = line!;
    if (first === undefined) return void this.#units.delete(unit!);
    this.#queued--;
    if (at > 0) return undefined;
    first.state = "ready";
    return first;
  }

  /** Removes the queued deliveries that arrived after the one with that number, and returns each unit in its order. */
  takeQueued(after: number = 0): ActiveDelivery[] {
    const taken = [...this.#units.values()].flatMap((line) => {
      const first = line.findIndex(({ arrival }, at) => at > 0 && arrival > after);
      return first < 0 ? [] : line.splice(first);
    });
    this.#queued -= taken.length;
    return taken;
  }
}
