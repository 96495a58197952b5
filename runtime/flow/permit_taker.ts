/**
 * Knows which permits a delivery needs, and takes them from the worker's `PermitHolder`.
 * `permit_waits.ts` decides whose turn it is.
 *
 * @module
 */

import { groupPerKeyOf } from "../api/queue_options.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import { Permit, RunPermits } from "../delivery/permit.ts";
import type { CapKey, PermitHolder } from "../delivery/permit_holder.ts";
import type { Gate } from "./gate.ts";
import type { PermitBacklog } from "./permit_owner.ts";

/** The `CapKey` of the cap on all handlers. Any other is a message's key. */
export const TOTAL_CAP = null;

/**
 * A permit reaches another worker in about this time. If a rate limit would keep it idle here for
 * longer, it goes to a worker that wants it.
 */
const HANDOVER_MS = 40;

interface PermitSource {
  /** Set before a message arrives. */
  readonly holder: PermitHolder | undefined;
  /** How long before the end of a rate limit's wait the worker asks for permits, if it does. */
  readonly leadMs: number | undefined;
}

export class PermitTaker {
  readonly #env: DeliveryEnvironment;
  readonly #gate: Gate;
  readonly #backlog: Pick<PermitBacklog, "batchOf">;
  readonly #source: PermitSource;
  readonly #hasTotalCap: boolean;
  /** True if `perKey` is shared among workers, or counts in all queues of `priority`. */
  readonly #hasKeyCap: boolean;

  constructor(
    env: DeliveryEnvironment,
    gate: Gate,
    backlog: Pick<PermitBacklog, "batchOf">,
    source: PermitSource,
  ) {
    this.#env = env;
    this.#gate = gate;
    this.#backlog = backlog;
    this.#source = source;
    this.#hasTotalCap = env.flow.shared?.max !== undefined;
    this.#hasKeyCap = env.flow.shared?.perKey !== undefined || groupPerKeyOf(env) !== undefined;
  }

  /** Returns the next cap whose permit a delivery needs before it may wait for a slot, if any. */
  missingCap(active: ActiveDelivery): CapKey | undefined {
    const { key, suspect } = active.placement;
    if (this.#hasKeyCap && key !== undefined && !active.permits?.key) return key;
    return suspect && this.#lacksTotal(active) ? TOTAL_CAP : undefined;
  }

  /**
   * Takes the permits that come before a slot. Returns the cap that has none, if there is one. The
   * delivery then keeps those that it has got.
   */
  takeBeforeSlot(active: ActiveDelivery): CapKey | undefined {
    const hasJoinedBatch = this.shareWithBatch(active);
    if (hasJoinedBatch) return undefined;
    for (let cap = this.missingCap(active); cap !== undefined; cap = this.missingCap(active)) {
      const permit = this.#take(cap, active);
      if (permit === undefined) return cap;
      this.#permitsOf(active)[cap === TOTAL_CAP ? "total" : "key"] = permit;
    }
    return undefined;
  }

  /**
   * Gives a batch's new member the permit that its key already has there. Returns false if none.
   */
  shareWithBatch(active: ActiveDelivery): boolean {
    const { key, batchRoute } = active.placement;
    const sibling = batchRoute &&
      this.#backlog.batchOf(active).find(({ placement }) => placement.key === key);
    const permit = sibling?.permits?.key?.share();
    if (permit === undefined) return false;
    this.#permitsOf(active).key = permit;
    return true;
  }

  /**
   * Takes one total permit for the members of a handler call, if they need it. One must be idle.
   */
  takeTotal(members: readonly ActiveDelivery[]): void {
    if (!this.#lacksTotal(members[0]!)) return;
    const permit = this.#take(TOTAL_CAP, members[0]!)!;
    for (const active of members) this.#permitsOf(active).total = permit.share();
    permit.release();
  }

  #lacksTotal({ permits }: ActiveDelivery): boolean {
    return this.#hasTotalCap && permits?.total === undefined;
  }

  #take(cap: CapKey, active: ActiveDelivery): Permit | undefined {
    const giveBack = this.#source.holder!.take(cap);
    return giveBack && new Permit(() => {
      // The total permit can serve another key, so the limits with a key do not keep it idle.
      const countsKeys = cap !== TOTAL_CAP;
      const maxIdleMs = HANDOVER_MS + (this.#source.leadMs ?? 0);
      giveBack(() => (this.#gate.limits?.knownWaitMs(active, countsKeys) ?? 0) > maxIdleMs);
      this.#env.wake();
    });
  }

  #permitsOf(active: ActiveDelivery): RunPermits {
    return active.permits ??= new RunPermits(this.#env.clock);
  }
}
