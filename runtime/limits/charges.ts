/**
 * Lists a delivery's _charges_: what it needs from each _window_, a named counter in the store of a
 * shared rate limit. Most need room for a cost. A _guard_ counts nothing, and only needs its window
 * not to be paused. Other messages use such pauses to hold this one back: for a key's claim
 * (`key_claims.ts`), a turn (`cost_turns.ts`) or a yield limit (`priority/rate_claim.ts`).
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
    // The store's last answer gives the wait for one start, which is too short for a higher cost.
    knownWaitMs: cost > 1 || store.spares?.count ? 0 : store.remainingWaitMs(name),
    refuse(waitMs: number): Refusal {
      // If only an HTTP 429's pause is in the way, nothing is overtaking, so no turn is needed.
      const unused = store.unusedInPause(name);
      if (turns && unused < cost) return turns.refuseForRoom(active, name, waitMs);
      return { ...refuse(waitMs), unused };
    },
  }];
}

/** Returns the windows in which a delivery is counted. */
export function windowsOf(
  counters: readonly SharedCounter[],
  active: ActiveDelivery,
): Pick<Charge, "counter" | "name">[] {
  return counters.flatMap((counter) => {
    const name = counterNameFor(counter, active);
    return name === undefined ? [] : { counter, name };
  });
}

/** Returns true if the charge leaves half the window free, and at least 20 starts for a key. */
export function isAmple({ counter: { limit, store }, name, cost }: Charge): boolean {
  return (store.unusedOf(name) ?? 0) - cost >= Math.max(limit.max / 2, limit.key ? 20 : 0);
}
