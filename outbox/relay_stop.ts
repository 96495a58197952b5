/**
 * Turns the `signal` and `forceSignal` of `OutboxRelay.run` into the three stages of a shutdown:
 * start no more batches, stop waiting for the broker, and stop waiting for the database.
 *
 * @module
 */

import { combineSignals, raceAbort, sleep } from "../internal/util/timeouts.ts";
import type { ClientInternals } from "../runtime/api/internals.ts";
import type { OutboxRunOptions } from "./relay_options.ts";

/** How often a stopping relay checks that the broker is still connected. */
const CONNECTION_CHECK_MS = 1_000;
/** Time limit of a forced stop. The transport may use the first second to report what it sent. */
const FORCED_STOP_MS = 2_000;

/** The abort signals of one call to `run`, one for each stage of the shutdown. */
export interface RelayStop {
  /** Aborts when the relay must start no more batches. */
  readonly stopping: AbortSignal;
  /**
   * Aborts when the relay must stop waiting for the broker: the stop is forced, or the broker is
   * down while the relay is stopping.
   */
  readonly abandonBroker: AbortSignal;
  /** Aborts when the relay must stop waiting for the database. Undefined without `forceSignal`. */
  readonly forcedStopTimedOut: AbortSignal | undefined;
  /** Aborts `stopping`, awaits `backgroundTasks`, and then removes all listeners and timers. */
  abortAndAwait(backgroundTasks: Promise<unknown>): Promise<void>;
}

/** Creates the signals. The caller must call `abortAndAwait` once its relay loop has exited. */
export function createRelayStop(
  { clock, connected }: ClientInternals,
  { signal, forceSignal }: OutboxRunOptions,
): RelayStop {
  const relayLoopExited = new AbortController();
  const shutdownComplete = new AbortController();
  const brokerDown = new AbortController();
  const forcedStopTimeout = new AbortController();
  const stopping = combineSignals([signal, forceSignal, relayLoopExited.signal]);
  const abandonBroker = combineSignals([forceSignal, brokerDown.signal]);
  const forcedOrComplete = combineSignals([forceSignal, shutdownComplete.signal]);

  /** While the last batch is finishing, aborts `brokerDown` if the broker is disconnected. */
  async function watchBroker(): Promise<void> {
    await whenAborted(stopping.signal);
    while (!relayLoopExited.signal.aborted) {
      await sleep(clock, CONNECTION_CHECK_MS, relayLoopExited.signal);
      if (!connected()) return brokerDown.abort();
    }
  }

  async function enforceForcedStopTimeout(): Promise<void> {
    await whenAborted(forcedOrComplete.signal);
    if (shutdownComplete.signal.aborted) return;
    await sleep(clock, FORCED_STOP_MS, shutdownComplete.signal);
    forcedStopTimeout.abort();
  }

  const watchers = Promise.all([watchBroker(), enforceForcedStopTimeout()]);
  return {
    stopping: stopping.signal,
    abandonBroker: abandonBroker.signal,
    forcedStopTimedOut: forceSignal && forcedStopTimeout.signal,
    async abortAndAwait(backgroundTasks): Promise<void> {
      relayLoopExited.abort();
      await backgroundTasks;
      shutdownComplete.abort();
      await watchers;
      for (const { end } of [stopping, abandonBroker, forcedOrComplete]) end();
    },
  };
}

function whenAborted(signal: AbortSignal): Promise<void> {
  return raceAbort(new Promise<void>(() => {}), signal, () => {});
}
