/**
 * The public `firstOf`, for authors of transports. The library itself calls `combineSignals` or
 * `raceAbort`, whose names say which of its two forms is meant.
 *
 * @module
 */

import { combineSignals, type EndedSignal, raceAbort } from "../../internal/util/timeouts.ts";

/**
 * Combines signals: the result aborts when the first of them does, with the same reason. Unlike
 * `AbortSignal.any`, it retains no memory on a long-lived signal once you call `end`.
 *
 * @param signals The signals to follow. `undefined` entries are ignored.
 * @returns The combined signal, and its `end` function.
 */
export function firstOf(signals: readonly (AbortSignal | undefined)[]): EndedSignal;
/**
 * Waits until a promise settles or a signal aborts. If both have already happened, the promise
 * wins. If the signal wins, a later rejection of the promise is ignored.
 *
 * @param promise The promise to wait for.
 * @param signal Ends the wait, if given.
 * @param otherwise Returns the result, or throws, after an abort. By default it throws the reason.
 * @returns The result of the promise or of `otherwise`.
 */
export function firstOf<T, U = never>(
  promise: Promise<T>,
  signal: AbortSignal | undefined,
  otherwise?: (reason: unknown) => U,
): Promise<T | U>;
export function firstOf(
  signalsOrPromise: readonly (AbortSignal | undefined)[] | Promise<unknown>,
  signal?: AbortSignal,
  otherwise?: (reason: unknown) => unknown,
): EndedSignal | Promise<unknown> {
  return Array.isArray(signalsOrPromise)
    ? combineSignals(signalsOrPromise)
    : raceAbort(signalsOrPromise as Promise<unknown>, signal, otherwise);
}
