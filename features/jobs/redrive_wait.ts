/**
 * Delays a redriven _parent_ job, so that the jobs it waits for (its _parts_) can start first if
 * they were redriven with it. Until a part starts, it still counts as failed, and so as ended.
 *
 * @module
 */

import { type Clock, systemClock, timersAreFake, timersFireOnTheirOwn } from "../../core/clock.ts";
import { sleep, withTimeout } from "../../internal/util/timeouts.ts";
import { ClaimedError } from "../../runtime/delivery/claimed_error.ts";

/** How long a parent waits before it checks for redriven parts, and between later checks. */
const REDRIVE_WAIT_MS = 1_000;
/** How long a parent waits in its worker for redriven parts before it returns to the broker. */
const PARENT_WAIT_MS = 60_000;

/** Returns the error that makes the worker try a parent's delivery again later. */
export function partsRunningError(id: string): ClaimedError {
  const message = `Cannot start job '${id}' yet: one of its parts is running again`;
  // The worker normally keeps the delivery for twice `leaseMs`, so pass half of the wait. There
  // is no real lease here, so `leftMs`, its remaining time, is 0.
  return new ClaimedError(REDRIVE_WAIT_MS, message, { leaseMs: PARENT_WAIT_MS / 2, leftMs: 0 });
}

/**
 * Sleeps for `REDRIVE_WAIT_MS` on the client's clock or in real time, whichever passes first,
 * because a test that awaits `drain` or `consume` cannot advance its fake clock. Under a test
 * runner's fake timers there is no real time either, so the parts get one event-loop turn.
 */
export async function waitForRedrivenParts(clock: Clock, signal: AbortSignal): Promise<void> {
  if (timersAreFake() && !await timersFireOnTheirOwn()) return await systemClock.sleep(0);
  const sleepOnClientClock = (timeoutSignal: AbortSignal): Promise<void> =>
    sleep(clock, REDRIVE_WAIT_MS, timeoutSignal);
  await withTimeout(REDRIVE_WAIT_MS, systemClock, signal, sleepOnClientClock);
}
