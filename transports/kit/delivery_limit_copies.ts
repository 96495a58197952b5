/**
 * Keeps SQS and Service Bus from dead-lettering a message that has only been waiting. These brokers
 * count every delivery, even after a plain requeue, and dead-letter a message at a limit.
 *
 * Near that limit, the transport requeues the message by publishing a _copy_, whose count starts
 * from zero. The count is also the only evidence of a crash, but a requeue raises it too. So a copy
 * on its first delivery is requeued only as another copy. If the broker does redeliver a copy, a
 * worker may have died while handling it, so the redelivery is taken as a sign of a crash.
 *
 * A message that may have crashed a worker is a _suspect_, and the worker runs it alone.
 *
 * @module
 */

import type { Delivery } from "./transport.ts";

/**
 * The name of the native property that marks a message as a copy, whether or not it is a suspect.
 * Its value is the message's `crashes`, so that a suspect still runs alone after it is copied.
 *
 * @internal Exported for the packages of this library.
 */
export const SUSPECT_MARK = "bq-suspect";

/** How many of a message's last deliveries are kept for running it alone, and not for waiting. */
const DELIVERIES_KEPT_FOR_ISOLATION = 2;

/** The fields of a delivery that describe the message's earlier deliveries. */
type DeliveryCounts = Pick<Delivery, "counting" | "crashes" | "deliveriesLeft" | "isCopy">;

/**
 * Reads the {@linkcode SUSPECT_MARK} of a message.
 *
 * @param mark The property's value, or undefined if the message does not have it.
 * @returns The fields to add to the message's delivery.
 * @internal Exported for the packages of this library.
 */
export function readMark(mark: unknown): Pick<Delivery, "crashes" | "isCopy"> {
  if (mark === undefined) return {};
  const crashes = Number(mark);
  return Number.isSafeInteger(crashes) && crashes > 0
    ? { isCopy: true, crashes }
    : { isCopy: true };
}

/**
 * Decides whether a message that has not failed is requeued as itself or as a copy.
 *
 * @param delivery `floor` is the broker's count of earlier deliveries. `deliveriesLeft` is how many
 *   more the broker allows, or undefined if no limit is known.
 * @param isDeferred True if the handler ran and postponed the message. If false, the message is not
 *   blamed for the last crash, because it may merely have been prefetched at that time.
 * @param maxAttempts Up to this many deliveries may be ordinary retries, so they do not make the
 *   copy a suspect.
 * @returns Undefined to requeue the original. Otherwise the crash count to store in the copy's
 *   {@linkcode SUSPECT_MARK}, which is 0 if the copy is not a suspect.
 * @internal Exported for the packages of this library.
 */
export function markOfCopy(
  { counting: { floor = 0 }, crashes = 0, deliveriesLeft, isCopy }: DeliveryCounts,
  isDeferred: boolean,
  maxAttempts: number = 1,
): number | undefined {
  if (deliveriesLeft === undefined) return undefined;
  const deliveryLimit = floor + 1 + deliveriesLeft;
  // Crashes have used up the deliveries that the broker allows, so let it dead-letter the message.
  if (crashes >= deliveryLimit) return undefined;
  // Requeueing a copy on its first delivery would raise its count, which would look like a crash.
  if (isCopy && floor === 0) return crashes;
  // The broker has redelivered this copy, which counts as one more crash.
  if (isCopy && isDeferred) return crashes + 1;
  if (deliveriesLeft > DELIVERIES_KEPT_FOR_ISOLATION) return undefined;
  // If a reserved delivery is already used, and retries do not explain that, assume a crash.
  const isSuspect = deliveriesLeft < DELIVERIES_KEPT_FOR_ISOLATION && floor >= maxAttempts;
  return isSuspect ? Math.max(1, crashes) : crashes;
}
