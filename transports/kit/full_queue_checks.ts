/**
 * Keeps a _copy_, a message that a worker republishes to retry or requeue it, from waiting on a
 * full queue. An ordinary publish may wait for room. But a copy would be waiting for the room that
 * its own original occupies, and the original is acknowledged only after the copy is confirmed.
 *
 * 1. `DeliveryBook.write` calls `markCopyDeadline` on the abort signal that times out the copy.
 * 2. The driver passes that signal unchanged to its `PublishWindow`, which calls `pollIfCopy`.
 * 3. Each poll cancels the copy if it is still unsent and the driver reports a full queue.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { sleep } from "../../internal/util/timeouts.ts";

/** Long enough for a broker that is merely busy, and not full, to become ready again. */
const CHECK_INTERVAL_MS = 1_000;

/** The deadline signals that belong to copies, each with the clock that times its checks. */
const clocksByCopyDeadline: WeakMap<AbortSignal, Clock> = /* @__PURE__ */ new WeakMap();

export function markCopyDeadline(deadline: AbortSignal, clock: Clock): void {
  clocksByCopyDeadline.set(deadline, clock);
}

/** If `deadline` belongs to a copy, calls `check` periodically until `published` resolves. */
export function pollIfCopy(
  deadline: AbortSignal,
  published: Promise<unknown>,
  check: () => void,
): void {
  const clock = clocksByCopyDeadline.get(deadline);
  if (clock === undefined) return;
  const pollingController = new AbortController();
  void published.then(() => pollingController.abort(null));
  const scheduleCheck = (): Promise<void> =>
    sleep(clock, CHECK_INTERVAL_MS, pollingController.signal).then(() => {
      if (pollingController.signal.aborted) return;
      check();
      void scheduleCheck();
    });
  void scheduleCheck();
}
