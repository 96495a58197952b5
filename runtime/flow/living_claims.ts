/**
 * Tells the claim of a worker that lives from that of one which may have died. Only a living owner extends its claim.
 *
 * @module
 */

import { BoundedMap } from "../../internal/util/bounded_map.ts";
import type { ClaimedError } from "../delivery/claimed_error.ts";

/** The most claims that are remembered. */
const MAX_CLAIMS = 1_000;

/** The end of a claim when it was last seen to move, and the time until which that counts as a sign of life. */
interface Seen {
  readonly endsAtMs: number;
  readonly livesUntilMs: number;
}

/** Claims are remembered by the id of their message, because a deferred duplicate comes back as a new delivery. */
export class LivingClaims {
  readonly #seen: Map<string, Seen> = new BoundedMap(MAX_CLAIMS);

  /** Notes a claim that a message has met at a time of `Clock.elapsed`. Returns true if it was extended lately. */
  lives(messageId: string, { leaseMs, leftMs }: ClaimedError, nowMs: number): boolean {
    const [seen, endsAtMs] = [this.#seen.get(messageId), nowMs + leftMs];
    if (seen === undefined || seen.endsAtMs <= nowMs) {
      this.#seen.set(messageId, { endsAtMs, livesUntilMs: -Infinity });
      return false;
    }
    // An owner extends after a third of the lease. A slow answer of the store moves the end too, but by less.
    if (endsAtMs - seen.endsAtMs <= leaseMs / 6) return nowMs < seen.livesUntilMs;
    this.#seen.set(messageId, { endsAtMs, livesUntilMs: nowMs + leaseMs / 2 });
    return true;
  }
}
