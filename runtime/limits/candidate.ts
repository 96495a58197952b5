/**
 * The state of one delivery during a booking (`bookings.ts`).
 *
 * `begin` sets what the store is asked. The candidate may then start unless a step calls `refuse`.
 * Only another `begin` lifts a refusal.
 *
 * @module
 */

import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { Charge } from "./charges.ts";

/** The charge that has refused a delivery. */
export interface Obstacle {
  readonly charge: Charge;
  /** May query the store. The booking's other requests are answered without waiting for it. */
  waitMs(): number | Promise<number>;
}

/** What the store must be asked for a candidate. */
export interface Question {
  /** Empty if the store need not be asked. */
  readonly charges: readonly Charge[];
  /** True if nothing is counted, even if all the charges fit. */
  readonly onlyLooks: boolean;
  /** Set if the candidate is refused whatever the store answers. */
  readonly knownObstacle: Obstacle | undefined;
}

export class Candidate {
  readonly active: ActiveDelivery;
  /** Earlier members of its batch that it must not overtake. If one is refused, so is it. */
  readonly follows: readonly Candidate[];
  #charges: readonly Charge[] = [];
  #onlyLooks = false;
  #obstacle: Obstacle | undefined;

  constructor(active: ActiveDelivery, follows: readonly Candidate[]) {
    this.active = active;
    this.follows = follows;
  }

  get charges(): readonly Charge[] {
    return this.#charges;
  }

  get onlyLooks(): boolean {
    return this.#onlyLooks;
  }

  /** Undefined while the delivery may start. */
  get obstacle(): Obstacle | undefined {
    return this.#obstacle;
  }

  /** The obstacle of a member that it follows, if any. */
  get inheritedObstacle(): Obstacle | undefined {
    return this.follows.find(({ obstacle }) => obstacle)?.obstacle;
  }

  begin({ charges, onlyLooks, knownObstacle }: Question): void {
    this.#charges = charges;
    this.#onlyLooks = onlyLooks;
    this.#obstacle = knownObstacle;
  }

  /** Replaces the charges before the store is asked again, because a late grant has paid some. */
  reduceTo(unpaid: readonly Charge[]): void {
    this.#charges = unpaid;
  }

  /** Refuses the delivery. The obstacle replaces any earlier one. */
  refuse(obstacle: Obstacle): void {
    this.#obstacle = obstacle;
  }
}

/** To keep a batch in order, each member follows the previous one of its partition and its key. */
export function candidatesOf(deliveries: readonly ActiveDelivery[]): Candidate[] {
  const candidates: Candidate[] = [];
  for (const active of deliveries) {
    const lastWithSame = (groupOf: (active: ActiveDelivery) => unknown): Candidate | undefined =>
      groupOf(active) === undefined
        ? undefined
        : candidates.findLast((other) => groupOf(other.active) === groupOf(active));
    const follows = [
      lastWithSame(({ delivery }) => delivery.orderingUnit),
      lastWithSame(({ placement }) => placement.key),
    ].filter((other) => other !== undefined);
    candidates.push(new Candidate(active, follows));
  }
  return candidates;
}
