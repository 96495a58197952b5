/**
 * Detects a connection that a NAT or a load balancer has dropped without closing it.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";

/**
 * `limitMs` is divided into this many sleeps, each followed by a check for traffic. Counting checks
 * instead of elapsed time keeps a long block of the event loop from looking like silence.
 */
const SILENT_CHECKS_REQUIRED = 20;

/**
 * Waits until a connection has received no bytes for `limitMs`. Any traffic restarts the wait, even
 * part of a large message.
 *
 * @param limitMs How long the silence must last. Detection can take up to 5% longer.
 * @param received Returns a number that changes whenever bytes arrive.
 * @param signal Cancels the wait.
 * @returns True if the connection went silent, or false if the signal aborted.
 * @internal Exported for the packages of this library.
 */
export async function untilSilent(
  clock: Clock,
  limitMs: number,
  received: () => number,
  signal: AbortSignal,
): Promise<boolean> {
  for (let silentChecks = 0; silentChecks < SILENT_CHECKS_REQUIRED && !signal.aborted;) {
    const receivedBefore = received();
    await clock.sleep(limitMs / SILENT_CHECKS_REQUIRED, signal);
    silentChecks = received() === receivedBefore ? silentChecks + 1 : 0;
  }
  return !signal.aborted;
}
