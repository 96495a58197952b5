/**
 * Checks how a simulated worker waits between the attempts of a message.
 *
 * - The _default backoff_ applies without `retry.baseMs`: 1 s, and then 30 s each time.
 * - An _in-place retry_ runs in the worker, on a broker that cannot retry (Kafka without tiers).
 *
 * A wait in the worker causes no call to the transport, so `observeMove` learns of it from the
 * delivery's state transitions.
 *
 * @module
 */

import { RetryAfterError } from "../../core/errors.ts";
import type { ActiveDelivery } from "../../runtime/delivery/active_delivery.ts";
import type { Outcome } from "../../runtime/delivery/decide.ts";
import type { Delivered } from "./delivered.ts";
import type { Process } from "./process.ts";
import type { SimSubscription } from "./subscription.ts";

/** The default backoff that a failed delivery is due, before jitter. */
export interface DefaultBackoff {
  readonly sinceMs: number;
  readonly forMs: number;
  /** True if the worker must spend it, and false if the broker must. */
  readonly isLocal: boolean;
}

const OBSERVED_STATES = ["deciding", "awaitingRetry"];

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
  { options: { retry = {}, onUnknownUrn }, runs, simulated: { plan: { policy }, time } }: Process,
  { pushed }: SimSubscription,
  { reconciled }: Delivered,
  { outcome }: ActiveDelivery,
): DefaultBackoff | undefined {
  if (retry.baseMs !== undefined || !usesBackoff(outcome, onUnknownUrn)) return undefined;
  const isInPlace = policy.retry === "impossible";
  // Only `run` can be forced to stop, so `forcible` tells it from `consume`.
  const isRun = pushed === undefined && [...runs].some(({ forcible }) => forcible);
  const waits = isInPlace || (isRun && policy.broker !== "memory" && policy.broker !== "kafka");
  const isLocal = isInPlace || policy.retryDelay.kind === "local" || policy.broker === "artemis";
  const { maxMs, maxLocalDelayMs = 30_000 } = retry;
  const limitMs = Math.min(maxMs || Infinity, isLocal ? maxLocalDelayMs : Infinity);
  const forMs = waits ? Math.min(reconciled === 0 ? 1_000 : 30_000, limitMs) : 0;
  return { sinceMs: time.nowMs, forMs, isLocal };
}

function usesBackoff(outcome: Outcome | undefined, onUnknownUrn: string | undefined): boolean {
  if (outcome?.kind === "failed") return !(outcome.error instanceof RetryAfterError);
  return outcome?.kind === "poison" ||
    (outcome?.kind === "unknown_urn" && onUnknownUrn !== "release");
}

/** Checks the wait before a retry, of which the broker is asked to provide `brokerDelayMs`. */
export function checkDefaultBackoff(
  { host, transport, options: { receiving } }: SimSubscription,
  delivered: Delivered,
  brokerDelayMs: number,
): void {
  if (delivered.defaultBackoff === undefined) return;
  const { options, simulated: { plan, time, log } } = host;
  const { sinceMs, forMs, isLocal } = delivered.defaultBackoff;
  if (forMs > 0) log.seen.add(`default backoff in the ${isLocal ? "worker" : "broker"}`);
  const waitedMs = isLocal ? time.nowMs - sinceMs : brokerDelayMs;
  // A shutdown ends receiving, and cuts a local delay short. It requeues an in-place retry instead.
  const mayBeCutShort = isLocal && plan.policy.retry === "possible" && receiving.aborted;
  const mayBeShorter = mayBeCutShort || options.retry?.jitter === "full";
  const isTooLong = brokerDelayMs > (isLocal ? 0 : forMs) ||
    (forMs === 0 && delivered.isInLocalDelay);
  if (isTooLong || (waitedMs < forMs && !mayBeShorter)) {
    const detail = `${delivered} waits ${waitedMs} ms, not ${forMs} ms`;
    transport.rules.reportViolation("a retry waits for the default backoff", detail);
  }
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
