/**
 * Checks how a simulated worker waits between the attempts of a message.
 *
 * - The _default backoff_ applies without `retry.baseMs`: 0.5 to 1 s, and then 27 to 30 s each time.
 * - An _in-place retry_ runs in the worker, on a broker that cannot retry (Kafka without tiers).
 *
 * A wait in the worker causes no call to the transport, so `observeMove` learns of it from the
 * delivery's state transitions.
 *
 * @module
 */

import { RetryAfterError } from "../../core/errors.ts";
import type { RetryOptions } from "../../runtime/api/options.ts";
import type { ActiveDelivery } from "../../runtime/delivery/active_delivery.ts";
import type { Outcome } from "../../runtime/delivery/decision.ts";
import type { Settlement } from "../../transports/kit/transport.ts";
import type { Delivered } from "./delivered.ts";
import type { Process } from "./process.ts";
import type { SimSubscription } from "./subscription.ts";

/** The default backoff that a failed delivery is due. */
export interface DefaultBackoff {
  readonly sinceMs: number;
  readonly forMs: number;
  /** True if the worker must spend it, and false if the broker must. */
  readonly isLocal: boolean;
  /** How long the worker had been running when the delivery arrived. */
  readonly workerAgeMs: number;
  /** When the worker stopped waiting and began to settle. NaN until then. */
  endedAtMs: number;
}

const FIRST_WAIT = { fromMs: 500, toMs: 1_000 };
const LATER_WAIT = { fromMs: 27_000, toMs: 30_000 };

/** A stop may always skip this much of the default backoff. */
const SKIPPABLE_MS = 1_000;

const OBSERVED_STATES = ["deciding", "delayedLocally", "awaitingRetry"];

/** Updates the record of a delivery that is about to move to `state`, and checks the move. */
export function observeMove(
  processes: readonly Process[],
  active: ActiveDelivery,
  state: ActiveDelivery["state"],
): void {
  if (!OBSERVED_STATES.includes(active.state)) return;
  for (const process of processes) {
    for (const subscription of process.transport.subscriptions) {
      const delivered = subscription.find(active.delivery);
      if (delivered === undefined || delivered.settles.length > 0) continue;
      if (active.state === "deciding") {
        delivered.defaultBackoff = defaultBackoffOf(process, subscription, delivered, active);
        delivered.isInLocalDelay = state === "delayedLocally";
      }
      if (state === "settling" && delivered.defaultBackoff) {
        delivered.defaultBackoff.endedAtMs = process.simulated.time.nowMs;
      }
      delivered.awaitsRetry = state === "awaitingRetry";
      if (state === "awaitingRetry" && process.simulated.plan.policy.retry === "possible") {
        subscription.transport.rules.reportViolation(
          "a broker that can retry does",
          `${delivered}`,
        );
      }
      if (active.state === "awaitingRetry" && state === "ready") {
        retryInPlace(subscription, delivered, active);
      }
    }
  }
}

/** Returns undefined if the user's options or the handler's error determine the delay. */
function defaultBackoffOf(
  { options: { retry = {}, onUnknownUrn }, runs, lastFailure, simulated: { plan, time } }: Process,
  { pushed }: SimSubscription,
  { reconciled, deliveredAtMs }: Delivered,
  { outcome }: ActiveDelivery,
): DefaultBackoff | undefined {
  if (retry.baseMs !== undefined || !usesBackoff(outcome, onUnknownUrn)) return undefined;
  // A waiting delivery forgets its error, so `outcome` does not have it.
  if (lastFailure.error instanceof RetryAfterError) return undefined;
  const { broker, retryDelay } = plan.policy;
  const isInPlace = plan.policy.retry === "impossible";
  // Only `run` can be forced to stop, so `forcible` tells it from `consume`.
  const run = [...runs].find(({ forcible }) => forcible);
  const waits = pushed
    ? !pushed.isLambda
    : isInPlace || (run !== undefined && broker !== "memory" && broker !== "kafka");
  const isLocal = isInPlace || (!pushed && (retryDelay.kind === "local" || broker === "artemis"));
  const { maxLocalDelayMs = 30_000 } = retry;
  const range = reconciled === 0 ? FIRST_WAIT : LATER_WAIT;
  const waitMs = Math.ceil(randomWaitMs(range, retry, lastFailure.random!));
  const forMs = waits ? Math.min(waitMs, isLocal ? maxLocalDelayMs : Infinity) : 0;
  const workerAgeMs = deliveredAtMs - (run?.sinceMs ?? deliveredAtMs);
  return { sinceMs: time.nowMs, forMs, isLocal, workerAgeMs, endedAtMs: NaN };
}

