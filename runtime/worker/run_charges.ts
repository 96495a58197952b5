/**
 * Charges a _run_, one pass of a message through the plugins and its handler, to the rate limits.
 *
 * A _local_ limit, kept in memory, reserves capacity when the run starts, and is charged here. A
 * _shared_ limit, kept in a store, is usually charged before the run (`atStart`), and gives no
 * refund. So if a run may never reach the user's code, `active.chargePoint` postpones that charge
 * to a later point. A run that was held up unusually long is charged again.
 *
 * @module
 */

import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import { LimitedError } from "../delivery/limited_error.ts";
import type { ChargePoint } from "../delivery/waits.ts";
import type { Run } from "../delivery/run.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import type { Gate } from "../flow/gate.ts";

export class RunCharges {
  readonly #env: DeliveryEnvironment;
  readonly #gate: Gate;

  constructor(env: DeliveryEnvironment, gate: Gate) {
    this.#env = env;
    this.#gate = gate;
  }

  /**
   * Charges a run to the rate limits. It is called at up to two points: before the user's first
   * middleware (`atUserCode`), and before the handler (`atHandler`).
   *
   * @returns A promise if a store must be asked. It rejects with `LimitedError` if that refuses.
   */
  charge(active: ActiveDelivery, point: ChargePoint): Promise<void> | undefined {
    const { limits } = this.#gate;
    const wasCancelCheck = limits?.endCancelCheck(active);
    if (wasCancelCheck) return Promise.reject(new LimitedError(0));
    const duePoint = active.chargePoint;
    const run = active.run!;
    // The backlog reads this flag and `reachedHandler` to choose when a rerun is charged.
    run.reachedUserCode = true;
    const isDueLater = duePoint === "atHandler" && point !== duePoint;
    if (isDueLater) return undefined;
    // Resetting the point to "atStart" records that no charge is postponed any more.
    // `takeFromSharedLimits` requires that, and it keeps a second call of this method from charging
    // the store again.
    active.chargePoint = "atStart";
    if (!limits?.asksStore) return this.#countInLocalLimits(active, run, point);
    if (duePoint === "atStart") {
      // The store has granted this run before its start, which counts unless the grant has lapsed.
      const grant = limits.openGrants!.close(active);
      if (grant !== "lapsed") return this.#countInLocalLimits(active, run, point);
    }
    return run.untimed(this.#env.inWorkerContext(async () => {
      let refusedForMs: number | undefined;
      await limits.takeFromSharedLimits([active], (_, refusal) => refusedForMs = refusal.waitMs);
      if (refusedForMs !== undefined) throw new LimitedError(refusedForMs);
      if (!run.hasEnded) this.#countInLocalLimits(active, run, point);
    }));
  }

  #countInLocalLimits(
    active: ActiveDelivery,
    { call: batchCall }: Run,
    point: ChargePoint,
  ): undefined {
    const gate = this.#gate;
    if (batchCall === undefined) {
      gate.chargeReservation(active);
      return;
    }
    // A rate limit regains capacity one period after each charge, so members charged one by one
    // would make later batches small. The batch takes over their reservations, and charges them
    // together: once all have reached the user's middleware, or when its handler is called.
    const reservations = batchCall.reservations((member) => gate.takeReservation(member));
    if (point === "atUserCode") reservations.stopAwaiting(active);
  }
}
