/**
 * The check of the client that an operation is given.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";

/** Returns the first argument of an operation, checked. */
export function clientOf(bq: BabelQueue): BabelQueue {
  if ((bq as Partial<BabelQueue> | null)?.internals !== undefined) return bq;
  const message = "Cannot run an operation: its first argument is not a BabelQueue";
  throw new BabelQueueError("invalid_option", message);
}
