/**
 * The error that postpones a delivery until another delivery has finished.
 *
 * @module
 */

import { DeferError } from "../../core/errors.ts";

/**
 * Thrown when another delivery holds a _claim_ (a lock that expires) that this one needs: either
 * the message's idempotency lock, or the lease that keeps a schedule's runs from overlapping.
 *
 * The claim's owner may have crashed, and an ordinary deferral would publish a copy that carries no
 * evidence of the crash. So where possible, the worker keeps the delivery unsettled instead.
 */
export class ClaimedError extends DeferError {
  /** @internal */
  static override readonly bqName: string = "ClaimedError";

  /** How long the claim can outlive a dead worker. */
  readonly leaseMs: number;
  /** The time until the claim expires, unless its owner extends it. */
  readonly leftMs: number;

  constructor(delayMs: number, message: string, claim: { leaseMs: number; leftMs: number }) {
    super(delayMs, message);
    this.leaseMs = Math.max(claim.leaseMs, claim.leftMs);
    this.leftMs = claim.leftMs;
  }
}
