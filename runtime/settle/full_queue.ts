/**
 * Plans what the `Settler` does when a full queue rejects the _copy_ of a message that is published
 * for a retry or a release. Only acknowledgements make room in the queue, so the worker keeps the
 * delivery, waits out its delay, and runs the next attempt itself.
 *
 * Later messages with the same ordered key wait too. The broker does not know about these attempts,
 * so a message that returns to it can run early and get extra attempts. It returns after a crash, a
 * shutdown or a pause, when `consume` finishes, or after 15 minutes on RabbitMQ.
 *
 * @module
 */

import { isFullError } from "../../transports/kit/rules.ts";
import type { Settlement } from "../../transports/kit/transport.ts";
import type { SettleCause } from "../delivery/active_delivery.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import type { PendingSettlement } from "./settle_batch.ts";

/**
 * During a long delay, the worker tries to publish the copy again at this interval. A try times out
 * within the same time, so it never holds up the handler's next attempt.
 */
const COPY_RETRY_INTERVAL_MS = 30_000;

/** Minimum wait after a handler defers. A deferral uses no attempt, so it could otherwise spin. */
export const MIN_DEFERRAL_WAIT_MS = 1_000;

/** How long a delivery waits in the worker, and what happens then. Times are by `Clock.elapsed`. */
export interface QueueFullPlan {
  readonly wakeAtMs: number;
  /** Run the handler, try the copy again, or requeue because the broker allows no longer wait. */
  readonly next: "run" | "copy" | "requeue";
  /** When the next attempt is due. */
  readonly dueAtMs: number;
}

/** Returns the plan after a failed write, or undefined to handle it like other failed writes. */
export function planForFullQueue(
  { active, settlement, cause, dueAtMs: plannedAtMs }: PendingSettlement,
  error: unknown,
  { clock, choices, mode }: DeliveryEnvironment,
): QueueFullPlan | undefined {
  // Only retries and releases have a due time. If `isPushed`, a sender is waiting for the response.
  if (plannedAtMs === undefined || !isFullError(error) || mode.isPushed) return undefined;
  if (isForAnotherWorker(settlement, cause)) return undefined;
  const nowMs = clock.elapsed();
  const dueAtMs = Math.max(plannedAtMs, nowMs + (cause === "deferred" ? MIN_DEFERRAL_WAIT_MS : 0));
  // If the broker cannot delay messages, the copy has no delay and would run as soon as it is
  // published. So only a copy with a delay is tried again during the wait.
  const shouldRetryCopy = "delayMs" in settlement && settlement.delayMs > 0 &&
    dueAtMs - nowMs >= 2 * COPY_RETRY_INTERVAL_MS;
  const wakeAtMs = shouldRetryCopy ? nowMs + COPY_RETRY_INTERVAL_MS : dueAtMs;
  const requeueAtMs = active.arrivedAtMs + choices.maxWaitMs;
  if (wakeAtMs >= requeueAtMs) {
    return { wakeAtMs: Math.max(nowMs, requeueAtMs), next: "requeue", dueAtMs };
  }
  return { wakeAtMs, next: shouldRetryCopy ? "copy" : "run", dueAtMs };
}

/** True for the release of a message with no handler here. Rerunning it here would never end. */
function isForAnotherWorker({ kind }: Settlement, cause: SettleCause): boolean {
  return kind === "release" && cause === "unknown_urn";
}

/** Sets a delayed copy's delay to the part that remains. Other settlements are unchanged. */
export function withRestOfDelay(settlement: Settlement, remainingMs: number): Settlement {
  if (!("delayMs" in settlement) || settlement.delayMs <= 0) return settlement;
  return { ...settlement, delayMs: Math.max(1, Math.ceil(remainingMs)) };
}
