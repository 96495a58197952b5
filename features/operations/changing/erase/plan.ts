/**
 * Plans the erasure of one customer's data.
 *
 * @module
 */

import { BabelQueueError } from "../../../../core/errors.ts";
import type { BabelQueue } from "../../../../runtime/babel_queue.ts";
import type { EraseOptions, ErasurePlan } from "../../model/erasure.ts";

/**
 * Plans to erase a customer.
 *
 * @param _bq The client.
 * @param _options The filter.
 * @returns A plan that changes nothing until you call its `apply`.
 */
export function planErase(_bq: BabelQueue, _options: EraseOptions): Promise<ErasurePlan> {
  return Promise.reject(new BabelQueueError("unsupported", "Cannot erase: not implemented"));
}
