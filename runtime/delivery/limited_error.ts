/**
 * The error that defers a delivery when a rate limit refuses it.
 *
 * @module
 */

import { DeferError } from "../../core/errors.ts";

/** Defers a delivery without using an attempt or counting towards the broker's delivery limit. */
export class LimitedError extends DeferError {
  /** @internal */
  static override readonly bqName: string = "LimitedError";

  constructor(delayMs: number) {
    super(delayMs, "it is waiting for a limit");
  }
}
