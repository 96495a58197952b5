/**
 * The settlement policy of the memory transport.
 *
 * @module
 */

import type { SettlementPolicy } from "../kit/mod.ts";

/**
 * Returns the settlement policy of the memory transport. The queue itself requeues and retries
 * messages. A poison message that is not dead-lettered is redelivered up to `maxAttempts`, and its
 * attempts are counted outside the unreadable body.
 *
 * @returns The frozen policy.
 * @internal Applications use `memory().policy`.
 */
// These values implement the decision table in docs/contract/memory.md. Contract: M1–M4.
export function memoryPolicy(): SettlementPolicy {
  return Object.freeze({
    broker: "memory",
    deadLetterQueue: (queue: string, suffix: string = ".dlq"): string => queue + suffix,
    originalQueue: "meta",
    retry: "possible",
    retryDelay: Object.freeze({ kind: "native" }),
    release: "unbounded",
    poison: Object.freeze({ deletable: true, off: "retry", optedOut: "retry" }),
    exhaustedOff: "drop",
    writeFailed: Object.freeze({ kind: "return", localDelayMs: 0 }),
    returnsInPlace: true,
    shutdown: "return",
    brokerCount: "none",
    missingAttempts: "dispatch",
  });
}
