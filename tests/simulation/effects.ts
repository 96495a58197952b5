/**
 * Applies a worker's settlements to the simulated broker, for `settling.ts`. Some settlements need
 * a _write_: they publish a copy or a dead letter before they acknowledge the original.
 *
 * @module
 */

import type { Settlement } from "../../transports/kit/transport.ts";
import { mustReturnAsCopy } from "../../transports/rabbitmq/receiving/delivery_limit.ts";
import { type Broker, createStored, NATIVE_DLQ } from "./broker.ts";
import type { Delivered } from "./delivered.ts";
import { serialOf } from "./message.ts";
import type { BrokerPlan } from "./plan.ts";

/** Returns true if the settlement needs a write, which can fail before the acknowledgement. */
export function writes(settlement: Settlement, plan: BrokerPlan): boolean {
  if (settlement.kind === "deadLetter") return true;
  return plan.copies && (settlement.kind === "retry" || settlement.kind === "release");
}

/** Applies a settlement. `write only` is a fault: the write succeeds, but the original stays. */
export function applySettlement(
  broker: Broker,
  delivered: Delivered,
  settlement: Settlement,
  extent: "all" | "write only",
): void {
  const { item } = delivered;
  const { message, queue, headers, gated } = item;
  const { counting, copies, marks, returnCounts, returnsToEnd } = broker.plan;
  // Delay a release by at least 50 ms, or its message could loop while hardly any time passes.
  const releaseDelayMs = settlement.kind === "release" ? Math.max(50, settlement.delayMs) : 0;
  switch (settlement.kind) {
    case "ack":
      return broker.remove(item);
    case "retry":
      if (copies) {
        const { attempts } = settlement;
        const headerField = counting === "replaces" ? { header: attempts } : {};
        const fields = { headers, gated, beside: attempts, counted: attempts, ...headerField };
        broker.put(
          createStored(message, queue, settlement.body.slice(), fields),
          settlement.delayMs,
        );
        if (extent === "all") broker.remove(item);
        return;
      }
      // A broker with its own delivery count (`floor`), such as SQS, redelivers the body unchanged.
      if (counting !== "floor") item.body = settlement.body.slice();
      if (counting === "replaces") item.header = settlement.attempts;
      item.beside = settlement.attempts;
      item.counted = counting === "floor" ? delivered.reconciled : settlement.attempts;
      return broker.requeueAtBack(item, settlement.delayMs);
    case "release":
      if (copies) {
        const { header, beside, counted } = item;
        const fields = {
          counted,
          headers,
          gated,
          ...(header === undefined ? {} : { header }),
          ...(beside === undefined ? {} : { beside }),
        };
        broker.put(createStored(message, queue, item.body, fields), releaseDelayMs);
        if (extent === "all") broker.remove(item);
        return;
      }
      return broker.requeueAtBack(item, releaseDelayMs);
    case "return":
      // On a quorum queue (`marks`), a requeue raises the delivery count. At a threshold, the
      // transport republishes the message instead, which resets the count. On other brokers, undo
      // this delivery's count, unless the plan says that requeues count.
      if (marks && mustReturnAsCopy(item.deliveryCount - 1, marks)) item.deliveryCount = 0;
      else if (!marks && !returnCounts) item.deliveryCount--;
      if (returnsToEnd && !(settlement.unstarted && delivered.mayKeepPlace)) {
        return broker.requeueAtBack(item, 0);
      }
      return broker.requeueInPlace(item);
    case "leave":
      return;
    case "deadLetter":
      // Count the dead letter only if it still identifies its message, so a bad one counts as lost.
      if (serialOf(settlement.record) === message.serial) message.deadLetterCount++;
      broker.put(createStored(message, settlement.queue, settlement.record, { gated }), 0);
      if (extent === "all") broker.remove(item);
      return;
    case "deadLetterNatively":
      message.deadLetterCount++;
      broker.put(createStored(message, NATIVE_DLQ, item.body, { gated }), 0);
      return broker.remove(item);
  }
}
