/**
 * Finds the messages that kill their worker. A crash marks all that were in that worker, so a marked message is only
 * a suspect. It is the cause when workers die while it runs alone.
 *
 * @module
 */

import { saturate } from "../../core/attempts.ts";
import { BabelQueueError } from "../../core/errors.ts";
import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import type { Delivery } from "../../transports/kit/transport.ts";

/**
 * The `crashes` that convict a message with fewer attempts. So the first run of a suspect is never its last chance,
 * for which each worker of a fleet would have to wait for its long jobs.
 */
const MIN_CRASHES = 3;

/** Where the broker counts the deliveries that were never settled. */
export type CrashCount = SettlementPolicy["brokerCount"];

/**
 * How near a suspect is to the dead-letter queue. One more crash of its own takes a `lastChance` there, and the crash
 * of any message in its worker may take an `urgent` one.
 */
export type Suspicion = "suspect" | "lastChance" | "urgent";

/** The verdict on a delivery. The `cause` of the crashes meets no handler. */
export type CrashVerdict = "clear" | Suspicion | "cause";

/** Returns false for a delivery that is `clear` whatever its body says. */
export function mayBeSuspect(delivery: Delivery, crashCountSource: CrashCount): boolean {
  return crashCountSource === "body" || (delivery.counting.floor ?? 0) > 0 ||
    (delivery.crashes ?? 0) > 0;
}

/**
 * Judges a delivery by the transport's evidence of crashes, and by the broker's own count.
 *
 * That count also rises with each retry, so it says nothing until it reaches `maxAttempts`, which no retry does. A
 * count that only the body carries, on a broker that does not keep it, is a producer's or another SDK's word: the
 * handler runs once more. Contract: C138, R17.
 *
 * @param reconciled Earlier deliveries, both counts combined.
 * @param keepsRecords False when a message that fails for good is dropped. Evidence alone then drops none.
 */
export function crashVerdict(
  { counting, crashes = 0, deliveriesLeft = Infinity }: Delivery,
  crashCountSource: CrashCount,
  reconciled: number,
  maxAttempts: number,
  keepsRecords: boolean,
): CrashVerdict {
  const earlier = saturate(counting.floor ?? 0);
  const counted = crashCountSource === "body"
    ? reconciled
    : crashCountSource === "beside"
    ? earlier
    : 0;
  // The first of `crashes` stands for the shared ones. Each later one came while the message ran alone.
  const crashesLeft = keepsRecords ? Math.max(MIN_CRASHES, maxAttempts) - crashes : Infinity;
  // Redis records each crash alone, so there a count that shared crashes have raised convicts no message.
  const isShared = crashCountSource === "body" && crashes === 1;
  if ((counted > maxAttempts && !isShared) || crashesLeft <= 0) return "cause";
  // SQS and Service Bus count a retry as they count a crash. The last two deliveries suffice to find the cause.
  const mayBeRetry = crashCountSource === "none" && crashes === 0;
  // A quorum queue's count is not in `counting`, so there the mark of a suspect shows the earlier deliveries.
  const isNearLimit = deliveriesLeft <= 1 &&
    (earlier >= (mayBeRetry ? maxAttempts : 1) || (crashes > 0 && crashCountSource === "beside"));
  if (isNearLimit || (counted === maxAttempts && !isShared)) return "urgent";
  if (crashes === 0) return "clear";
  return crashesLeft === 1 || counted >= maxAttempts ? "lastChance" : "suspect";
}

/**
 * Returns true when `onFinalFailure` may run for the `cause` of crashes. The hook may crash too, so it runs only at the
 * first delivery with that verdict, and not at the last one that the broker allows.
 */
export function mayRiskHook(
  delivery: Delivery,
  crashCountSource: CrashCount,
  reconciled: number,
  maxAttempts: number,
): boolean {
  const { counting: { floor = 0 }, crashes = 0, deliveriesLeft } = delivery;
  if (deliveriesLeft === 0) return false;
  // A quorum queue convicts at a count of its own, and leaves one delivery at the first verdict.
  if (crashCountSource === "beside" && crashes > 1 && deliveriesLeft !== undefined) return true;
  const before = { ...delivery, counting: { floor: floor - 1 }, crashes: crashes - 1 };
  return crashVerdict(before, crashCountSource, reconciled - 1, maxAttempts, true) !== "cause";
}

/** The error of the message that caused the crashes. */
export function neverSettledError(
  messageId: string,
  queue: string,
  deliveries: number,
  maxAttempts: number,
): BabelQueueError {
  return new BabelQueueError(
    "never_settled",
    `Cannot handle message '${messageId}' from '${queue}' again: it was delivered ${deliveries} times ` +
      `and never settled, limit ${maxAttempts}; its worker may have ended while it was handled`,
  );
}
