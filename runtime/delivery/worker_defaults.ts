/**
 * Adapts the defaults of `deadLetter` and `retry.baseMs` to one worker's broker and mode.
 *
 * With no options, a failed message waits for the default backoff, and finally becomes a dead
 * letter. This file has the exceptions.
 *
 * @module
 */

import type { SettlementPolicy } from "../../transports/kit/policy.ts";
import type { ResolvedOptions } from "../api/options.ts";
import type { Mode } from "./mode.ts";

/** Returns the client's options as they apply to a worker. Contract: C126, C159, G30. */
export function withWorkerDefaults(
  options: ResolvedOptions,
  policy: SettlementPolicy,
  mode: Mode,
): ResolvedOptions {
  const baseMs = options.retry.baseMs ??
    (usesDefaultBackoff(options, policy, mode) ? undefined : 0);
  const adapted = { ...options, retry: { ...options.retry, baseMs } };
  // The sender would delete a message whose dead letter ends with this process.
  if (mode.isPushed && policy.isVolatile) return { ...adapted, deadLetterQueue: null };
  // Service Bus, and the sender of a pushed message, keep a failed message themselves.
  const isKeptNatively = !options.isDeadLetterSet && policy.exhaustedOff === "native";
  return isKeptNatively ? { ...adapted, deadLetter: false } : adapted;
}

function usesDefaultBackoff(
  { companion }: ResolvedOptions,
  policy: SettlementPolicy,
  mode: Mode,
): boolean {
  if (policy.defaultBackoff === "none") return false;
  // Kafka without tiers runs every attempt in the worker. Without a wait, even `consume()` would
  // turn a whole topic into dead letters during a short outage.
  if (policy.retry === "impossible") return !companion || !mode.endsWithQueue;
  // The sender of a pushed message does the waiting.
  if (mode.isPushed) return true;
  // Tiers have delays of their own, and a worker that ends with its queue has no time to wait.
  return policy.retryDelay.kind !== "tiers" && !mode.endsWithQueue;
}
