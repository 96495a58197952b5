/**
 * The deferral of a delivery that a rate limit has refused.
 *
 * @module
 */

import { DeferError } from "../../core/errors.ts";

/** The message has only waited for a limit, which must use neither an attempt nor one of the broker's deliveries. */
export class LimitedError extends DeferError {
  /** @internal */
  static override readonly bqName: string = "LimitedError";

  constructor(delayMs: number) {
    super(delayMs, "it is waiting for a limit");
  }
}
