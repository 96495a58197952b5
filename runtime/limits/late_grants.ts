/**
 * Remembers what deliveries have paid in grants that came too late to use. A grant that is too late
 * for a per-second limit is still valid for a daily quota, which may have no second start to give.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { Charge } from "./charges.ts";
import { isLate } from "./lateness.ts";

export class LateGrants {
  readonly #clock: Clock;
  /** By window name, when a delivery was counted. Times are by `Clock.elapsed`. */
  readonly #paidAtMs: WeakMap<ActiveDelivery, Map<string, number>> = new WeakMap();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  record(active: ActiveDelivery, charges: readonly Charge[], atMs: number): void {
    const paidAtMs = this.#paidAtMs.get(active) ?? new Map<string, number>();
    for (const { name, cost } of charges) if (cost > 0) paidAtMs.set(name, atMs);
    this.#paidAtMs.set(active, paidAtMs);
  }

  /** Turns the charges that are already paid into guards, which count nothing. */
  withoutPaid(active: ActiveDelivery, charges: readonly Charge[]): Charge[] {
    return charges.map((charge) => {
      const nowMs = this.#clock.elapsed();
      const paidAtMs = this.#paidAtMs.get(active)?.get(charge.name);
      const isPaid = paidAtMs !== undefined &&
        !isLate(nowMs - paidAtMs, charge.counter.limit.perMs);
      return isPaid ? { ...charge, cost: 0, knownWaitMs: 0 } : charge;
    });
  }

  forget(active: ActiveDelivery): void {
    this.#paidAtMs.delete(active);
  }
}
