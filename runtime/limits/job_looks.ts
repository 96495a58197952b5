/**
 * Decides when a job is counted in a shared limit that has a cost.
 *
 * A job may turn out to be cancelled. So if it has a cost, it is counted only after its record is
 * read, just before the user's code. Before its run it only _looks_: it checks for room, and takes
 * none. If there is plenty of room, `Bookings` skips the look, so that a start takes one round
 * trip.
 *
 * @module
 */

import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import { type SharedCounter, windowsOf } from "./charges.ts";

/** If a job's look succeeds this often, but the room is gone later, it is counted at its start. */
const MAX_LOOKS = 2;

export class JobLooks {
  readonly #counters: readonly SharedCounter[];
  /** How often each job has started after only a look, or after skipping the look. */
  readonly #lookCounts: WeakMap<ActiveDelivery, number> = new WeakMap();

  constructor(counters: readonly SharedCounter[]) {
    this.#counters = counters;
  }

  /** Returns true for a job that has a cost, and whose record has yet to be read. */
  isUnreadJobWithCost(active: ActiveDelivery): boolean {
    return active.placement.mayBeCancelled === true && !active.isAtWork &&
      windowsOf(this.#counters, active).some(({ counter }) => counter.turns);
  }

  isCountedLater(active: ActiveDelivery): boolean {
    return this.isUnreadJobWithCost(active) && (this.#lookCounts.get(active) ?? 0) < MAX_LOOKS;
  }

  recordLook(active: ActiveDelivery): void {
    this.#lookCounts.set(active, (this.#lookCounts.get(active) ?? 0) + 1);
  }
}
