/**
 * Lists what a delivery needs from a queue's shared rate limits: room in each limit's window, and
 * that no _guard_ is paused. A guard counts nothing, and only carries another party's pause: a key's
 * claim (`key_claims.ts`), a turn (`cost_turns.ts`) or a yield limit (`priority/rate_claim.ts`).
 *
 * @module
 */

import { isYieldLimit } from "../api/queue_options.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import type { CostTurns } from "./cost_turns.ts";
import { type Counter, counterNameFor, type Refusal } from "./counters.ts";
import type { KeyClaims } from "./key_claims.ts";
import type { SharedLimit } from "./shared_limit.ts";

export interface SharedCounter extends Counter {
  readonly store: SharedLimit;
  /** Set if the limit has a cost. */
  readonly turns?: CostTurns | undefined;
}

/** What one delivery needs from the window `name`, in the store of `counter`. */
export interface Charge {
  readonly counter: SharedCounter;
  readonly name: string;
  /** The number of starts, or 0 for a guard. */
  readonly cost: number;
  /** Set for a window of `quota_shares.ts`, which has its own `max`. */
  readonly shareMax?: number;
  /** Positive if the window is known to refuse for that long. */
  readonly knownWaitMs: number;
  /** Describes the refusal, and records what follows from it, such as a cost's promise. */
  refuse(waitMs: number): Refusal;
}

/** A delivery in a booking. */
export interface Candidate {
  readonly active: ActiveDelivery;
  /** Earlier members of its batch that it must not overtake. It shares their obstacle. */
  readonly follows: readonly Candidate[];
  charges: readonly Charge[];
  /** True if nothing is counted, even if all the charges fit. */
  onlyLooks: boolean;
  /** Unset while the delivery may start. */
  obstacle?: Obstacle | undefined;
}

/** The charge that has refused a delivery. */
export interface Obstacle {
  readonly charge: Charge;
  /** It may ask the store, which the booking's other requests do not wait for. */
  waitMs(): number | Promise<number>;
}

/**
 * Returns a delivery's charges under one limit, guards first.
 *
 * @param ignoresClaims True if the delivery need not yield to the higher queues of `priority`.
 */
export function chargesOf(
  counter: SharedCounter,
  active: ActiveDelivery,
  keyClaims: KeyClaims | undefined,
  ignoresClaims: boolean,
): Charge[] {
  const { limit, store, turns } = counter;
  const name = counterNameFor(counter, active);
  if (name === undefined) return [];
  const cost = turns?.weigh(active) ?? 1;
  const refuse = (waitMs: number): Refusal => ({ limit, name, waitMs, cost: turns && cost });
  const guard = (name: string): Charge => (
    { counter, name, cost: 0, knownWaitMs: store.remainingWaitMs(name), refuse }
  );
  if (isYieldLimit(limit)) return ignoresClaims ? [] : [guard(name)];
  const claims = limit.key && !ignoresClaims ? keyClaims?.claimsToRead(name, store) : undefined;
  const charges = claims?.map(guard) ?? [];
  const turn = turns?.turnAheadOf(active, name);
  const turnWaitMs = turns?.turnWaitMs(active, name) ?? 0;
  if (turns && (turn || turnWaitMs > 0)) {
    const refuse = (waitMs: number): Refusal =>
      turns.refuseForTurn(active, name, turns.turnWaitMs(active, name) || waitMs);
    // A guard with a known wait is never sent to the store, and so needs no name of its own.
    charges.push({ ...guard(turn ?? name), knownWaitMs: turnWaitMs, refuse });
  }
  return [...charges, {
    counter,
    name,
    cost,
    // The last answer says when one start fits, which is too early for a higher cost.
    knownWaitMs: cost > 1 || store.spares?.count ? 0 : store.remainingWaitMs(name),
    refuse(waitMs: number): Refusal {
      // If the cost fits after an HTTP 429's pause, no other message is taking the room.
      const unused = store.unusedInPause(name);
      if (turns && unused < cost) return turns.refuseForRoom(active, name, waitMs);
      return { ...refuse(waitMs), unused };
    },
  }];
}

/** Returns true if a window's last answer leaves it half free after the charge, and a key 20 starts. */
export function isAmple({ counter: { limit, store }, name, cost }: Charge): boolean {
  return (store.unusedOf(name) ?? 0) - cost >= Math.max(limit.max / 2, limit.key ? 20 : 0);
}
