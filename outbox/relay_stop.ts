/**
 * The steps in which a running relay stops.
 *
 * @module
 */

import { firstOf, sleep } from "../internal/util/time_outs.ts";
import type { ClientInternals } from "../runtime/api/internals.ts";
import type { OutboxRunOptions } from "./relay_options.ts";

/** Interval at which a stopping relay checks that the broker is still connected, in milliseconds. */
const CONNECTION_CHECK_MS = 1_000;
/** Length of a forced stop, in milliseconds. The transport has the first second to report what it has sent. */
const FORCED_STOP_MS = 2_000;

/** The signals of one run, each of which ends a further kind of wait. */
export interface RelayStop {
  /** The relay starts no further batch. */
  readonly stopping: AbortSignal;
  /** It does not wait for the broker any longer: the stop is forced, or the broker is down. */
  readonly leavesBroker: AbortSignal;
  /** It does not wait for the database any longer. Only a forced stop leads here. */
  readonly forcedStopTimedOut: AbortSignal | undefined;
  /** Aborts `stopping`, and takes the listeners and timers back once `beside` has ended. */
  abortAndAwait(beside: Promise<unknown>): Promise<void>;
}

/** Makes the signals of a run from those that its caller gave. */
export function relayStop(
  { clock, connected }: ClientInternals,
  { signal, forceSignal }: OutboxRunOptions,
): RelayStop {
  const workDone = new AbortController();
  const allDone = new AbortController();
  const brokerDown = new AbortController();
  const timeOver = new AbortController();
  const stopping = firstOf([signal, forceSignal, workDone.signal]);
  const leavesBroker = firstOf([forceSignal, brokerDown.signal]);
  const forced = firstOf([forceSignal, allDone.signal]);

  async function watchBroker(): Promise<void> {
    await abortOf(stopping.signal);
    while (!workDone.signal.aborted) {
      await sleep(clock, CONNECTION_CHECK_MS, workDone.signal);
      if (!connected()) return brokerDown.abort();
    }
  }

  async function limitForcedStop(): Promise<void> {
    await abortOf(forced.signal);
    if (allDone.signal.aborted) return;
    await sleep(clock, FORCED_STOP_MS, allDone.signal);
    timeOver.abort();
  }

  const watching = Promise.all([watchBroker(), limitForcedStop()]);
  return {
    stopping: stopping.signal,
    leavesBroker: leavesBroker.signal,
    forcedStopTimedOut: forceSignal && timeOver.signal,
    async abortAndAwait(beside): Promise<void> {
      workDone.abort();
      await beside;
      allDone.abort();
      await watching;
      for (const { end } of [stopping, leavesBroker, forced]) end();
    },
  };
}

function abortOf(signal: AbortSignal): Promise<void> {
  return firstOf(new Promise<void>(() => {}), signal, () => {});
}
