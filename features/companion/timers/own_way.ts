/**
 * Says whether a broker keeps a time by itself. Then no timer is needed. All is pure.
 *
 * @module
 */

import { brokerWaitMs } from "../../../runtime/api/retry.ts";
import type { Decision } from "../../../runtime/delivery/decide.ts";
import type { SettlementPolicy } from "../../../transports/kit/policy.ts";
import type { PublishDelay } from "../../../transports/kit/transport.ts";

/** A shorter wait of a retry stays in the worker, in milliseconds. */
const MIN_TIMER_MS = 100;

/** A broker may be late by a tenth of a delay, and by at most this many milliseconds. */
const MAX_LATE_MS = 1_000;

/**
 * Returns true when the broker delays a publish as it is asked to.
 *
 * @param stepMs The unit of the broker's delays; 0 for none.
 */
export function keepsPublishDelay(delayMs: number, by: PublishDelay, stepMs: number): boolean {
  switch (by.kind) {
    case "none":
      return false;
    case "tiers":
      return by.tiersMs.includes(delayMs);
    case "native":
      return delayMs >= stepMs && delayMs <= (by.maxMs ?? Infinity);
  }
}

/**
 * Returns true when the broker's own retry or release comes when it is asked to. A wait in the worker does not: a
 * stop cuts it short, and a crash makes it as long as the lease.
 *
 * @param own The decision by the broker's policy.
 */
export function keepsRetryDelay(
  delayMs: number,
  { settlement, requestedMs }: Decision,
  { retryDelay }: SettlementPolicy,
  stepMs: number,
): boolean {
  if (settlement.kind !== "retry" && settlement.kind !== "release") return false;
  // Who has set tiers and no delay wants the waits of the tiers.
  if (delayMs === 0 || (delayMs < MIN_TIMER_MS && retryDelay.kind === "local")) return true;
  if (requestedMs !== undefined || delayMs < stepMs) return false;
  const lateMs = brokerWaitMs(settlement, retryDelay) - delayMs;
  return lateMs >= 0 && lateMs <= Math.min(MAX_LATE_MS, delayMs / 10);
}
