/**
 * The wait of a redriven parent for the start of the parts that were redriven with it.
 *
 * @module
 */

import { type Clock, systemClock, timersAreFake, timersRun } from "../../core/clock.ts";
import { sleep, withTimeout } from "../../internal/util/time_outs.ts";

/** A parent looks for redriven parts after so many milliseconds, and again at this interval. */
export const REDRIVE_WAIT_MS = 1_000;

/**
 * A test that awaits `drain` or `consume` cannot move its fake clock meanwhile, so real time ends the wait too.
 * Under the fake timers of a test runner there is no real time, and the parts get a turn of the event loop.
 */
export async function letPartsStart(clock: Clock, signal: AbortSignal): Promise<void> {
  if (timersAreFake() && !await timersRun()) return await systemClock.sleep(0);
  const wait = (over: AbortSignal): Promise<void> => sleep(clock, REDRIVE_WAIT_MS, over);
  await withTimeout(REDRIVE_WAIT_MS, systemClock, signal, wait);
}
