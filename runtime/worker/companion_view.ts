/**
 * The interface through which the _companion_, an optional store alongside the broker, observes and
 * pauses a worker.
 *
 * @module
 */

import type { CompanionWorker } from "../delivery/companion_link.ts";
import type { WorkerParts } from "./worker_parts.ts";

export function createCompanionView(
  { env, manager, gate }: WorkerParts,
  worker: Pick<CompanionWorker, "options" | "client" | "health" | "waits">,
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
    setMovesBusyKeys(isMoving): void {
      if (manager.backlog.movesBusyKeys === isMoving) return;
      manager.backlog.movesBusyKeys = isMoving;
      env.wake();
    },
    pauseLeftMs: () => gate.waitMs,
    hold: (isPausedByOperator) => gate.setOperatorPause(isPausedByOperator),
  };
}
