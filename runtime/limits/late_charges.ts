/**
 * Postpones the shared limits' charges until just before user code, after a run has ended earlier
 * than that. A store never refunds a start, and the next runs may end as early.
 *
 * @module
 */

import type { ActiveDelivery } from "../delivery/active_delivery.ts";

/**
 * How many runs `begin` affects. Charging late is not the default, because a run that is
 * refused that late must take its idempotency lock or read its job record a second time.
 */
const LATE_CHARGE_RUN_COUNT = 100;

export class LateCharges {
  /** How many more runs are charged late, and whether those are only jobs or all messages. */
  #remaining = 0;
  #scope: "jobs" | "all" = "jobs";

  /** Starts the count over. A scope that is still in force can only widen. */
  begin(scope: "jobs" | "all"): void {
    if (this.#remaining <= 0 || scope === "all") this.#scope = scope;
    this.#remaining = LATE_CHARGE_RUN_COUNT;
  }

  /** Moves the `chargePoint` of the deliveries in scope whose run has not begun. */
  applyTo(deliveries: readonly ActiveDelivery[]): void {
    if (this.#remaining <= 0) return;
    for (const active of deliveries) {
      if (active.run || (this.#scope === "jobs" && !active.placement.mayBeCancelled)) continue;
      active.chargePoint = "atUserCode";
      this.#remaining--;
    }
  }
}
