/**
 * The broker's side of simulated settles and lease extensions.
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

/** A batch of settles: the rules look at each, and then everything can go wrong with it. */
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
  const writing = writes(settlement, broker.plan);
  const unwritten = writing && faults.strikes("settle write fails");
  const unsure = writing && faults.strikes("settle write unsure");
  const effect = (): SettleResult => {
    if (settlement.kind === "leave") return "settled";
    if (unwritten) throw new SettleWriteError("the broker refused the write");
    if (unsure && delivered.item.message.twins++ < MAX_TWINS) {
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
  const answer = subscription.closed
    ? Promise.reject(new ConnectionError("the subscription is closed"))
    : line.ask(effect, faultOfSettle(subscription.host.simulated));
  return answer.then((result) => {
    rules.answered(delivered, call, result);
    return result;
  }, (error) => {
    rules.answered(delivered, call, error instanceof SettleWriteError ? "write failed" : "failed");
    throw error;
  });
}

/** The extension of a lease, in the same way. */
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
  const gone = faults.strikes("extend null");
  const answer = line.ask(() => {
    if (gone && broker.isLeasedTo(item, delivery)) broker.giveBack(item);
    if (!broker.isLeasedTo(item, delivery)) return null;
    broker.extend(item);
    return host.wallMs + broker.plan.leaseMs!;
  }, faultOfExtend(host.simulated));
  return answer.then((untilMs) => {
    rules.extended(delivered, untilMs);
    return untilMs;
  }, (error) => {
    rules.extendFailed(delivered);
    throw error;
  });
}
