/**
 * The waits of all messages at work, on one timer. A plugin is never closed, so the timer ends with the last wait.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { Deadlines } from "../../internal/util/deadlines.ts";
import { sleep } from "../../internal/util/time_outs.ts";

/** Waits for a promise, at most `ms` milliseconds. Gives true when it settled in time, and never rejects. */
export type Wait = (ms: number, until: Promise<unknown>) => Promise<boolean>;

/** Returns the function that waits on a clock. */
export function waitsOn(clock: Clock): Wait {
  // The option demands only `sleep`.
  if (typeof clock.elapsed !== "function") return (ms, until) => sleep(clock, ms, until);
  let deadlines = new Deadlines(clock);
  let waiting = 0;
  return async (ms, until) => {
    const { promise, resolve } = Promise.withResolvers<boolean>();
    waiting++;
    const deadline = deadlines.add(ms, () => resolve(false));
    until.then(() => resolve(true), () => resolve(true));
    const isInTime = await promise;
    deadlines.remove(deadline);
    if (--waiting === 0) {
      deadlines.close();
      deadlines = new Deadlines(clock);
    }
    return isInTime;
  };
}
