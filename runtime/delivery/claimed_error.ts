/**
 * The deferral of a delivery that must wait for another one.
 *
 * @module
 */

import { DeferError } from "../../core/errors.ts";

/**
 * Another delivery has the idempotency claim of this message, or the lease of its schedule. Its worker may have died,
 * and a deferral would make a copy that knows of no crash. So where it can, the worker keeps the delivery unsettled.
 */
export class ClaimedError extends DeferError {
  /** @internal */
  static override readonly bqName: string = "ClaimedError";

  /** The time for which the claim outlives a dead worker, in milliseconds. */
  readonly leaseMs: number;
  /** The time until it ends unless it is extended, in milliseconds. */
  readonly leftMs: number;

  constructor(delayMs: number, message: string, claim: { leaseMs: number; leftMs: number }) {
    super(delayMs, message);
    this.leaseMs = Math.max(claim.leaseMs, claim.leftMs);
    this.leftMs = claim.leftMs;
  }
}
