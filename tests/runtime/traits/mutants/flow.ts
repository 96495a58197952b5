/**
 * Faults in the broker-specific branches of `runtime/flow/`.
 *
 * @module
 */

import type { TraitMutant } from "../../../simulation/with_fault.ts";

/** Each misreads one trait in the prefetch, a rate limit or an ordering unit. */
export const FLOW_MUTANTS: readonly TraitMutant[] = [
  {
    name: "runs two messages of an ordering unit at a time",
    file: "runtime/flow/backlog.ts",
    symbol: "Backlog.constructor",
    text: `delivery.orderingUnit`,
    instead: `undefined`,
    killedBy: "tests/runtime/flow/ordering_test.ts",
  },
  {
    name: "Kafka: sends a record to a retry tier for a rate limit",
    file: "runtime/flow/backlog.ts",
    symbol: "Backlog.#refuse",
    text: `this.#env.choices.ordersAll`,
    instead: `false`,
    killedBy: "tests/runtime/traits/limits_test.ts",
  },
  {
    name: "Pulsar: requeues the head of a key for a rate limit",
    file: "runtime/flow/backlog.ts",
    symbol: "Backlog.#refuse",
    text: `active.delivery.orderingUnit !== undefined`,
    instead: `false`,
    killedBy: "tests/runtime/traits/limits_test.ts",
  },
  {
    name: "RabbitMQ: gathers a batch beyond the broker's time-out",
    file: "runtime/flow/backlog.ts",
    symbol: "Backlog.#place",
    text: `this.#env.choices.maxWaitMs`,
    instead: `Infinity`,
    killedBy: "tests/runtime/traits/hold_test.ts",
  },
  {
    name: "lets a message pass the head of its ordering unit",
    file: "runtime/flow/backlog.ts",
    symbol: "hasNoUnit",
    text: `delivery.orderingUnit === undefined`,
    instead: `true`,
    killedBy: "tests/runtime/flow/ordering_test.ts",
  },
  {
    name: "Service Bus: locks further sessions for the option prefetch",
    file: "runtime/flow/prefetch.ts",
    symbol: "Prefetch.constructor",
    text: `max > 0`,
    instead: `true`,
    killedBy: "tests/runtime/traits/prefetch_test.ts",
  },
  {
    name: "SQS: prefetches more than one receive brings",
    file: "runtime/flow/prefetch.ts",
    symbol: "Prefetch.ran",
    text: `Math.floor(fitting), this.#max`,
    instead: `Math.floor(fitting)`,
    killedBy: "tests/runtime/traits/prefetch_test.ts",
  },
  {
    name: "Service Bus: does not let a rate-limited message wait in the companion",
    file: "runtime/flow/limit_waits.ts",
    symbol: "LimitWaits.delayOf",
    text: `companion?.link?.waitingPolicyOf(active.delivery)`,
    instead: `undefined`,
    killedBy: "tests/runtime/traits/limits_test.ts",
  },
  {
    name: "SQS: spends any number of deliveries on a rate limit",
    file: "runtime/flow/limit_waits.ts",
    symbol: "LimitWaits.delayOf",
    text: `rateLimited === "delayOnce"`,
    instead: `false`,
    killedBy: "tests/runtime/traits/limits_test.ts",
  },
  {
    name: "RabbitMQ: spares deliveries under a rate limit as on SQS",
    file: "runtime/flow/limit_waits.ts",
    symbol: "LimitWaits.delayOf",
    text: `rateLimited === "delayOnce"`,
    instead: `true`,
    killedBy: "tests/runtime/traits/limits_test.ts",
  },
  {
    name: "Redis: requeues a rate-limited message of a list at once",
    file: "runtime/flow/limit_waits.ts",
    symbol: "LimitWaits.delayOf",
    text: `rateLimited === "requeue"`,
    instead: `false`,
    killedBy: "tests/runtime/traits/limits_test.ts",
  },
  {
    name: "RabbitMQ: does not let the broker delay a rate-limited message",
    file: "runtime/flow/limit_waits.ts",
    symbol: "LimitWaits.delayOf",
    text: `rateLimited === "requeue"`,
    instead: `true`,
    killedBy: "tests/runtime/traits/limits_test.ts",
  },
  {
    name: "Service Bus: spends a delivery on a rate limit although it cannot delay",
    file: "runtime/flow/limit_waits.ts",
    symbol: "LimitWaits.delayOf",
    text: `rateLimited === "keep"`,
    instead: `false`,
    killedBy: "tests/runtime/traits/limits_test.ts",
  },
  {
    name: "SQS: requeues a rate-limited message a second time",
    file: "runtime/flow/limit_waits.ts",
    symbol: "mayUseDelivery",
    text: `!counting.floor`,
    instead: `true`,
    killedBy: "tests/runtime/traits/limits_test.ts",
  },
  {
    name: "SQS: requeues a copy for a rate limit",
    file: "runtime/flow/limit_waits.ts",
    symbol: "mayUseDelivery",
    text: `!isCopy`,
    instead: `true`,
    killedBy: "tests/runtime/traits/limits_test.ts",
  },
  {
    name: "SQS: spends the last deliveries on a rate limit",
    file: "runtime/flow/limit_waits.ts",
    symbol: "mayUseDelivery",
    text: `deliveriesLeft > 2`,
    instead: `true`,
    killedBy: "tests/runtime/traits/limits_test.ts",
  },
];
