/**
 * Ends the wait of a copy that a full queue holds back. A publish may wait for room, but a copy would wait for the room
 * that its own original takes.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { sleep } from "../../internal/util/time_outs.ts";

/** The interval of the checks, in milliseconds. A broker that is only busy is ready again sooner. */
const CHECK_INTERVAL_MS = 1_000;

/** The deadlines of the copies. A driver passes one unchanged from the book to its publish window. */
const clocks: WeakMap<AbortSignal, Clock> = /* @__PURE__ */ new WeakMap();

/** Notes that a deadline is that of a copy. */
export function noteCopy(deadline: AbortSignal, clock: Clock): void {
  clocks.set(deadline, clock);
}

/** Calls `check` at an interval until a publish is `answered`, if its deadline is that of a copy. */
export function checkRoom(
  deadline: AbortSignal,
  answered: Promise<unknown>,
  check: () => void,
): void {
  const clock = clocks.get(deadline);
  if (clock === undefined) return;
  const ending = new AbortController();
  void answered.then(() => ending.abort(null));
  const wait = (): Promise<void> =>
    sleep(clock, CHECK_INTERVAL_MS, ending.signal).then(() => {
      if (ending.signal.aborted) return;
      check();
      void wait();
    });
  void wait();
}
