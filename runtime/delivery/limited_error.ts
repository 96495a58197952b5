/**
 * The error that defers a delivery when a rate limit refuses it.
 *
 * @module
 */

import { DeferError } from "../../core/errors.ts";

/** The message of every `LimitedError`. Unlike the class, it is kept in the events of a thread. */
export const LIMITED_MESSAGE = "the message is waiting for a rate limit";

/** A deferral that must use no attempt, and must not exhaust the broker's delivery limit. */
export class LimitedError extends DeferError {
  /** @internal */
  static override readonly bqName: string = "LimitedError";

  constructor(delayMs: number) {
    super(delayMs, LIMITED_MESSAGE);
  }
}
