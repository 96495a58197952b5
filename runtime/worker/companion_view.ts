/**
 * The interface through which the _companion_, an optional store alongside the broker, observes and
 * pauses a worker.
 *
 * @module
 */

import type { CompanionWorker } from "../delivery/worker_link.ts";
import { findHolds, isRateLimited } from "./holds.ts";
import type { Situation } from "./situation.ts";

export function createCompanionView(
  situation: Situation,
  worker: Pick<CompanionWorker, "options" | "client" | "health" | "waits">,
): CompanionWorker {
  const { env, manager, gate } = situation;
  return {
    ...worker,
    counts: manager.counts,
    lookAhead: manager.backlog.lookAhead,
    deliveries: () => manager.deliveries(),
    keyOf: (delivery) => manager.keyOf(delivery),
    isIsolating: () => manager.isolation.hasOrAwaitsTurn,
    isLimited: () => isRateLimited(findHolds(situation)),
    awaitsPermits: () => manager.backlog.permits?.isShutOut === true,
    setMovesBusyKeys(isMoving): void {
      if (manager.backlog.movesBusyKeys === isMoving) return;
      manager.backlog.movesBusyKeys = isMoving;
      env.wake();
    },
    pauseLeftMs: () => gate.knownWaitMs,
    hold: (isPausedByOperator) => gate.setOperatorPause(isPausedByOperator),
  };
}
