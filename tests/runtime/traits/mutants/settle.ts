/**
 * Mutants (deliberate faults) of the broker-specific branches that settle a delivery, in
 * `runtime/settle/`.
 *
 * A _copy_ is a message that is published again to replace the original.
 *
 * @module
 */

import type { TraitMutant } from "../../../simulation/with_fault.ts";

/** Each mutant replaces `text` with `instead`, and its name describes the resulting bug. */
export const SETTLE_MUTANTS: readonly TraitMutant[] = [
  {
    name: "Redis: does not acknowledge a success after its lease has expired",
    file: "runtime/settle/send_queue.ts",
    symbol: "SendQueue.mayAckLate",
    text: `this.#env.transport.policy.acceptsLateAck === true`,
    instead: `false`,
    killedBy: "tests/runtime/traits/late_ack_test.ts",
  },
  {
    name: "SQS: acknowledges a success after its lease has expired",
    file: "runtime/settle/send_queue.ts",
    symbol: "SendQueue.mayAckLate",
    text: `this.#env.transport.policy.acceptsLateAck === true`,
    instead: `true`,
    killedBy: "tests/runtime/traits/late_ack_test.ts",
  },
  {
    name: "Redis: loses an expired lease while it marks a success",
    file: "runtime/worker/slot_ledger.ts",
    symbol: "SlotLedger.freeEarly",
    text: `transport.policy.acceptsLateAck`,
    instead: `false`,
    killedBy: "tests/runtime/traits/late_ack_test.ts",
  },
  {
    name: "SQS: defers a message into the broker's dead-letter queue",
    file: "runtime/settle/decide_delivery.ts",
    symbol: "decideDelivery",
    text: `transport.policy.returnCounts === true`,
    instead: `false`,
    killedBy: "tests/runtime/traits/delays_test.ts",
  },
  {
    name: "SQS: copies a deferred message that has many deliveries left",
    file: "runtime/settle/decide_delivery.ts",
    symbol: "decideDelivery",
    text: `markOfCopy(delivery, true) !== undefined`,
    instead: `true`,
    killedBy: "tests/runtime/traits/delays_test.ts",
  },
  {
    name: "SQS: does not detect that a deferred message is near the delivery limit",
    file: "runtime/settle/decide_delivery.ts",
    symbol: "decideDelivery",
    text: `requeuesAsCopy && !delivery.isCopy`,
    instead: `false`,
    killedBy: "tests/runtime/traits/delays_test.ts",
  },
  {
    name: "Service Bus: does not detect that a deferred message is a copy",
    file: "runtime/settle/decide_delivery.ts",
    symbol: "decideDelivery",
    text: `requeuesAsCopy && delivery.isCopy`,
    instead: `false`,
    killedBy: "tests/runtime/traits/delays_test.ts",
  },
  {
    name: "Service Bus: waits in the worker near the delivery limit although it has a companion",
    file: "runtime/settle/decide_delivery.ts",
    symbol: "decideDelivery",
    text: `policy.returnCounts ?`,
    instead: `true ?`,
    killedBy: "tests/runtime/traits/delays_test.ts",
  },
  {
    name: "SQS: requeues a late message whose lease has expired",
    file: "runtime/settle/settler.ts",
    symbol: "Settler.requeueLate",
    text: `delivery.leaseUntilMs`,
    instead: `undefined`,
    killedBy: "tests/runtime/traits/stop_test.ts",
  },
  {
    name: "Service Bus: sends an oversized copy to a dead-letter queue that is not the native one",
    file: "runtime/settle/too_large.ts",
    symbol: "smallerSettlement",
    text: `&& policy.exhaustedOff !== "native"`,
    instead: ``,
    killedBy: "tests/runtime/traits/dead_letters_test.ts",
  },
  {
    name: "SQS: uses another broker's dead-letter queue name for an oversized copy",
    file: "runtime/settle/too_large.ts",
    symbol: "smallerSettlement",
    text: `deadLetterQueueOf(queue, policy, options)`,
    instead: `queue + ".dlq"`,
    killedBy: "tests/runtime/traits/dead_letters_test.ts",
  },
  {
    name: "Service Bus: keeps a message whose dead-letter record is too large",
    file: "runtime/settle/too_large.ts",
    symbol: "smallerSettlement",
    text: `if (policy.exhaustedOff !== "native")`,
    instead: `if (true)`,
    killedBy: "tests/runtime/settle/too_large_test.ts",
  },
  {
    name: "dead-letters natively on a broker that cannot",
    file: "runtime/settle/too_large.ts",
    symbol: "smallerSettlement",
    text: `if (policy.exhaustedOff !== "native")`,
    instead: `if (false)`,
    killedBy: "tests/runtime/settle/too_large_test.ts",
  },
  {
    name: "a blocked write still counts against the worker's window",
    file: "runtime/settle/blocked_writes.ts",
    symbol: "BlockedWrites.settleStarted",
    text: `transport.policy.writeFailed.kind !== "again"`,
    instead: `true`,
    killedBy: "tests/runtime/settle/blocked_writes_test.ts",
  },
  {
    name: "Pulsar: logs dropped poison as if it had not been retried",
    file: "runtime/settle/drop_hint.ts",
    symbol: "contractReason",
    text: `transport.policy.poison.off === "retry"`,
    instead: `false`,
    killedBy: "tests/runtime/settle/drop_hint_unit_test.ts",
  },
];
