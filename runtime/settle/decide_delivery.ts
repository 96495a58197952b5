/**
 * Gives `decide` the facts of an active delivery.
 *
 * @module
 */

import { markOfCopy } from "../../transports/kit/counted_returns.ts";
import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import type { ActiveDelivery } from "../delivery/active_delivery.ts";
import { ACK, decide, type Decision, type Outcome } from "../delivery/decide.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import { optionsFor } from "../delivery/examine.ts";

/**
 * Decides how an active delivery is settled. A handler's own `maxAttempts` and `retry` override the client's.
 *
 * @param mayCopy True when it may wait in the worker, and then lose its place.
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
  const isCopied = mayCopy && transport.policy.returnCounts === true &&
    markOfCopy(delivery, true) !== undefined;
  const subject = {
    queue: delivery.queue,
    body: delivery.body,
    metaQueue,
    routedTo: delivery.routedTo,
    reconciled,
    canonical,
    isNearLimit: isCopied && !delivery.isCopy,
    isCopy: isCopied && delivery.isCopy,
    nowMs: clock.now(),
    random: options.random(),
  };
  const own = optionsFor(active.message, options);
  // A release would copy the count that came, without the attempts that the worker has kept.
  const carriesCount = outcome.kind === "deferred" && active.keptAttempts > 0;
  const decideBy = (policy: SettlementPolicy): Decision =>
    decide(
      outcome,
      policy.returnCounts ? subject : { ...subject, isNearLimit: false, isCopy: false },
      carriesCount ? { ...policy, release: "counted" } : policy,
      own,
    );
  const decision = env.companion?.link?.decide(active, outcome, decideBy) ??
    decideBy(transport.policy);
  const { settlement } = decision;
  if (settlement.kind !== "return" || !settlement.unstarted) return decision;
  // Service Bus counts only a delivery that has run. Without that count, a deferral could repeat forever.
  const { run } = active;
  const hasRun = outcome.kind === "deferred" || run?.reachedHandler || run?.reachedHandlerBefore;
  return hasRun ? { ...decision, settlement: { ...settlement, hasRun } } : decision;
}
