/**
 * The three ways to wait: `sleep`, `withTimeout` and `firstOf`. Time is that of the client's clock.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";

const INITIAL_BACK_OFF_MS = 100;
const MAX_BACK_OFF_MS = 30_000;

/**
 * The wait after a failure, in milliseconds: doubled from 100, less up to 50 % random jitter, so that
 * workers do not reconnect in lockstep.
 *
 * @param failures Failures in a row, from 1.
 * @param random A number of at least 0 and below 1.
 * @param maxMs The longest wait; 30,000 by default.
 */
export function backOffMs(
  failures: number,
  random: number,
  maxMs: number = MAX_BACK_OFF_MS,
): number {
  const full = Math.min(maxMs, INITIAL_BACK_OFF_MS * 2 ** Math.min(failures - 1, 20));
  return full * (1 - random / 2);
}

/** Makes a call at once and returns a promise of its result: of its promise, its value or its synchronous error. */
export function promiseOf<T>(call: () => Promise<T>): Promise<T> {
  try {
    // A promise stays the one it is, and costs nothing more.
    return Promise.resolve(call());
  } catch (error) {
    return Promise.reject(error);
  }
}

/**
 * Sleeps, at most until a signal aborts. It never rejects, also on a clock that rejects at an abort.
 *
 * @param clock Reads the time.
 * @param ms The time, in milliseconds.
 * @param until Ends the sleep early.
 */
export function sleep(clock: Clock, ms: number, until?: AbortSignal): Promise<void>;
/**
 * Sleeps, at most until a promise resolves or rejects. It never rejects.
 *
 * @param clock Reads the time.
 * @param ms The time, in milliseconds.
 * @param until Ends the sleep early.
 * @returns True when the promise came first.
 */
export function sleep(clock: Clock, ms: number, until: Promise<unknown>): Promise<boolean>;
export function sleep(
  clock: Clock,
  ms: number,
  until?: AbortSignal | Promise<unknown>,
): Promise<boolean | void> {
  if (!until || "aborted" in until) return promiseOf(() => clock.sleep(ms, until)).catch(() => {});
  const settled = until.then(() => true, () => true);
  return withTimeout(ms, clock, undefined, (over) => firstOf(settled, over, () => false));
}

/** The timeout of a store is counted in steps of so many milliseconds. */
export const STEP_MS = 500;

/** Returns how much of a step that took `tookMs` counts against a store. */
export function countedMs(tookMs: number): number {
  return Math.min(Math.max(tookMs, STEP_MS), 2 * STEP_MS);
}

/**
 * Returns a clock for the timeout of a store. While the process stands still, for instance to load a client in a
 * small container, it can read no answer. So in a sleep of this clock, each stall counts as two steps at most.
 */
export function withoutStalls(clock: Clock): Clock {
  return {
    now: () => clock.now(),
    elapsed: () => clock.elapsed(),
    async sleep(ms: number, signal?: AbortSignal): Promise<void> {
      for (let leftMs = ms; leftMs > 0 && !signal?.aborted;) {
        const startMs = clock.elapsed();
        await clock.sleep(Math.min(leftMs, STEP_MS), signal);
        leftMs -= countedMs(clock.elapsed() - startMs);
      }
    },
  };
}

/** A signal that follows other signals until you call `end`. */
export interface EndedSignal {
  /** The signal. */
  readonly signal: AbortSignal;
  /** Removes the listeners, without aborting the signal. */
  end(): void;
}

/**
 * Combines signals: the result aborts when the first of them does, with its reason. Unlike
 * `AbortSignal.any`, which retains memory on each source for as long as the source lives (on Node
 * 22, for every call), it removes its listeners at `end`.
 *
 * @param signals The signals. An undefined one never aborts.
 * @returns The signal, and its end.
 */
export function firstOf(signals: readonly (AbortSignal | undefined)[]): EndedSignal;
/**
 * Waits for the first of a promise and a signal. When both are ready, the promise wins. A later rejection of the
 * promise is swallowed.
 *
 * @param promise The promise.
 * @param signal Ends the wait. An undefined one never aborts.
 * @param otherwise Gives the result after an abort, or throws its error. The default throws the signal's reason.
 * @returns The result of the promise, or that of `otherwise`.
 */
export function firstOf<T, U = never>(
  promise: Promise<T>,
  signal: AbortSignal | undefined,
  otherwise?: (reason: unknown) => U,
): Promise<T | U>;
export function firstOf(
  first: readonly (AbortSignal | undefined)[] | Promise<unknown>,
  signal?: AbortSignal,
  otherwise: (reason: unknown) => unknown = raise,
): EndedSignal | Promise<unknown> {
  if (Array.isArray(first)) {
    const any = new AbortController();
    return { signal: any.signal, end: listen(first, (reason) => any.abort(reason)) };
  }
  const { promise: aborted, resolve } = Promise.withResolvers<unknown>();
  const end = listen([signal], resolve);
  return Promise.race([first, aborted.then(otherwise)]).finally(end);
}

/**
 * Runs work with a signal that aborts at the timeout, or when another signal aborts.
 *
 * @param ms The time, in milliseconds. It may be `Infinity`.
 * @param clock Reads the time.
 * @param ended Ends the time early. An undefined one never aborts.
 * @param work The work.
 * @param late Makes the error with which the wait ends at the abort. Without it, only the work
 *   ends the wait.
 * @returns The result of the work.
 */
export async function withTimeout<T>(
  ms: number,
  clock: Clock,
  ended: AbortSignal | undefined,
  work: (over: AbortSignal) => Promise<T>,
  late?: () => unknown,
): Promise<T> {
  const over = new AbortController();
  const done = new AbortController();
  const abort = (): unknown => done.signal.aborted || over.abort();
  const end = listen([ended], abort);
  if (ms < Infinity) void sleep(clock, ms, done.signal).then(abort);
  try {
    const result = work(over.signal);
    return await (late ? firstOf(result, over.signal, () => raise(late())) : result);
  } finally {
    done.abort();
    end();
  }
}

/** Listens to signals, also to those that are aborted already. The result takes the listeners back. */
function listen(
  signals: readonly (AbortSignal | undefined)[],
  aborted: (reason: unknown) => void,
): () => void {
  const listener = (event: Event): void => aborted((event.target as AbortSignal).reason);
  for (const signal of signals) {
    if (signal?.aborted) aborted(signal.reason);
    else signal?.addEventListener("abort", listener, { once: true });
  }
  return () => {
    for (const signal of signals) signal?.removeEventListener("abort", listener);
  };
}

function raise(reason: unknown): never {
  throw reason;
}
