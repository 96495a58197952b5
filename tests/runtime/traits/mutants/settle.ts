/**
 * Faults in the broker-specific branches of `runtime/settle/`.
 *
 * @module
 */

import type { TraitMutant } from "../../../simulation/with_fault.ts";

/** Each misreads one trait in a settlement. */
export const SETTLE_MUTANTS: readonly TraitMutant[] = [
  {
    name: "Redis: does not acknowledge a success after its lease",
    file: "runtime/settle/settler.ts",
    symbol: "Settler.#mayAckLate",
    text: `this.#env.transport.policy.acceptsLateAck === true`,
    instead: `false`,
    killedBy: "tests/runtime/traits/late_ack_test.ts",
  },
  {
    name: "SQS: acknowledges a success after its lease",
    file: "runtime/settle/settler.ts",
    symbol: "Settler.#mayAckLate",
    text: `this.#env.transport.policy.acceptsLateAck === true`,
    instead: `true`,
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
    name: "SQS: does not see that a deferred message is near the limit",
    file: "runtime/settle/decide_delivery.ts",
    symbol: "decideDelivery",
    text: `requeuesAsCopy && !delivery.isCopy`,
    instead: `false`,
    killedBy: "tests/runtime/traits/delays_test.ts",
  },
  {
    name: "Service Bus: does not see that a deferred message is a copy",
    file: "runtime/settle/decide_delivery.ts",
    symbol: "decideDelivery",
    text: `requeuesAsCopy && delivery.isCopy`,
    instead: `false`,
    killedBy: "tests/runtime/traits/delays_test.ts",
  },
  {
    name: "Service Bus: waits in the worker near the limit although it has a companion",
    file: "runtime/settle/decide_delivery.ts",
    symbol: "decideDelivery",
    text: `policy.returnCounts ?`,
    instead: `true ?`,
    killedBy: "tests/runtime/traits/delays_test.ts",
  },
  {
    name: "SQS: requeues a late message whose lease is over",
    file: "runtime/settle/settler.ts",
    symbol: "Settler.requeueLate",
    text: `delivery.leaseUntilMs`,
    instead: `undefined`,
    killedBy: "tests/runtime/traits/stop_test.ts",
  },
  {
    name: "Service Bus: writes a copy that is too large to a queue of records",
    file: "runtime/settle/too_large.ts",
    symbol: "smallerSettlement",
    text: `&& policy.exhaustedOff !== "native"`,
    instead: ``,
    killedBy: "tests/runtime/traits/dead_letters_test.ts",
  },
  {
    name: "SQS: writes a copy that is too large to the dead-letter queue of another broker",
    file: "runtime/settle/too_large.ts",
    symbol: "smallerSettlement",
    text: `deadLetterQueueOf(queue, policy, options)`,
    instead: `queue + ".dlq"`,
    killedBy: "tests/runtime/traits/dead_letters_test.ts",
  },
  {
    name: "Service Bus: keeps a message whose record is too large",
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
    name: "a blocked write keeps its place in the window",
    file: "runtime/settle/blocked_writes.ts",
    symbol: "BlockedWrites.settleStarted",
    text: `transport.policy.writeFailed.kind !== "again"`,
    instead: `true`,
    killedBy: "tests/runtime/settle/blocked_writes_test.ts",
  },
];
