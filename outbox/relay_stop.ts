/**
 * Turns the `signal` and `forceSignal` of `OutboxRelay.run` into the three stages of a shutdown:
 * start no more batches, stop waiting for the broker, and stop waiting for the database.
 *
 * @module
 */

import { firstOf, sleep } from "../internal/util/time_outs.ts";
import type { ClientInternals } from "../runtime/api/internals.ts";
import type { OutboxRunOptions } from "./relay_options.ts";

/** How often a stopping relay checks that the broker is still connected. */
const CONNECTION_CHECK_MS = 1_000;
/** Time limit of a forced stop. The transport has the first second to report what it has sent. */
const FORCED_STOP_MS = 2_000;

/** The stop signals of one run, one for each stage. */
export interface RelayStop {
  /** Aborts when the relay must start no more batches. */
  readonly stopping: AbortSignal;
  /**
   * Aborts when the relay must stop waiting for the broker: the stop is forced, or the broker is
   * down while the relay is stopping.
   */
  readonly leavesBroker: AbortSignal;
  /** Aborts when the relay must stop waiting for the database. Undefined without `forceSignal`. */
  readonly forcedStopTimedOut: AbortSignal | undefined;
  /** Aborts `stopping`, awaits `backgroundTasks`, and then removes all listeners and timers. */
  abortAndAwait(backgroundTasks: Promise<unknown>): Promise<void>;
}

/** Creates the stop signals for one run. The caller must finish with `abortAndAwait`. */
export function relayStop(
  { clock, connected }: ClientInternals,
  { signal, forceSignal }: OutboxRunOptions,
): RelayStop {
  const loopDone = new AbortController();
  const allDone = new AbortController();
  const brokerDown = new AbortController();
  const forcedTimeout = new AbortController();
  const stopping = firstOf([signal, forceSignal, loopDone.signal]);
  const leavesBroker = firstOf([forceSignal, brokerDown.signal]);
  const forcedOrDone = firstOf([forceSignal, allDone.signal]);

  async function watchBroker(): Promise<void> {
    await whenAborted(stopping.signal);
    while (!loopDone.signal.aborted) {
      await sleep(clock, CONNECTION_CHECK_MS, loopDone.signal);
      if (!connected()) return brokerDown.abort();
    }
  }

  async function limitForcedStop(): Promise<void> {
    await whenAborted(forcedOrDone.signal);
    if (allDone.signal.aborted) return;
    await sleep(clock, FORCED_STOP_MS, allDone.signal);
    forcedTimeout.abort();
  }

  const watchers = Promise.all([watchBroker(), limitForcedStop()]);
  return {
    stopping: stopping.signal,
    leavesBroker: leavesBroker.signal,
    forcedStopTimedOut: forceSignal && forcedTimeout.signal,
    async abortAndAwait(backgroundTasks): Promise<void> {
      loopDone.abort();
      await backgroundTasks;
      allDone.abort();
      await watchers;
      for (const { end } of [stopping, leavesBroker, forcedOrDone]) end();
    },
  };
}

function whenAborted(signal: AbortSignal): Promise<void> {
  return firstOf(new Promise<void>(() => {}), signal, () => {});
}
