/**
 * Detects whether the owner of a _claim_, such as the idempotency lock on a message, is alive.
 *
 * `ClaimWaits` needs to know this when a duplicate message waits for the claim and delays others. A
 * dead worker's claim also lasts until its lease expires, but only a living owner extends it. So if
 * the expiry has moved between two observations, the owner is alive.
 *
 * @module
 */

import { BoundedMap } from "../../internal/util/bounded_map.ts";
import type { ClaimedError } from "../delivery/claimed_error.ts";

const MAX_REMEMBERED_CLAIMS = 1_000;

/** What was last observed of a claim. Times come from `Clock.elapsed`. */
interface Observation {
  /** The claim's expiry, when it was first seen or last seen to move. */
  readonly endsAtMs: number;
  /** Until when the last extension counts as a sign of life; -Infinity if none was seen. */
  readonly livesUntilMs: number;
}

/** Remembers claims by message id, because a deferred duplicate comes back as a new delivery. */
export class LivingClaims {
  readonly #observations: Map<string, Observation> = new BoundedMap(MAX_REMEMBERED_CLAIMS);

  /** Records an observation of a claim, and returns true if its owner has extended it recently. */
  observeIsAlive(messageId: string, { leaseMs, leftMs }: ClaimedError, nowMs: number): boolean {
    const [previous, expiresAtMs] = [this.#observations.get(messageId), nowMs + leftMs];
    if (previous === undefined || previous.endsAtMs <= nowMs) {
      this.#observations.set(messageId, { endsAtMs: expiresAtMs, livesUntilMs: -Infinity });
      return false;
    }
    // An owner extends its claim after a third of the lease. A slow response from the store also
    // appears to move the expiry, but by less, so a move of up to a sixth is ignored.
    if (expiresAtMs - previous.endsAtMs <= leaseMs / 6) return nowMs < previous.livesUntilMs;
    this.#observations.set(messageId, { endsAtMs: expiresAtMs, livesUntilMs: nowMs + leaseMs / 2 });
    return true;
  }
}
