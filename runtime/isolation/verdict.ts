/**
 * Decides from a delivery's counters whether the message has been crashing workers.
 *
 * A crash leaves the same evidence on every message that the worker held, so such a message is only
 * a _suspect_. It is found to be the _cause_ when workers keep dying while it runs alone.
 *
 * A suspect's `Delivery.crashes` is 1 for all the crashes that it shared with other messages, plus
 * 1 for each crash while it ran alone. `counting.floor` is the broker's count of past deliveries.
 *
 * On Artemis and the Redis layout `zset`, crashes use up attempts, so a suspect's last chance can
 * come sooner. On Kafka, it can take two more crashes to find the suspects.
 *
 * @module
 */

import { clampAttempts } from "../../core/attempts.ts";
import { BabelQueueError } from "../../core/errors.ts";
import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import type { Delivery } from "../../transports/kit/transport.ts";

/**
 * The minimum `crashes` needed to blame a message, even if `maxAttempts` is lower. Otherwise a
 * suspect's first run could be its last chance. Such a run waits for the worker's long jobs to
 * finish, and every worker in a fleet would have to do that.
 */
const MIN_CRASHES_TO_BLAME = 3;

/** Where the broker counts never-settled deliveries: in the `body`, `beside` it, or nowhere. */
export type CrashCountSource = SettlementPolicy["brokerCount"];

/**
 * How close a suspect is to being dead-lettered. For `lastChance`, one more crash while it runs
 * alone is enough. For `urgent`, a crash caused by any message in the worker may be enough.
 */
export type Suspicion = "suspect" | "lastChance" | "urgent";

/** The verdict on a delivery. A `cause` is not passed to its handler again. */
export type CrashVerdict = "clear" | Suspicion | "cause";

/** A quick check before decoding. False means that the verdict is `clear`, whatever the body. */
export function mayBeSuspect(delivery: Delivery, crashCountSource: CrashCountSource): boolean {
  return crashCountSource === "body" || (delivery.counting.floor ?? 0) > 0 ||
    (delivery.crashes ?? 0) > 0;
}

/**
 * Judges a delivery by the transport's evidence of crashes, and by the broker's delivery count.
 *
 * The broker's count also rises with each retry, so it is no evidence until it reaches
 * `maxAttempts`, which retries alone never do. A count in the body that the broker does not
 * maintain was set by a producer or another SDK, so the handler still runs once more.
 * Contract: C138, R17.
 *
 * @param reconciledCount The number of earlier deliveries, from the body's and the broker's counts.
 * @param keepsFailedMessages False if a message that fails for good is dropped. `crashes` alone
 *   then never makes a message the `cause`.
 */
export function crashVerdict(
  { counting, crashes = 0, deliveriesLeft = Infinity }: Delivery,
  crashCountSource: CrashCountSource,
  reconciledCount: number,
  maxAttempts: number,
  keepsFailedMessages: boolean,
): CrashVerdict {
  const earlierDeliveries = clampAttempts(counting.floor ?? 0);
  const countBesideBody = crashCountSource === "beside" ? earlierDeliveries : 0;
  const brokerCount = crashCountSource === "body" ? reconciledCount : countBesideBody;
  const crashesToBlame = Math.max(MIN_CRASHES_TO_BLAME, maxAttempts);
  const crashesLeft = keepsFailedMessages ? crashesToBlame - crashes : Infinity;

  // Redis, which counts in the body, records every crash of a message that runs alone. If there was
  // none, only shared crashes have raised the count, and they must not get it dead-lettered.
  const hasOnlySharedCrashes = crashCountSource === "body" && crashes === 1;
  const isPastMaxAttempts = brokerCount > maxAttempts && !hasOnlySharedCrashes;
  const isAtMaxAttempts = brokerCount === maxAttempts && !hasOnlySharedCrashes;
  if (isPastMaxAttempts || crashesLeft <= 0) return "cause";
  if (isAtMaxAttempts) return "urgent";

  // SQS and Service Bus count retries and crashes alike, so earlier deliveries may be mere retries.
  // Suspicion can wait for the last two deliveries, which are enough to find the cause.
  const mayBeRetry = crashCountSource === "none" && crashes === 0;
  const deliveriesToSuspect = mayBeRetry ? maxAttempts : 1;
  // The count of a RabbitMQ quorum queue is not in `counting`, so there `crashes` is the sign of
  // earlier deliveries.
  const hasCrashedOnQuorumQueue = crashes > 0 && crashCountSource === "beside";
  const mayHaveCrashed = earlierDeliveries >= deliveriesToSuspect || hasCrashedOnQuorumQueue;
  const isNearBrokerLimit = deliveriesLeft <= 1;
  if (isNearBrokerLimit && mayHaveCrashed) return "urgent";

  if (crashes === 0) return "clear";
  const isOneCrashFromBlame = crashesLeft === 1 || brokerCount >= maxAttempts;
  return isOneCrashFromBlame ? "lastChance" : "suspect";
}

/**
 * Returns true if `onFinalFailure` may run for the `cause` of crashes. The hook may crash too, so
 * it runs only on the first delivery with that verdict, and never on the broker's last delivery.
 */
export function mayRiskHook(
  delivery: Delivery,
  crashCountSource: CrashCountSource,
  reconciledCount: number,
  maxAttempts: number,
): boolean {
  const { counting: { floor = 0 }, crashes = 0, deliveriesLeft } = delivery;
  if (deliveriesLeft === 0) return false;
  // For a RabbitMQ quorum queue, the transport identifies the cause by its own threshold. It sets
  // `deliveriesLeft` above 0 only on the first such delivery.
  const isBlamedByTransport = crashCountSource === "beside" && crashes > 1 &&
    deliveriesLeft !== undefined;
  if (isBlamedByTransport) return true;

  // Judge the previous delivery, on which every count was one lower.
  const previousDelivery = { ...delivery, counting: { floor: floor - 1 }, crashes: crashes - 1 };
  const keepsFailedMessages = true;
  const previousVerdict = crashVerdict(
    previousDelivery,
    crashCountSource,
    reconciledCount - 1,
    maxAttempts,
    keepsFailedMessages,
  );
  return previousVerdict !== "cause";
}

/** Creates the error with which the `cause` of crashes fails. */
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
