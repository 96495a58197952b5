/**
 * Implements the batch method `Subscription.settle` with one call per delivery. A transport uses it
 * if the broker's client has no batch call, or if the calls are combined at a lower level.
 *
 * @module
 */

import { callAsPromise } from "../../internal/util/timeouts.ts";
import type { Delivery, SettleEntry, Settlement, SettleResult } from "./transport.ts";

/**
 * Calls `settle` for each entry, in order and in the same tick.
 *
 * @param batch The deliveries and their settlements.
 * @param settle Settles one delivery. If it throws or rejects, only that delivery is affected.
 * @returns One promise for each entry, in the same order.
 */
export function settleEach(
  batch: readonly SettleEntry[],
  settle: (delivery: Delivery, settlement: Settlement) => Promise<SettleResult>,
): Promise<SettleResult>[] {
  return batch.map(({ delivery, settlement }) => callAsPromise(() => settle(delivery, settlement)));
}
