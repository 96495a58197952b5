/**
 * Mutants (deliberate faults) of the broker-specific branches that keep a failing message by
 * default: the default dead letters, the default backoff, and retries that run in the worker.
 *
 * A _tier_ is a Kafka retry topic. A _pushed_ message comes from a webhook or a serverless call.
 *
 * @module
 */

import type { TraitMutant } from "../../../simulation/with_fault.ts";

/** Each mutant replaces `text` with `instead`, and its name describes the resulting bug. */
export const DEFAULTS_MUTANTS: readonly TraitMutant[] = [
  {
    name: "memory: dead-letters a pushed message in the process",
    file: "runtime/delivery/worker_defaults.ts",
    symbol: "withWorkerDefaults",
    text: `policy.isVolatile`,
    instead: `false`,
    killedBy: "tests/contract/departures_unit_test.ts",
  },
  {
    name: "writes no dead letter for a pushed message on any broker",
    file: "runtime/delivery/worker_defaults.ts",
    symbol: "withWorkerDefaults",
    text: `policy.isVolatile`,
    instead: `true`,
    killedBy: "tests/contract/departures_unit_test.ts",
  },
  {
    name: "Service Bus: bypasses its dead-letter sub-queue by default",
    file: "runtime/delivery/worker_defaults.ts",
    symbol: "withWorkerDefaults",
    text: `policy.exhaustedOff === "native"`,
    instead: `false`,
    killedBy: "tests/contract/departures_unit_test.ts",
  },
  {
    name: "drops a failed message by default",
    file: "runtime/delivery/worker_defaults.ts",
    symbol: "withWorkerDefaults",
    text: `policy.exhaustedOff === "native"`,
    instead: `true`,
    killedBy: "tests/contract/departures_unit_test.ts",
  },
  {
    name: "memory: waits for the default backoff",
    file: "runtime/delivery/worker_defaults.ts",
    symbol: "usesDefaultBackoff",
    text: `policy.defaultBackoff === "none"`,
    instead: `false`,
    killedBy: "tests/contract/departures_unit_test.ts",
  },
  {
    name: "Kafka: has no default backoff without tiers",
    file: "runtime/delivery/worker_defaults.ts",
    symbol: "usesDefaultBackoff",
    text: `policy.retry === "impossible"`,
    instead: `false`,
    killedBy: "tests/contract/departures_unit_test.ts",
  },
  {
    name: "consume() waits for the default backoff on every broker",
    file: "runtime/delivery/worker_defaults.ts",
    symbol: "usesDefaultBackoff",
    text: `policy.retry === "impossible"`,
    instead: `true`,
    killedBy: "tests/contract/departures_unit_test.ts",
  },
  {
    name: "Artemis: schedules a copy for the default backoff",
    file: "runtime/api/retry.ts",
    symbol: "backoffPace",
    text: `policy.defaultBackoff === "local"`,
    instead: `false`,
    killedBy: "tests/contract/departures_unit_test.ts",
  },
  {
    name: "Kafka: retries without a wait if it has no tiers",
    file: "runtime/api/retry.ts",
    symbol: "delayMethodOf",
    text: `retry === "impossible"`,
    instead: `false`,
    killedBy: "tests/contract/departures_unit_test.ts",
  },
  {
    name: "memory: drops a pushed message with an unknown URN",
    file: "runtime/delivery/decide.ts",
    symbol: "decideUnknownUrn",
    text: `policy.isVolatile && policy.exhaustedOff === "native"`,
    instead: `false`,
    killedBy: "tests/contract/departures_unit_test.ts",
  },
  {
    name: "ignores the broker's rule for a failed write",
    file: "runtime/delivery/decide.ts",
    symbol: "decideFailedWrite",
    text: `input.policy.writeFailed`,
    instead: `{ kind: "return", localDelayMs: 0 }`,
    killedBy: "tests/contract/decision_tables_unit_test.ts",
  },
  {
    name: "Pulsar: requeues a message whose dead letter was refused",
    file: "runtime/delivery/decide.ts",
    symbol: "decideFailedWrite",
    text: `rule.copyDelayMs`,
    instead: `undefined`,
    killedBy: "tests/contract/departures_unit_test.ts",
  },
  {
    name: "Pulsar: copies a message with an unsupported schema version",
    file: "runtime/delivery/decide.ts",
    symbol: "decideCopyOfRefusedLetter",
    text: `reason === "gated"`,
    instead: `false`,
    killedBy: "tests/contract/departures_unit_test.ts",
  },
  {
    name: "Kafka: applies the default backoff although it has tiers",
    file: "runtime/delivery/worker_defaults.ts",
    symbol: "usesDefaultBackoff",
    text: `policy.retryDelay.kind !== "tiers"`,
    instead: `true`,
    killedBy: "tests/contract/departures_unit_test.ts",
  },
  {
    name: "the default wait blocks its key although the retry will be overtaken",
    file: "runtime/worker/delivery_manager.ts",
    symbol: "DeliveryManager.beginDefaultWait",
    text: `!this.#order.retryKeepsPosition`,
    instead: `false`,
    killedBy: "tests/runtime/settle/default_backoff_test.ts",
  },
  {
    name: "Service Bus: the default wait lets later messages of its session pass",
    file: "runtime/worker/delivery_manager.ts",
    symbol: "DeliveryManager.beginDefaultWait",
    text: `!this.#order.retryKeepsPosition`,
    instead: `true`,
    killedBy: "tests/runtime/settle/default_backoff_test.ts",
  },
];
