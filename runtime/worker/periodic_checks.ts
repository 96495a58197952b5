/**
 * Checks a worker for messages that have waited too long, since no event would reveal them. The
 * checks repeat until the worker begins to stop.
 *
 * @module
 */

import { MAX_PREFETCH_WAIT_MS, shedExcessMessages } from "./excess_messages.ts";
import type { Situation } from "./situation.ts";
import { isEnding, type Step } from "./worker_state.ts";

/** The usual interval of the checks. Its timer keeps the process alive during a pause. */
const CHECK_INTERVAL_MS = 1_000;

/** The worker, as its checks see it. */
interface CheckedWorker {
  applyStep(step: Step): void;
  runPass(): void;
  reportStalls(): void;
}

export function schedulePeriodicChecks(situation: Situation, worker: CheckedWorker): void {
  const { clock, deadlines, options: { stallAfterMs } } = situation.env;
  const { prefetch, isolation } = situation.manager;
  // `wasUsed` is true while prefetched messages may be waiting, and so may become excess.
  const needsFrequentChecks = prefetch.wasUsed || isolation.isActive || situation.seat;
  const intervalMs = needsFrequentChecks ? MAX_PREFETCH_WAIT_MS : CHECK_INTERVAL_MS;
  const { atMs: dueAtMs } = deadlines.add(Math.min(intervalMs, stallAfterMs), () => {
    if (isEnding(situation.state)) return;
    // A very late timer means that something blocked the event loop. The worker cannot requeue
    // excess prefetch during such a block, so `Prefetch` turns itself off for a while.
    prefetch.timerFired(clock.elapsed() - dueAtMs);
    schedulePeriodicChecks(situation, worker);
    runChecks(situation, worker);
  });
}

function runChecks(situation: Situation, worker: CheckedWorker): void {
  const { gate, manager, seat } = situation;
  const requeueStep = shedExcessMessages(situation);
  if (requeueStep) worker.applyStep(requeueStep);
  const isRequeuing = situation.state.requeue !== undefined;
  const mayHaveDueSteps = isRequeuing || !gate.isUnrestricted || manager.isolation.isActive ||
    seat !== undefined;
  if (mayHaveDueSteps) worker.runPass();
  if (!isEnding(situation.state)) worker.reportStalls();
}
