/**
 * The error that defers a delivery when a rate limit refuses it.
 *
 * @module
 */

import { DeferError } from "../../core/errors.ts";

/** Waiting for a rate limit must use neither an attempt nor one of the broker's deliveries. */
export class LimitedError extends DeferError {
  /** @internal */
  static override readonly bqName: string = "LimitedError";

  constructor(delayMs: number) {
    super(delayMs, "it is waiting for a limit");
  }
}
