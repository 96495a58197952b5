/**
 * The settlement policy of the memory transport.
 *
 * @module
 */

import type { SettlementPolicy } from "../kit/mod.ts";

/**
 * Returns the rules by which a worker acknowledges, retries and dead-letters messages on the memory
 * transport. The queue itself requeues and retries messages. A _poison_ message is one whose body
 * is not a valid envelope. If it is not dead-lettered, it is redelivered up to `maxAttempts`, and
 * its attempts are counted outside the unreadable body.
 *
 * @returns The frozen policy.
 * @internal Applications use `memory().policy`.
 */
// These values implement the rules in docs/contract/memory.md. Contract: M1–M4.
export function memoryPolicy(): SettlementPolicy {
  return Object.freeze({
    broker: "memory",
    deadLetterQueue: (queue: string, suffix: string = ".dlq"): string => queue + suffix,
    // A dead letter's `original_queue` comes from the envelope's `meta.queue`.
    originalQueue: "meta",
    retry: "possible",
    retryDelay: Object.freeze({ kind: "native" }),
    defaultBackoff: "none", // A unit test must not wait.
    isVolatile: true,
    // A message without a handler may be released for another consumer any number of times.
    release: "unbounded",
    poison: Object.freeze({ deletable: true, off: "retry", optedOut: "retry" }),
    exhaustedOff: "drop", // Applies at `maxAttempts` if dead-lettering is off.
    writeFailed: Object.freeze({ kind: "return", localDelayMs: 0 }),
    returnsInPlace: true, // A requeued message keeps its position and uses no attempt.
    shutdown: "return",
    brokerCount: "none",
    missingAttempts: "dispatch",
  });
}
