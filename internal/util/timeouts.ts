/**
 * Helpers for waiting: `sleep`, `withTimeout`, `raceAbort`, `combineSignals` and the backoff
 * formula. `sleep` and `withTimeout` measure time on the `Clock` that they are given.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";

const INITIAL_BACKOFF_MS = 100;
const MAX_BACKOFF_MS = 30_000;

/**
 * Returns the delay after a failure. It starts at 100 ms and doubles with each failure. Random
 * jitter takes off up to 50 %, so that workers do not reconnect in lockstep.
 *
 * @param failures The number of consecutive failures, starting at 1.
 * @param random A number of at least 0 and below 1.
 * @param maxMs The longest wait; 30,000 by default.
 */
export function backOffMs(
  failures: number,
  random: number,
  maxMs: number = MAX_BACKOFF_MS,
): number {
  const withoutJitterMs = Math.min(maxMs, INITIAL_BACKOFF_MS * 2 ** Math.min(failures - 1, 20));
  return withoutJitterMs * (1 - random / 2);
}

/** Runs `call` immediately and returns a promise. A synchronous throw becomes a rejection. */
export function callAsPromise<T>(call: () => Promise<T>): Promise<T> {
  try {
    // Unlike an `async` wrapper, this returns the same promise, at no extra cost.
    return Promise.resolve(call());
  } catch (error) {
    return Promise.reject(error);
  }
}

/**
 * Sleeps for `ms`, or until a signal aborts. Never rejects, even if the clock rejects on abort.
 *
 * @param clock The source of time.
 * @param ms The duration, in milliseconds.
 * @param until Ends the sleep early.
 */
export function sleep(clock: Clock, ms: number, until?: AbortSignal): Promise<void>;
/**
 * Sleeps for `ms`, or until a promise resolves or rejects. Never rejects.
 *
 * @param clock The source of time.
 * @param ms The duration, in milliseconds.
 * @param until Ends the sleep early.
 * @returns True if the promise settled first.
 */
export function sleep(clock: Clock, ms: number, until: Promise<unknown>): Promise<boolean>;
export function sleep(
  clock: Clock,
  ms: number,
  until?: AbortSignal | Promise<unknown>,
): Promise<boolean | void> {
  if (!until || "aborted" in until) {
    return callAsPromise(() => clock.sleep(ms, until)).catch(() => {});
  }
  return new Promise((resolve) => {
    const settled = new AbortController();
    const wake = (): void => {
      resolve(true);
      settled.abort(null);
    };
    until.then(wake, wake);
    if (ms < Infinity) void sleep(clock, ms, settled.signal).then(() => resolve(false));
  });
}

/** The timeout of a call to a store is measured in steps of this length. See `withoutStalls`. */
export const STORE_TIMEOUT_STEP_MS = 500;

/** Returns how much of the timeout a step uses up: its real duration, clamped to 1–2 steps. */
export function chargedStepMs(tookMs: number): number {
  return Math.min(Math.max(tookMs, STORE_TIMEOUT_STEP_MS), 2 * STORE_TIMEOUT_STEP_MS);
}

/**
 * Returns a clock for timing out calls to a store. A stalled process, such as one that is loading a
 * client in a small container, cannot read the response, which is not the store's fault.
 * So this clock sleeps in steps of `STORE_TIMEOUT_STEP_MS`, and counts a stall as at most two steps.
 */
export function withoutStalls(clock: Clock): Clock {
  return {
    now: () => clock.now(),
    elapsed: () => clock.elapsed(),
    async sleep(ms: number, signal?: AbortSignal): Promise<void> {
      for (let remainingMs = ms; remainingMs > 0 && !signal?.aborted;) {
        const startMs = clock.elapsed();
        await clock.sleep(Math.min(remainingMs, STORE_TIMEOUT_STEP_MS), signal);
        remainingMs -= chargedStepMs(clock.elapsed() - startMs);
      }
    },
  };
}

/** A signal that follows other signals until you call `end`. */
export interface EndedSignal {
  /** The combined signal. */
  readonly signal: AbortSignal;
  /** Removes the listeners, without aborting the signal. */
  end(): void;
}

/**
 * Combines signals: the result aborts when the first of them does, with the same reason. Unlike
 * `AbortSignal.any`, which retains memory on each source for as long as the source lives (on Node
 * 22, for every call), it removes its listeners when you call `end`.
 *
 * @param signals The signals to follow. `undefined` entries are ignored.
 * @returns The combined signal, and its `end` function.
 * @internal Exported for the packages of this library. The public name is `firstOf`.
 */
export function combineSignals(signals: readonly (AbortSignal | undefined)[]): EndedSignal {
  const combined = new AbortController();
  return {
    signal: combined.signal,
    end: listenForAbort(signals, (reason) => combined.abort(reason)),
  };
}

/**
 * Waits until a promise settles or a signal aborts. If both have already happened, the promise
 * wins. If the signal wins, a later rejection of the promise is ignored.
 *
 * @param promise The promise to wait for.
 * @param signal Ends the wait, if given.
 * @param otherwise Returns the result, or throws, after an abort. By default it throws the reason.
 * @returns The result of the promise or of `otherwise`.
 * @internal Exported for the packages of this library. The public name is `firstOf`.
 */
export function raceAbort<T, U = never>(
  promise: Promise<T>,
  signal: AbortSignal | undefined,
  otherwise: (reason: unknown) => U = throwError,
): Promise<T | U> {
  const { promise: aborted, resolve } = Promise.withResolvers<unknown>();
  const stopListening = listenForAbort([signal], resolve);
  return Promise.race([promise, aborted.then(otherwise)]).finally(stopListening);
}

/**
 * Runs work with a signal that aborts at the timeout, or when another signal aborts.
 *
 * @param ms The timeout, in milliseconds. It may be `Infinity`.
 * @param clock The source of time.
 * @param ended Aborts the work's signal early, if given.
 * @param work Receives the signal.
 * @param late Creates the error to reject with as soon as the work's signal aborts. Without it, the
 *   call waits until the work settles.
 * @returns The result of the work.
 */
export async function withTimeout<T>(
  ms: number,
  clock: Clock,
  ended: AbortSignal | undefined,
  work: (over: AbortSignal) => Promise<T>,
  late?: () => unknown,
): Promise<T> {
  const workAbort = new AbortController();
  const finished = new AbortController();
  // Finishing also resolves the sleep below, which must not abort the work's signal.
  const abortUnlessFinished = (): unknown => finished.signal.aborted || workAbort.abort();
  const stopListening = listenForAbort([ended], abortUnlessFinished);
  if (ms < Infinity) void sleep(clock, ms, finished.signal).then(abortUnlessFinished);
  try {
    const result = work(workAbort.signal);
    return await (late ? raceAbort(result, workAbort.signal, () => throwError(late())) : result);
  } finally {
    // Without a reason, `abort` would build an exception.
    finished.abort(null);
    stopListening();
  }
}

/** Calls `onAbort` for each signal that aborts or already has. Returns a cleanup function. */
export function listenForAbort(
  signals: readonly (AbortSignal | undefined)[],
  onAbort: (reason: unknown) => void,
): () => void {
  const listener = (event: Event): void => onAbort((event.target as AbortSignal).reason);
  for (const signal of signals) {
    if (signal?.aborted) onAbort(signal.reason);
    else signal?.addEventListener("abort", listener, { once: true });
  }
  return () => {
    for (const signal of signals) signal?.removeEventListener("abort", listener);
  };
}

function throwError(reason: unknown): never {
  throw reason;
}
