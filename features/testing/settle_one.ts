/**
 * `settleOne` is for tests that use a transport's subscription directly, without a worker.
 *
 * @module
 */

import type {
  Delivery,
  Settlement,
  SettleResult,
  Subscription,
} from "../../transports/kit/transport.ts";

/**
 * Settles a single delivery, for example by acknowledging, retrying or dead-lettering it.
 *
 * @param subscription The subscription that received the delivery.
 * @param delivery The object that `receive` returned.
 * @param settlement The action to take.
 * @returns `"settled"`, or `"expired"` if the delivery was already lost or settled.
 * @throws {SettleWriteError} if a copy or dead letter that must precede the acknowledgement could
 *   not be written.
 */
export async function settleOne(
  subscription: Pick<Subscription, "settle">,
  delivery: Delivery,
  settlement: Settlement,
): Promise<SettleResult> {
  return await subscription.settle([{ delivery, settlement }])[0]!;
}
