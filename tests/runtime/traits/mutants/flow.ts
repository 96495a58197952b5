/**
 * Mutants (deliberate faults) of the broker-specific branches that control prefetch, rate limits
 * and ordering, in `runtime/flow/`.
 *
 * An _ordering unit_ is a partition, group or session whose messages must run in order. To _spend a
 * delivery_ is to requeue a message on a broker that counts this against its delivery limit.
 *
 * @module
 */

import type { TraitMutant } from "../../../simulation/with_fault.ts";

/** Each mutant replaces `text` with `instead`, and its name describes the resulting bug. */
export const FLOW_MUTANTS: readonly TraitMutant[] = [
  {
    name: "runs two messages of an ordering unit concurrently",
    file: "runtime/flow/lines.ts",
    symbol: "Lines.constructor",
    text: `delivery.orderingUnit`,
    instead: `undefined`,
    killedBy: "tests/runtime/flow/ordering_test.ts",
  },
  {
    name: "Kafka: sends a record to a retry tier for a rate limit",
    file: "runtime/flow/lines.ts",
    symbol: "isOrdered",
    text: `env.choices.isAlwaysOrdered`,
    instead: `false`,
    killedBy: "tests/runtime/traits/limits_test.ts",
  },
  {
    name: "Pulsar: requeues a key's first message because of a rate limit",
    file: "runtime/flow/lines.ts",
    symbol: "isOrdered",
    text: `active.delivery.orderingUnit !== undefined`,
    instead: `false`,
    killedBy: "tests/runtime/traits/limits_test.ts",
  },
  {
    name: "RabbitMQ: waits for a batch to fill beyond the broker's timeout",
    file: "runtime/flow/batches.ts",
    symbol: "Batches.create",
    text: `this.#env.choices.maxWaitMs`,
    instead: `Infinity`,
    killedBy: "tests/runtime/traits/consumer_timeout_test.ts",
  },
  {
    name: "lets a message overtake the first message of its ordering unit",
    file: "runtime/flow/lines.ts",
    symbol: "hasNoLine",
    text: `delivery.orderingUnit === undefined`,
    instead: `true`,
    killedBy: "tests/runtime/flow/ordering_test.ts",
  },
  {
    name: "Service Bus: locks extra sessions if the prefetch option is set",
    file: "runtime/flow/prefetch.ts",
    symbol: "Prefetch.constructor",
    text: `transportMax > 0`,
    instead: `true`,
    killedBy: "tests/runtime/traits/prefetch_test.ts",
  },
  {
    name: "SQS: prefetches more than one receive can return",
    file: "runtime/flow/prefetch.ts",
    symbol: "Prefetch.recordRun",
    text: `Math.floor(targetCount), this.#maxAdaptiveCount`,
    instead: `Math.floor(targetCount)`,
    killedBy: "tests/runtime/traits/prefetch_test.ts",
  },
  {
    name: "Service Bus: does not let a rate-limited message wait in the companion",
    file: "runtime/flow/limit_waits.ts",
    symbol: "LimitWaits.#decide",
    text: `companion?.link?.waitingPolicyOf(active.delivery)`,
    instead: `undefined`,
    killedBy: "tests/runtime/traits/limits_test.ts",
  },
  {
    name: "SQS: resets the delivery count of a message that may have crashed its worker",
    file: "runtime/flow/limit_waits.ts",
    symbol: "LimitWaits.#mayHaveCrashed",
    text: `!choices.countsRequeues`,
    instead: `true`,
    killedBy: "tests/runtime/traits/limits_test.ts",
  },
  {
    name: "SQS: spends any number of deliveries on a rate limit",
    file: "runtime/flow/limit_waits.ts",
    symbol: "LimitWaits.#decide",
    text: `waitStrategy === "delayOnce"`,
    instead: `false`,
    killedBy: "tests/runtime/traits/limits_test.ts",
  },
  {
    name: "RabbitMQ: conserves deliveries under a rate limit, as if it were SQS",
    file: "runtime/flow/limit_waits.ts",
    symbol: "LimitWaits.#decide",
    text: `waitStrategy === "delayOnce"`,
    instead: `true`,
    killedBy: "tests/runtime/traits/limits_test.ts",
  },
  {
    name: "Redis: requeues a rate-limited message of a list immediately",
    file: "runtime/flow/limit_waits.ts",
    symbol: "LimitWaits.#decide",
    text: `waitStrategy === "requeue"`,
    instead: `false`,
    killedBy: "tests/runtime/traits/limits_test.ts",
  },
  {
    name: "RabbitMQ: does not let the broker delay a rate-limited message",
    file: "runtime/flow/limit_waits.ts",
    symbol: "LimitWaits.#decide",
    text: `waitStrategy === "requeue"`,
    instead: `true`,
    killedBy: "tests/runtime/traits/limits_test.ts",
  },
  {
    name: "Service Bus: spends a delivery on a rate limit although it cannot delay",
    file: "runtime/flow/limit_waits.ts",
    symbol: "LimitWaits.#decide",
    text: `waitStrategy === "keep"`,
    instead: `false`,
    killedBy: "tests/runtime/traits/limits_test.ts",
  },
  {
    name: "SQS: requeues a rate-limited message a second time",
    file: "runtime/flow/limit_waits.ts",
    symbol: "canSpareDelivery",
    text: `!counting.floor`,
    instead: `true`,
    killedBy: "tests/runtime/traits/limits_test.ts",
  },
  {
    name: "SQS: requeues a copy for a rate limit",
    file: "runtime/flow/limit_waits.ts",
    symbol: "canSpareDelivery",
    text: `!isCopy`,
    instead: `true`,
    killedBy: "tests/runtime/traits/limits_test.ts",
  },
  {
    name: "SQS: spends the last deliveries on a rate limit",
    file: "runtime/flow/limit_waits.ts",
    symbol: "canSpareDelivery",
    text: `deliveriesLeft > 2`,
    instead: `true`,
    killedBy: "tests/runtime/traits/limits_test.ts",
  },
];
