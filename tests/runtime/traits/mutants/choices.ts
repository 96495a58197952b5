/**
 * Mutants (deliberate faults) of `choicesOf` in `runtime/delivery/choices.ts`, which translates a
 * transport's policy into the worker's behaviour.
 *
 * @module
 */

import type { Choices } from "../../../../runtime/delivery/choices.ts";
import type { TraitMutant } from "../../../simulation/with_fault.ts";

interface Flip {
  readonly name: string;
  /** One choice, with a value that is wrong for the broker in `name`. */
  readonly wrong: Partial<Choices>;
  /** The test file that must fail, relative to `tests/runtime/` and without `_test.ts`. */
  readonly test: string;
}

const FLIPS: readonly Flip[] = [
  {
    name: "Pulsar: a single handler subscribes again before its old consumer has closed",
    wrong: { resubscribe: "afterRequeues" },
    test: "traits/pause",
  },
  {
    name: "RabbitMQ: a single handler delays the next subscription as on Pulsar",
    wrong: { resubscribe: "afterClose" },
    test: "traits/pause",
  },
  {
    name: "Redis: receives again before the requeued messages are back",
    wrong: { resubscribe: "atOnce" },
    test: "traits/pause",
  },
  {
    name: "Service Bus: waits for requeues that keep no order",
    wrong: { resubscribe: "afterRequeues" },
    test: "traits/pause",
  },
  {
    name: "SQS: assumes that long polls can be cancelled",
    wrong: { isolationAwaitsPolls: false },
    test: "traits/suspects",
  },
  {
    name: "RabbitMQ: waits for pending receives as on SQS",
    wrong: { isolationAwaitsPolls: true },
    test: "traits/suspects",
  },
  {
    name: "Redis: requeues before a pending receive has returned",
    wrong: { requeueAwaitsReceives: false },
    test: "traits/pause",
  },
  {
    name: "SQS: a stop spends a delivery of each waiting message",
    wrong: { atStop: "requeue" },
    test: "traits/stop",
  },
  { name: "Redis: starts handlers after a stop", wrong: { atStop: "run" }, test: "traits/stop" },
  {
    name: "SQS: prefetches with receives that are mostly empty",
    wrong: { refillFraction: 0.25 },
    test: "traits/receives",
  },
  {
    name: "Redis: prefetches only when all of its prefetch is used up",
    wrong: { refillFraction: 1 },
    test: "traits/receives",
  },
  {
    name: "Redis: keeps excess prefetch",
    wrong: { excessPrefetch: "run" },
    test: "traits/prefetch",
  },
  { name: "Redis: never prefetches", wrong: { maxPrefetch: 0 }, test: "traits/prefetch" },
  {
    name: "RabbitMQ: waits for a dependency beyond the broker's timeout",
    wrong: { maxDependencyWaitMs: Infinity },
    test: "flow/dependency",
  },
  {
    name: "Pulsar: leaves a message to the broker after its third 429",
    wrong: { turnedAway: "requeue" },
    test: "traits/limits",
  },
  {
    name: "Redis: delays a message after its third 429 as on Pulsar",
    wrong: { turnedAway: "defer" },
    test: "traits/limits",
  },
  {
    name: "Redis: keeps a message through any number of 429s",
    wrong: { countsRequeues: true },
    test: "traits/limits",
  },
  {
    name: "SQS: warns that a retry leaves its FIFO group",
    wrong: { retryKeepsOrder: false },
    test: "flow/retry_order",
  },
  {
    name: "Kafka: does not warn that a retry leaves its partition",
    wrong: { retryKeepsOrder: true },
    test: "flow/retry_order",
  },
  {
    name: "Redis: runs a suspect with other messages in the worker",
    wrong: { isolation: "requeueSuspects" },
    test: "traits/suspects",
  },
  {
    name: "SQS: requeues healthy messages for a suspect",
    wrong: { isolation: "requeueAll" },
    test: "traits/suspects",
  },
];

/**
 * Each mutant gives one choice the same value on every broker. This shows that the worker follows
 * the choice, without quoting any of the worker's code.
 */
export const FLIPPED_CHOICES: readonly TraitMutant[] = FLIPS.map(({ name, wrong, test }) => {
  const [field, value] = Object.entries(wrong)[0]!;
  return {
    name,
    file: "runtime/delivery/choices.ts",
    symbol: "choicesOf",
    text: `${field}:`,
    // The original expression becomes the value of a field that nothing reads.
    instead: `${field}: ${typeof value === "string" ? `"${value}"` : value}, unused:`,
    killedBy: `tests/runtime/${test}_test.ts`,
  };
});
