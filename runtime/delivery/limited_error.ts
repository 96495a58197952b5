/**
 * The error that defers a delivery when a rate limit refuses it.
 *
 * @module
 */

import { DeferError } from "../../core/errors.ts";

/** A deferral that must use no attempt, and must not exhaust the broker's delivery limit. */
export class LimitedError extends DeferError {
  /** @internal */
  static override readonly bqName: string = "LimitedError";

  constructor(delayMs: number) {
    super(delayMs, "the message is waiting for a rate limit");
  }
}
