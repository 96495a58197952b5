/**
 * Validates the client that is passed as an operation's first argument.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";

/** Returns `bq`, or throws `invalid_option` if it is not a `BabelQueue`. */
export function requireClient(bq: BabelQueue): BabelQueue {
  if ((bq as Partial<BabelQueue> | null)?.internals !== undefined) return bq;
  const message = "Cannot run an operation: its first argument is not a BabelQueue";
  throw new BabelQueueError("invalid_option", message);
}
