/**
 * Keeps a message that is only waiting from being dead-lettered by SQS or Service Bus. These
 * brokers count every delivery, even after a plain requeue, and dead-letter a message at a limit.
 *
 * Near that limit, the transport requeues the message by publishing a _copy_, whose count starts
 * from zero. The count is also how crashes are detected, but it cannot distinguish a crash from a
 * wait. So a copy on its first delivery is requeued only as another copy, and a copy that the
 * broker redelivers shows that a handler started and never finished.
 *
 * A message that may have crashed a worker is a _suspect_, and the worker runs it alone.
 *
 * @module
 */

import type { Delivery } from "./transport.ts";

/**
 * The name of the native property that marks a message as a copy. Its value is the message's
 * `crashes`, so that a suspect still runs alone after it has been copied.
 *
 * @internal Exported for the packages of this library.
 */
export const SUSPECT_MARK = "bq-suspect";

/** A message runs alone in this many of its last deliveries. Waiting must not use them up. */
const RESERVED_DELIVERIES = 2;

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
 * @param delivery The delivery's counts. `floor` is the broker's count of earlier deliveries.
 * @param isDeferred True if its handler has started and deferred it. Otherwise the message may
 *   merely have been prefetched at the time of the last crash.
 * @param maxAttempts Up to this many deliveries may be ordinary retries, so they do not make the
 *   copy a suspect.
 * @returns The value of the copy's {@linkcode SUSPECT_MARK}, which is 0 if it is not a suspect.
 *   Undefined means that the original is requeued.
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
  if (isCopy && floor === 0) return crashes;
  // The broker has redelivered this copy, which counts as one more crash.
  if (isCopy && isDeferred) return crashes + 1;
  if (deliveriesLeft > RESERVED_DELIVERIES) return undefined;
  const isSuspect = deliveriesLeft < RESERVED_DELIVERIES && floor >= maxAttempts;
  return isSuspect ? Math.max(1, crashes) : crashes;
}
