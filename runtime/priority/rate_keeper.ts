/**
 * Keeps one queue's claims on the rate limits (`rate_claim.ts`) up to date. It reports refusals to
 * them, and pauses other workers if the queue lacks the starts that it means to keep.
 *
 * @module
 */

import { type DeliveryEnvironment, ownSlots } from "../delivery/environment.ts";
import type { Gate } from "../flow/gate.ts";
import type { Allocation } from "./allocation.ts";
import type { QueueDemand } from "./queue_demand.ts";
import type { RateClaim } from "./rate_claim.ts";

export class RateKeeper {
  readonly #env: DeliveryEnvironment;
  readonly #gate: Gate;
  readonly #demand: QueueDemand;
  readonly #allocation: Allocation;
  /** The claims for which `#lookAgainSoon` has a timer running. */
  readonly #pendingLooks: Set<RateClaim> = new Set();

  constructor(env: DeliveryEnvironment, gate: Gate, demand: QueueDemand, allocation: Allocation) {
    this.#env = env;
    this.#gate = gate;
    this.#demand = demand;
    this.#allocation = allocation;
  }

  /** Called just before `messageCount` messages start in one slot. */
  started(messageCount: number): void {
    const demand = this.#demand;
    for (const claim of demand.rateClaims) claim.started(messageCount, demand.busySlots + 1);
  }

  /** Called after each of the worker's passes. */
  update(): void {
    for (const claim of this.#demand.rateClaims) this.#updateClaim(claim);
  }

  #updateClaim(claim: RateClaim): void {
    const { limits } = this.#gate;
    if (limits === undefined) return;
    const { limit } = claim;
    const demand = this.#demand;
    const { left, waitMs } = limits.allowance(limit);
    // An unknown wait, as for a store's first answer, is no refusal.
    if (waitMs === Infinity) return;
    const isRefused = demand.isRefusedBy(claim) || (left === 0 && demand.claimedSlots > 0);
    claim.observe(isRefused, left * limits.meanCostOf(limit));
    const isLeftToOthers = left > 0 && left <= this.#allocation.startsAhead(limit);
    if (isLeftToOthers && demand.wantsRoom) this.#lookAgainSoon(claim);
    // A pause cannot be taken back, so a mere guess of a backlog is not enough for one.
    const hasWork = demand.holdsMessages || ownSlots(this.#env) <= 0;
    const lackingCount = hasWork ? demand.keptStarts(claim) - left : 0;
    if (lackingCount <= 0) return;
    // An old answer misses the starts that the limit has regained, so get a new one first.
    if (left > 0 && limits.refresh(limit, claim.lookIntervalMs)) return;
    // The limit's wait ends with the first of the lacking starts.
    const laterCount = waitMs > 0 ? lackingCount - 1 : lackingCount;
    const laterCost = laterCount * limits.meanCostOf(limit);
    claim.pauseOtherWorkers(laterCost, waitMs, demand.expectedRunMs);
  }

  /** The limit regains starts as time passes, and no event tells of that while it has some left. */
  #lookAgainSoon(claim: RateClaim): void {
    if (this.#pendingLooks.has(claim)) return;
    this.#pendingLooks.add(claim);
    this.#env.deadlines.add(claim.lookIntervalMs, () => {
      this.#pendingLooks.delete(claim);
      this.#gate.limits?.refresh(claim.limit, claim.lookIntervalMs);
      this.#env.wake();
    });
  }
}
