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
import type { Handed } from "./delivered.ts";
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
    const handed = subscription.find(delivery)!;
    rules.answered(handed, rules.settle(subscription, handed, settlement), "failed");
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
  const handed = subscription.find(delivery)!;
  const call = rules.settle(subscription, handed, settlement);
  const writing = writes(settlement, broker.plan);
  const unwritten = writing && faults.strikes("settle write fails");
  const unsure = writing && faults.strikes("settle write unsure");
  const effect = (): SettleResult => {
    if (settlement.kind === "leave") return "settled";
    if (unwritten) throw new SettleWriteError("the broker refused the write");
    if (unsure && handed.item.message.twins++ < MAX_TWINS) {
      applySettlement(broker, handed, settlement, "write only");
      throw new SettleWriteError("the broker did not confirm the write");
    }
    if (!broker.holds(handed.item, delivery)) return "expired";
    handed.done = true;
    if (settlement.kind === "ack" && !call.handled) {
      log.step("broker", `drops ${handed}`);
      handed.item.message.dropped++;
    }
    applySettlement(broker, handed, settlement, "all");
    return "settled";
  };
  const answer = subscription.closed
    ? Promise.reject(new ConnectionError("the subscription is closed"))
    : line.ask(effect, faultOfSettle(subscription.host.simulated));
  return answer.then((result) => {
    rules.answered(handed, call, result);
    return result;
  }, (error) => {
    rules.answered(handed, call, error instanceof SettleWriteError ? "write failed" : "failed");
    throw error;
  });
}

/** The extension of a lease, in the same way. */
export function extend(subscription: SimSubscription, handed: Handed): Promise<number | null> {
  const { host, transport: { rules, line } } = subscription;
  const { faults, broker } = host.simulated;
  const { item, delivery } = handed;
  rules.extend(handed);
  if (faults.strikes("extend throws")) {
    rules.extendFailed(handed);
    throw new Error("the extension could not be asked for");
  }
  const gone = faults.strikes("extend null");
  const answer = line.ask(() => {
    if (gone && broker.holds(item, delivery)) broker.giveBack(item);
    if (!broker.holds(item, delivery)) return null;
    broker.extend(item);
    return host.wallMs + broker.plan.leaseMs!;
  }, faultOfExtend(host.simulated));
  return answer.then((untilMs) => {
    rules.extended(handed, untilMs);
    return untilMs;
  }, (error) => {
    rules.extendFailed(handed);
    throw error;
  });
}
