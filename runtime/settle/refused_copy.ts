/**
 * The wait of a delivery whose copy the broker refuses for lack of room. Only an acknowledgement makes room, so the
 * worker keeps the delivery and makes the next attempt itself.
 *
 * @module
 */

import { isFullError } from "../../transports/kit/rules.ts";
import type { Settlement } from "../../transports/kit/transport.ts";
import type { SettleCause } from "../delivery/active_delivery.ts";
import type { DeliveryEnvironment } from "../delivery/environment.ts";
import type { PendingSettlement } from "./settle_batch.ts";

/** During a long wait the copy is tried at this interval, in milliseconds. A try takes no longer, so it delays no attempt. */
const COPY_INTERVAL_MS = 30_000;

/** Nothing counts deferrals, so one without a delay waits so many milliseconds. */
const DEFERRAL_PAUSE_MS = 1_000;

/** A wait in the worker, and what follows it. */
export interface QueueFullPlan {
  /** Its end, in milliseconds of `Clock.elapsed`. */
  readonly wakeAtMs: number;
  /** The next run, another try of the copy, or a requeue, because the broker allows no longer wait. */
  readonly next: "run" | "copy" | "requeue";
  /** The time of the next run, in milliseconds of `Clock.elapsed`. */
  readonly dueAtMs: number;
}

/** Returns the wait after a failed write, or undefined when the rule for other failed writes applies. */
export function planForFullQueue(
  { active, settlement, cause, dueAtMs: plannedMs }: PendingSettlement,
  error: unknown,
  { clock, choices, mode }: DeliveryEnvironment,
): QueueFullPlan | undefined {
  if (plannedMs === undefined || !isFullError(error) || mode.isPushed) return undefined;
  if (isForAnotherWorker(settlement, cause)) return undefined;
  const nowMs = clock.elapsed();
  const dueAtMs = Math.max(plannedMs, nowMs + (cause === "deferred" ? DEFERRAL_PAUSE_MS : 0));
  // Where the worker delays in place of the broker, a copy would run at once.
  const triesCopy = "delayMs" in settlement && settlement.delayMs > 0 &&
    dueAtMs - nowMs >= 2 * COPY_INTERVAL_MS;
  const wakeAtMs = triesCopy ? nowMs + COPY_INTERVAL_MS : dueAtMs;
  const limitMs = active.arrivedAtMs + choices.maxWaitMs;
  if (wakeAtMs >= limitMs) return { wakeAtMs: Math.max(nowMs, limitMs), next: "requeue", dueAtMs };
  return { wakeAtMs, next: triesCopy ? "copy" : "run", dueAtMs };
}

/** This worker has no handler for the message, and no count would end its runs. */
function isForAnotherWorker({ kind }: Settlement, cause: SettleCause): boolean {
  return kind === "release" && cause === "unknown_urn";
}

/** Returns a copy that waits `leftMs` milliseconds at the broker, the rest of its delay. */
export function withRestOfDelay(settlement: Settlement, leftMs: number): Settlement {
  if (!("delayMs" in settlement) || settlement.delayMs <= 0) return settlement;
  return { ...settlement, delayMs: Math.max(1, Math.ceil(leftMs)) };
}