/** `maxMs` caps a wait that has been drawn from its range, but full jitter scales the capped wait. */
function randomWaitMs(
  { fromMs, toMs }: typeof FIRST_WAIT,
  { maxMs, jitter }: RetryOptions,
  random: number,
): number {
  const limitMs = maxMs || Infinity;
  return jitter === "full"
    ? Math.min(toMs, limitMs) * random
    : Math.min(fromMs + (toMs - fromMs) * random, limitMs);
}

function usesBackoff(outcome: Outcome | undefined, onUnknownUrn: string | undefined): boolean {
  return outcome?.kind === "failed" || outcome?.kind === "poison" ||
    (outcome?.kind === "unknown_urn" && onUnknownUrn !== "release");
}

/** Checks the wait before a retry, of which the broker is asked to provide `brokerDelayMs`. */
export function checkDefaultBackoff(
  { host, transport, pushed, options: { receiving } }: SimSubscription,
  delivered: Delivered,
  brokerDelayMs: number,
): void {
  if (delivered.defaultBackoff === undefined) return;
  const { plan, time, log } = host.simulated;
  const { sinceMs, forMs, isLocal } = delivered.defaultBackoff;
  if (forMs > 0) log.seen.add(`default backoff in the ${isLocal ? "worker" : "broker"}`);
  if (pushed) log.seen.add(`retry through ${pushed.isLambda ? "Lambda" : "a webhook"}`);
  const waitedMs = isLocal ? time.nowMs - sinceMs : brokerDelayMs;
  // A shutdown ends receiving, and may cut a local delay short, which `checkStopInBackoff` checks.
  // It requeues an in-place retry instead.
  const mayBeCutShort = isLocal && plan.policy.retry === "possible" && receiving.aborted;
  const isTooLong = brokerDelayMs > (isLocal ? 0 : forMs) ||
    (forMs === 0 && delivered.isInLocalDelay);
  if (isTooLong || (waitedMs < forMs && !mayBeCutShort)) {
    const detail = `${delivered} waits ${waitedMs} ms, not ${forMs} ms`;
    transport.rules.reportViolation("a retry waits for the default backoff", detail);
  }
}

/**
 * Checks the choice between a retry and a requeue, after a default backoff in the worker. A stop
 * must requeue the message if over a second of the wait remains, and the worker had run for as long
 * as that remainder before the message arrived. In every other case, the attempt must count.
 */
export function checkStopInBackoff(
  { host, transport, options: { receiving } }: SimSubscription,
  delivered: Delivered,
  { kind }: Settlement,
): void {
  const { options: { maxAttempts = 3 }, simulated: { plan: { policy }, log } } = host;
  const { defaultBackoff, reconciled } = delivered;
  if (!defaultBackoff?.isLocal || policy.retry === "impossible") return;
  // The policy may leave poison to the broker, which has nothing to do with a stop.
  const isLeftPoison = kind === "leave" && delivered.kind === "poison" &&
    [policy.poison.off, policy.poison.optedOut].includes("leave");
  if (isLeftPoison || !["retry", "return", "leave"].includes(kind)) return;
  const { sinceMs, forMs, endedAtMs, workerAgeMs } = defaultBackoff;
  const remainingMs = reconciled + 1 < maxAttempts ? sinceMs + forMs - endedAtMs : 0;
  const mustRequeue = receiving.aborted && remainingMs > SKIPPABLE_MS && workerAgeMs >= remainingMs;
  if (mustRequeue) log.seen.add("stop requeues a default wait");
  else if (remainingMs > SKIPPABLE_MS) log.seen.add("stop of a new worker skips a default wait");
  else if (remainingMs > 0) log.seen.add("stop skips the end of a default wait");
  if (kind === (mustRequeue ? policy.shutdown : "retry")) return;
  transport.rules.reportViolation(
    "a stop requeues a long default wait, and no other",
    `${kind} of ${delivered} with ${remainingMs} ms left, which arrived after ${workerAgeMs} ms`,
  );
}

/** Checks and records the beginning of a delivery's next attempt in the worker. */
function retryInPlace(
  subscription: SimSubscription,
  delivered: Delivered,
  { outcome, keptAttempts }: ActiveDelivery,
): void {
  const { host: { options, simulated }, transport: { rules } } = subscription;
  simulated.log.seen.add("retry in place");
  const usesAttempt = outcome?.kind === "failed" ||
    (outcome?.kind === "unknown_urn" && keptAttempts > delivered.reconciled);
  if (usesAttempt) {
    checkDefaultBackoff(subscription, delivered, 0);
    delivered.reconciled++;
  }
  if (usesAttempt && delivered.reconciled >= (options.maxAttempts ?? 3)) {
    rules.reportViolation("no retry at the cap", String(delivered));
  }
  if (delivered.handled) rules.reportViolation("a handled message is acknowledged", `${delivered}`);
  if (delivered.handler) delivered.handler.isRetriedInPlace = true;
  delivered.inPlaceRetries++;
}
