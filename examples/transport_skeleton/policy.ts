/**
 * The capabilities and the settlement policy of the skeleton, as data. Each member of the policy is one
 * column of the broker's decision table.
 *
 * @module
 */

import type { Capabilities, SettlementPolicy } from "@bq/core/transport";

/** What the broker can do. The shell refuses a delay, and the suite tests what is promised here. */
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
 * The rules: a retry is a confirmed copy to the tail of the queue. The broker cannot delay, so the
 * worker waits before it settles. Poison without a record is redelivered until the cap, counted
 * beside the body.
 *
 * @returns The frozen policy.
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
