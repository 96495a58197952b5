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
  /** The time for which the claim outlives a dead worker, in milliseconds. */
  readonly leaseMs: number;

  constructor(delayMs: number, leaseMs: number, message: string) {
    super(delayMs, message);
    this.leaseMs = leaseMs;
  }
}
