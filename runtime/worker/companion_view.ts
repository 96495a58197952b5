/**
 * The interface through which the _companion_, an optional store alongside the broker, observes and
 * pauses a worker.
 *
 * @module
 */

import type { CompanionWorker } from "../delivery/companion_link.ts";
import type { WorkerParts } from "./worker_parts.ts";

export function createCompanionView(
  { manager, gate }: WorkerParts,
  worker: Pick<CompanionWorker, "options" | "client" | "health">,
): CompanionWorker {
  return {
    ...worker,
    counts: manager.counts,
    lookAhead: manager.backlog.lookAhead,
    deliveries: () => manager.deliveries(),
    keyOf: (delivery) => manager.keyOf(delivery),
    isIsolating: () => manager.isolation.hasOrAwaitsTurn,
    isLimited: () => manager.load().obstacle === "rateLimit",
    awaitsPermits: () => manager.backlog.permits?.isShutOut === true,
    pauseLeftMs: () => gate.waitMs,
    hold: (isPausedByOperator) => gate.setOperatorPause(isPausedByOperator),
  };
}
