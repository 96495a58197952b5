/**
 * Faults in the function that turns a policy into the choices of a worker.
 *
 * @module
 */

import type { Choices } from "../../../../runtime/delivery/choices.ts";
import type { TraitMutant } from "../../../simulation/with_fault.ts";

const MISREADINGS: readonly (readonly [text: string, instead: string])[] = [
  [`policy.returnsInPlace === true`, `true`],
  [`policy.returnCounts === true`, `false`],
  [`policy.staysWhenPaused === true`, `false`],
  [`policy.shutdown === "leave"`, `false`],
  [`policy.retryDelay.kind === "native"`, `true`],
  [`policy.retryDelay.kind === "tiers"`, `false`],
  [`policy.maxHoldMs ||`, `policy.maxHoldMs ??`],
  [`policy.maxHoldMs ??`, `policy.maxHoldMs ||`],
  [`policy.pollsOutlast === true`, `false`],
  [`policy.brokerCount`, `"none"`],
  [`policy.exhaustedOff === "native"`, `false`],
  [`policy.missingAttempts === "poison"`, `false`],
  [`policy.poisonBeyondData === true`, `false`],
];

/** Each misreads one trait. */
export const CHOICE_MUTANTS: readonly TraitMutant[] = MISREADINGS.map(([text, instead]) => ({
  name: `reads '${instead}' for '${text}'`,
  file: "runtime/delivery/choices.ts",
  symbol: "choicesOf",
  text,
  instead,
  killedBy: "tests/runtime/traits/choices_test.ts",
}));

const FLIPS: readonly (readonly [name: string, wrong: Partial<Choices>, test: string])[] = [
  ["Pulsar: a single handler subscribes again before its old consumer has closed", {
    resubscribe: "afterRequeues",
  }, "traits/pause"],
  ["RabbitMQ: a single handler delays the next subscription as on Pulsar", {
    resubscribe: "afterClose",
  }, "traits/pause"],
  [
    "Redis: receives again before the requeued messages are back",
    { resubscribe: "atOnce" },
    "traits/pause",
  ],
  [
    "Service Bus: waits for requeues that keep no order",
    { resubscribe: "afterRequeues" },
    "traits/pause",
  ],
  [
    "SQS: takes its long polls for ones that can be withdrawn",
    { isolationAwaitsPolls: false },
    "traits/suspects",
  ],
  [
    "RabbitMQ: waits for open receives as on SQS",
    { isolationAwaitsPolls: true },
    "traits/suspects",
  ],
  [
    "Redis: requeues before an open receive has answered",
    { requeueAwaitsReceives: false },
    "traits/pause",
  ],
  ["SQS: a stop spends a delivery of each waiting message", { atStop: "requeue" }, "traits/stop"],
  ["Redis: starts handlers after a stop", { atStop: "run" }, "traits/stop"],
  [
    "SQS: prefetches with receives that are mostly empty",
    { refillFraction: 0.25 },
    "traits/receives",
  ],
  [
    "Redis: prefetches only when all of its prefetch is used up",
    { refillFraction: 1 },
    "traits/receives",
  ],
  ["Redis: keeps excess prefetch", { excessPrefetch: "run" }, "traits/prefetch"],
  ["Redis: never prefetches", { maxPrefetch: 0 }, "traits/prefetch"],
  ["RabbitMQ: waits for a dependency beyond the broker's timeout", {
    maxDependencyWaitMs: Infinity,
  }, "flow/dependency"],
  [
    "Pulsar: leaves a message to the broker after its third 429",
    { turnedAway: "requeue" },
    "traits/limits",
  ],
  [
    "Redis: delays a message after its third 429 as on Pulsar",
    { turnedAway: "defer" },
    "traits/limits",
  ],
  ["Redis: keeps a message through any number of 429", { turnedAway: "keep" }, "traits/limits"],
  ["SQS: warns that a retry leaves its FIFO group", { retryKeepsOrder: false }, "flow/retry_order"],
  [
    "Kafka: does not warn that a retry leaves its partition",
    { retryKeepsOrder: true },
    "flow/retry_order",
  ],
  [
    "Redis: runs a suspect with other messages in the worker",
    { isolation: "requeueSuspects" },
    "traits/suspects",
  ],
  ["SQS: requeues healthy messages for a suspect", { isolation: "requeueAll" }, "traits/suspects"],
];

/** Each gives one choice the same value on every broker. They show that the worker follows it, and quote none of its code. */
export const FLIPPED_CHOICES: readonly TraitMutant[] = FLIPS.map(([name, wrong, test]) => {
  const [field, value] = Object.entries(wrong)[0]!;
  return {
    name,
    file: "runtime/delivery/choices.ts",
    symbol: "choicesOf",
    text: `${field}:`,
    instead: `${field}: ${typeof value === "string" ? `"${value}"` : value}, unused:`,
    killedBy: `tests/runtime/${test}_test.ts`,
  };
});
