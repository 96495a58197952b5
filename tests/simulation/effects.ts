/**
 * Applies settlements to the simulated broker.
 *
 * @module
 */

import type { Settlement } from "../../transports/kit/transport.ts";
import { mustReturnAsCopy } from "../../transports/rabbitmq/receiving/delivery_limit.ts";
import { type Broker, NATIVE_PLACE, stored } from "./broker.ts";
import type { Delivered } from "./delivered.ts";
import { serialOf } from "./message.ts";
import type { BrokerPlan } from "./plan.ts";

/** Checks whether a settlement needs a write that can fail before the acknowledgement. */
export function writes(settlement: Settlement, plan: BrokerPlan): boolean {
  if (settlement.kind === "deadLetter") return true;
  return plan.copies && (settlement.kind === "retry" || settlement.kind === "release");
}

/** Applies a settlement: first its write, then the removal of the original. */
export function applySettlement(
  broker: Broker,
  delivered: Delivered,
  settlement: Settlement,
  extent: "all" | "write only",
): void {
  const { item } = delivered;
  const { message, queue, headers, gated } = item;
  const { counting, copies, marks, returnCounts, returnsToEnd } = broker.plan;
  // With hardly any time a message that is released at once would turn in a circle forever.
  const releaseMs = settlement.kind === "release" ? Math.max(50, settlement.delayMs) : 0;
  switch (settlement.kind) {
    case "ack":
      return broker.remove(item);
    case "retry":
      if (copies) {
        const { attempts } = settlement;
        const header = counting === "replaces" ? { header: attempts } : {};
        const more = { headers, gated, beside: attempts, counted: attempts, ...header };
        broker.put(stored(message, queue, settlement.body.slice(), more), settlement.delayMs);
        if (extent === "all") broker.remove(item);
        return;
      }
      if (counting !== "floor") item.body = settlement.body.slice();
      if (counting === "replaces") item.header = settlement.attempts;
      item.beside = settlement.attempts;
      item.counted = counting === "floor" ? delivered.reconciled : settlement.attempts;
      return broker.putAgain(item, settlement.delayMs);
    case "release":
      if (copies) {
        const { header, beside, counted } = item;
        const more = {
          counted,
          headers,
          gated,
          ...(header === undefined ? {} : { header }),
          ...(beside === undefined ? {} : { beside }),
        };
        broker.put(stored(message, queue, item.body, more), releaseMs);
        if (extent === "all") broker.remove(item);
        return;
      }
      return broker.putAgain(item, releaseMs);
    case "return":
      if (marks && mustReturnAsCopy(item.delivered - 1, marks)) item.delivered = 0;
      else if (!marks && !returnCounts) item.delivered--;
      if (returnsToEnd && !(settlement.unstarted && delivered.mayKeepPlace)) {
        return broker.putAgain(item, 0);
      }
      return broker.giveBack(item);
    case "leave":
      return;
    case "deadLetter":
      if (serialOf(settlement.record) === message.serial) message.records++;
      broker.put(stored(message, settlement.queue, settlement.record, { gated }), 0);
      if (extent === "all") broker.remove(item);
      return;
    case "deadLetterNatively":
      message.records++;
      broker.put(stored(message, NATIVE_PLACE, item.body, { gated }), 0);
      return broker.remove(item);
  }
}
