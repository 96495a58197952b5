/**
 * Computes what the other queues of `priority` leave for one queue. It has no state of its own.
 *
 * Each figure is at most the one before, while another queue is ahead:
 *
 * 1. `freeSlots`: the group's slots that no handler uses.
 * 2. `available`: less the claims of the queues ahead, and within what they leave of the rate
 *    limits.
 * 3. `startable`: also within what they leave of a shared total cap.
 *
 * @module
 */

import type { RateLimitOptions } from "../api/flow_options.ts";
import type { QueueOrder } from "../api/queue_options.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import type { Ordering } from "./ordering.ts";
import type { QueueDemand, SeatOwner } from "./queue_demand.ts";

/** The queues that share slots and limits. */
export interface Competitors {
  readonly order: QueueOrder;
  readonly ordering: Ordering;
  readonly demands: readonly QueueDemand[];
}

export class Allocation {
  readonly #env: DeliveryEnvironment;
  readonly #group: Competitors;
  readonly #owner: SeatOwner;
  readonly #own: QueueDemand;

  constructor(env: DeliveryEnvironment, group: Competitors, owner: SeatOwner, own: QueueDemand) {
    this.#env = env;
    this.#group = group;
    this.#owner = owner;
    this.#own = own;
  }

  /** The group's slots that no handler uses. A delivery that awaits a dependency lends its slot. */
  get freeSlots(): number {
    let free = this.#group.order.flow.concurrency;
    for (const queue of this.#group.demands) {
      free -= queue.busySlots;
      if (queue !== this.#own) free -= queue.slotsAwaitingLimit;
    }
    return free;
  }

  /** How many handlers the slots and the rate limits leave for this queue. */
  get available(): number {
    return this.availableWith(0);
  }

  /** Returns what `available` would be if the rate limits had `furtherStarts` more. */
  availableWith(furtherStarts: number): number {
    const { limits } = this.#owner.gate;
    const claimsAhead = this.#claimsAhead;
    const unclaimedSlots = this.freeSlots - claimsAhead;
    if (limits === undefined) return unclaimedSlots;
    let unclaimedStarts = limits.allowance().left - claimsAhead;
    for (const { limit } of this.#own.rateClaims) {
      unclaimedStarts = Math.min(unclaimedStarts, this.unclaimedStarts(limit));
    }
    return Math.min(unclaimedSlots, unclaimedStarts + furtherStarts);
  }

  /** Like `available`, but also within the permits of a shared total cap. */
  get startable(): number {
    // With nothing to leave for others, the backlog applies the rate limits and the cap itself.
    if (!this.isAnyAhead) return this.freeSlots;
    const claimsAhead = this.#claimsAhead;
    if (claimsAhead === 0) return this.available;
    const holder = this.#env.flow.shared?.max ? this.#owner.backlog().permits!.holder : undefined;
    return Math.min(this.available, holder ? holder.idle(null) - claimsAhead : Infinity);
  }

  /** True if a slot, or a start of any rate limit, must be left for another queue. */
  get isAnyAhead(): boolean {
    return this.#sumAhead((queue) => queue.claimedSlots || queue.mostKeptStarts) > 0;
  }

  /** True if a higher queue of a strict order has a backlog that could take every free slot. */
  get isOutranked(): boolean {
    if (!this.#group.ordering.isStrict) return false;
    return this.available <= 0 && this.#group.demands.some((queue) => {
      if (queue.rank >= this.#own.rank || queue.isDrained) return false;
      return queue.claimedSlots > 0 || queue.busySlots >= this.#group.order.flow.concurrency;
    });
  }

  /** Returns the starts that the queues ahead leave of a limit, which must have a `RateClaim`. */
  unclaimedStarts(limit: RateLimitOptions): number {
    return this.#owner.gate.limits!.allowance(limit).left - this.startsAhead(limit);
  }

  /** Returns the starts of such a limit that go first. It is never below `#claimsAhead`. */
  startsAhead(limit: RateLimitOptions): number {
    return this.#sumAhead((queue) =>
      Math.max(queue.claimedSlots, queue.keptStarts(queue.rateClaimOn(limit)!))
    );
  }

  /** The claims on slots that go before this queue's next start. */
  get #claimsAhead(): number {
    return this.#sumAhead((queue) => queue.claimedSlots);
  }

  /** A queue that is not ahead still counts once if it is recovering. */
  #sumAhead(claimOf: (queue: QueueDemand) => number): number {
    const { demands, ordering } = this.#group;
    let claims = 0;
    for (const queue of demands) {
      const startsBefore = ordering.startsBefore(this.#own, queue);
      if (startsBefore > 0) claims += Math.min(startsBefore, claimOf(queue));
      else if (queue !== this.#own && queue.isRecovering) claims++;
    }
    return claims;
  }
}
