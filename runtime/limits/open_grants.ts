/**
 * Times the way from a shared limit's grant to the user's code. A plugin's store or a job's record
 * can hold a run up in between, and the grant may then belong to an earlier period.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import { isLate, UsualDelay } from "./lateness.ts";

/** The grants of one queue whose runs have yet to reach the user's code. */
export class OpenGrants {
  readonly #clock: Clock;
  /** The shortest period of the shared limits. */
  readonly #perMs: number;
  readonly #delay: UsualDelay = new UsualDelay();
  /** `usualMs` is from the time of the grant, because one stall can hold up many runs together. */
  readonly #grants: WeakMap<ActiveDelivery, { readonly atMs: number; readonly usualMs: number }> =
    new WeakMap();
  /** The delays that have cost a delivery its grant. Some messages are slow in every run. */
  readonly #lapsedAfterMs: WeakMap<ActiveDelivery, number> = new WeakMap();

  constructor(clock: Clock, perMs: number) {
    this.#clock = clock;
    this.#perMs = perMs;
  }

  /** Called when deliveries start. Those with a postponed charge have no grant yet. */
  open(deliveries: readonly ActiveDelivery[]): void {
    const grant = { atMs: this.#clock.elapsed(), usualMs: this.#delay.usualMs ?? 0 };
    for (const active of deliveries) {
      if (active.chargePoint === "atStart") this.#grants.set(active, grant);
      else this.#grants.delete(active);
    }
  }

  /** Ends the timing when a run is at the user's code, and says whether it needs a new grant. */
  close(active: ActiveDelivery): "valid" | "lapsed" {
    const grant = this.#grants.get(active);
    if (grant === undefined) return "valid";
    this.#grants.delete(active);
    const nowMs = this.#clock.elapsed();
    this.#delay.record(grant.atMs, nowMs);
    const usualMs = Math.max(grant.usualMs, this.#lapsedAfterMs.get(active) ?? 0);
    if (!isLate(nowMs - grant.atMs - usualMs, this.#perMs)) return "valid";
    this.#lapsedAfterMs.set(active, nowMs - grant.atMs);
    return "lapsed";
  }
}
