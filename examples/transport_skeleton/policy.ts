/**
 * Describes the skeleton's broker as data. The _capabilities_ list the features that it supports.
 * The _settlement policy_ is its decision table: each field tells the worker how to treat one case,
 * such as a retry, a failed write or a shutdown.
 *
 * @module
 */

import type { Capabilities, SettlementPolicy } from "@bq/core/transport";

/**
 * The broker's features. `defineTransport` rejects delayed publishes because of `publishDelay`, and
 * the transport test suite checks every feature that is claimed here.
 */
export const CAPABILITIES: Capabilities = Object.freeze({
  headers: true,
  publishDelay: Object.freeze({ kind: "none", why: "the broker cannot delay a message" }),
  order: "queue",
  keys: false,
  nativeCount: false,
  versionGate: false,
  leases: false,
  peek: false,
  size: true,
});

/**
 * Returns the frozen settlement policy.
 *
 * - A retry publishes a copy to the tail of the queue, and waits for the broker to confirm it.
 * - The broker cannot delay a message, so the worker waits out the backoff before it settles.
 * - A _poison_ message (not a valid envelope) that is not dead-lettered is retried until
 *   `maxAttempts`. Its attempts are counted in a property, outside the body.
 */
export function skeletonPolicy(): SettlementPolicy {
  return Object.freeze({
    broker: "skeleton",
    deadLetterQueue: (queue: string, suffix: string = ".dlq"): string => queue + suffix,
    originalQueue: "meta",
    retry: "possible",
    retryDelay: Object.freeze({ kind: "local" }),
    release: "unbounded",
    poison: Object.freeze({ deletable: true, off: "retry", optedOut: "retry" }),
    exhaustedOff: "drop",
    writeFailed: Object.freeze({ kind: "return", localDelayMs: 1_000 }),
    shutdown: "return",
    brokerCount: "none",
    missingAttempts: "dispatch",
  });
}
