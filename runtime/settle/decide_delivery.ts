/**
 * Connects the worker to the pure function `decide`: gathers its inputs from a delivery, and lets
 * the _companion_ (an optional store that delays messages for the broker) override the decision.
 *
 * @module
 */

import { markOfCopy } from "../../transports/kit/delivery_limit_copies.ts";
import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import { refusalOf } from "../../transports/kit/refusal_kinds.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import { ACK, decide } from "../delivery/decide.ts";
import type { Decision, Outcome, TimedSettlement } from "../delivery/decision.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import { optionsFor } from "../delivery/examine.ts";
import type { PendingSettlement } from "./settle_batch.ts";

/**
 * Decides how to settle a delivery. A handler's `maxAttempts` and `retry` override the client's.
 *
 * @param mayCopy True if the message may wait in the worker and then be replaced by a newly
 *   published copy, which loses its position in the queue.
 */
export function decideDelivery(
  active: ActiveDelivery,
  outcome: Outcome,
  env: DeliveryEnvironment,
  mayCopy: boolean = false,
): Decision {
  // The most common outcome needs neither the clock nor a random number.
  if (outcome.kind === "handled") return ACK;
  const { options, transport, clock } = env;
  const { delivery, message: { metaQueue, reconciled, canonical } } = active;
  // SQS and Service Bus count every delivery (`returnCounts`). Near their limit, the transport
  // requeues a message as a copy, whose count starts again. `markOfCopy` is defined if it would do
  // so for a deferred message, which is what `true` stands for.
  const requeuesAsCopy = mayCopy && transport.policy.returnCounts === true &&
    markOfCopy(delivery, true) !== undefined;
  const messageFacts = {
    queue: delivery.queue,
    body: delivery.body,
    metaQueue,
    routedTo: delivery.routedTo,
    reconciled,
    canonical,
    isNearLimit: requeuesAsCopy && !delivery.isCopy,
    isCopy: requeuesAsCopy && delivery.isCopy,
    nowMs: clock.now(),
    random: options.random(),
  };
  const decideOptions = optionsFor(active.message, options);
  // `keptAttempts` is set if this worker ran retries itself because the queue was full. A release
  // would requeue the original count and lose those attempts. With `release: "counted"`, `decide`
  // chooses a retry instead, which carries the current count.
  const mustCarryAttempts = outcome.kind === "deferred" && active.keptAttempts > 0;
  const decideWithPolicy = (policy: SettlementPolicy): Decision =>
    decide(
      outcome,
      policy.returnCounts ? messageFacts : { ...messageFacts, isNearLimit: false, isCopy: false },
      mustCarryAttempts ? { ...policy, release: "counted" } : policy,
      decideOptions,
    );
  const decision = env.companion?.link?.decide(active, outcome, decideWithPolicy) ??
    decideWithPolicy(transport.policy);
  const { settlement } = decision;
  if (settlement.kind !== "return" || !settlement.unstarted) return decision;
  // Service Bus counts an `unstarted` return as a delivery only if `hasRun` is set. Without that
  // count, a deferral could repeat forever.
  const { run } = active;
  const hasRun = outcome.kind === "deferred" || run?.reachedHandler || run?.reachedHandlerBefore;
  return hasRun ? { ...decision, settlement: { ...settlement, hasRun } } : decision;
}

/**
 * Returns the decision that replaces a failed write, if only the place of its delay was at fault.
 * The broker stands in for the companion, and the worker for the broker.
 */
export function decideFallback(
  { active, settlement, cause }: PendingSettlement,
  writeError: unknown,
  env: DeliveryEnvironment,
): Decision | undefined {
  // Only a copy planned by the companion has `instead`.
  const { instead } = settlement as TimedSettlement;
  if (instead || !("delayMs" in settlement) || refusalOf(writeError) !== "noDelay") return instead;
  const error = active.outcome?.kind === "failed" ? active.outcome.error : undefined;
  const refused = { settlement, cause, error };
  return decideDelivery(active, { kind: "writeFailed", refused }, env);
}
