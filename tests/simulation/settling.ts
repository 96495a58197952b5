/**
 * Implements `settle` and `extend` for `SimSubscription`. Each call is checked by `Rules`, may be
 * hit by a random fault, and travels to the broker and back over the simulated network (`line`).
 *
 * @module
 */

import { ConnectionError, SettleWriteError } from "../../core/errors.ts";
import type {
  Delivery,
  SettleEntry,
  Settlement,
  SettleResult,
} from "../../transports/kit/transport.ts";
import { MAX_TWINS } from "./broker.ts";
import { faultOfExtend, faultOfSettle } from "./faults_at.ts";
import type { Delivered } from "./delivered.ts";
import { applySettlement, writes } from "./effects.ts";
import type { SimSubscription } from "./subscription.ts";

/** Settles a batch. The whole call may throw, or each entry may fail separately. */
export function settle(
  subscription: SimSubscription,
  batch: readonly SettleEntry[],
): Promise<SettleResult>[] {
  const { rules } = subscription.transport;
  const { faults } = subscription.host.simulated;
  if (!faults.strikes("settle throws")) {
    return batch.map(({ delivery, settlement }) => settleOne(subscription, delivery, settlement));
  }
  for (const { delivery, settlement } of batch) {
    const delivered = subscription.find(delivery)!;
    rules.answered(delivered, rules.settle(subscription, delivered, settlement), "failed");
  }
  throw new Error("the settle could not be made");
}

function settleOne(
  subscription: SimSubscription,
  delivery: Delivery,
  settlement: Settlement,
): Promise<SettleResult> {
  const { rules, line } = subscription.transport;
  const { faults, broker, log } = subscription.host.simulated;
  const delivered = subscription.find(delivery)!;
  const call = rules.settle(subscription, delivered, settlement);
  // Some settlements write a copy or dead letter before they remove the original. That write may be
  // refused, or succeed without a confirmation, which leaves a duplicate (a _twin_) in the broker.
  const needsWrite = writes(settlement, broker.plan);
  const isWriteRefused = needsWrite && faults.strikes("settle write fails");
  const isWriteUnconfirmed = needsWrite && faults.strikes("settle write unsure");
  const applyAtBroker = (): SettleResult => {
    if (settlement.kind === "leave") return "settled";
    if (isWriteRefused) throw new SettleWriteError("the broker refused the write");
    if (isWriteUnconfirmed && delivered.item.message.duplicateCount++ < MAX_TWINS) {
      applySettlement(broker, delivered, settlement, "write only");
      throw new SettleWriteError("the broker did not confirm the write");
    }
    if (!broker.isLeasedTo(delivered.item, delivery)) return "expired";
    delivered.done = true;
    if (settlement.kind === "ack" && !call.handled) {
      log.step("broker", `drops ${delivered}`);
      delivered.item.message.dropped++;
    }
    applySettlement(broker, delivered, settlement, "all");
    return "settled";
  };
  const response = subscription.closed
    ? Promise.reject(new ConnectionError("the subscription is closed"))
    : line.roundTrip(applyAtBroker, faultOfSettle(subscription.host.simulated));
  return response.then((result) => {
    rules.answered(delivered, call, result);
    return result;
  }, (error) => {
    rules.answered(delivered, call, error instanceof SettleWriteError ? "write failed" : "failed");
    throw error;
  });
}

/** Extends a lease. Resolves to its new wall-clock expiry, or to null if the lease is lost. */
export function extend(
  subscription: SimSubscription,
  delivered: Delivered,
): Promise<number | null> {
  const { host, transport: { rules, line } } = subscription;
  const { faults, broker } = host.simulated;
  const { item, delivery } = delivered;
  rules.extend(delivered);
  if (faults.strikes("extend throws")) {
    rules.extendFailed(delivered);
    throw new Error("the extension could not be asked for");
  }
  const mustLoseLease = faults.strikes("extend null");
  const response = line.roundTrip(() => {
    if (mustLoseLease && broker.isLeasedTo(item, delivery)) broker.requeueInPlace(item);
    if (!broker.isLeasedTo(item, delivery)) return null;
    broker.extend(item);
    return host.wallMs + broker.plan.leaseMs!;
  }, faultOfExtend(host.simulated));
  return response.then((untilMs) => {
    rules.extended(delivered, untilMs);
    return untilMs;
  }, (error) => {
    rules.extendFailed(delivered);
    throw error;
  });
}
