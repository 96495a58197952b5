/**
 * Lets the idempotency plugin's timeouts and lease intervals share one timer across all messages.
 * A plugin is never closed, so the timer is stopped whenever the last wait finishes.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { Deadlines } from "../../internal/util/deadlines.ts";
import { sleep } from "../../internal/util/timeouts.ts";

/** Waits up to `ms` for a promise. Resolves to true if it settled in time, and never rejects. */
export type Wait = (ms: number, awaited: Promise<unknown>) => Promise<boolean>;

/** Creates a {@linkcode Wait} function that measures time on `clock`. */
export function createWait(clock: Clock): Wait {
  // The `clock` option requires only `sleep`. Without `elapsed`, each wait needs its own timer.
  if (typeof clock.elapsed !== "function") return (ms, awaited) => sleep(clock, ms, awaited);
  let deadlines = new Deadlines(clock);
  let pendingWaits = 0;
  return async (ms, awaited) => {
    const { promise, resolve } = Promise.withResolvers<boolean>();
    pendingWaits++;
    const deadline = deadlines.add(ms, () => resolve(false));
    awaited.then(() => resolve(true), () => resolve(true));
    const didSettleInTime = await promise;
    deadlines.remove(deadline);
    pendingWaits--;
    if (pendingWaits === 0) {
      deadlines.close();
      deadlines = new Deadlines(clock);
    }
    return didSettleInTime;
  };
}
