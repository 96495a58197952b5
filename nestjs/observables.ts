/**
 * Warns of a handler that returns an RxJS Observable. Nest subscribes to one that a controller
 * returns, but the worker does not, so it acknowledges the message without the Observable's work.
 * Subscribing here would repeat the work of a handler that has already subscribed.
 *
 * @module
 */

import { createLogger } from "./options.ts";

/**
 * Returns a function that passes a handler's result on, and warns the first time that the result is
 * an Observable or a promise of one.
 *
 * @param label The handler's class and method.
 */
export function warnOfObservables(label: string): (result: unknown) => unknown {
  let hasWarned = false;
  const check = (value: unknown): unknown => {
    if (hasWarned || !isObservable(value)) return value;
    hasWarned = true;
    createLogger().warn(
      `${label} returned an Observable, but the worker does not subscribe to it or wait for it, ` +
        "and acknowledges the message. Return lastValueFrom(observable) instead",
    );
    return value;
  };
  return (result) => result instanceof Promise ? result.then(check) : check(result);
}

/** Recognizes an Observable by its members, because RxJS is not a dependency of this package. */
function isObservable(value: unknown): boolean {
  // `subscribe` alone is not enough, because a Redis client has it too.
  if (typeof value !== "object" || value === null || !("lift" in value)) return false;
  const { subscribe, next, source } = value as Record<string, unknown>;
  // A Subject has no work to start, unless `pipe` has derived it from a `source`.
  const isPlainSubject = typeof next === "function" && source === undefined;
  return typeof subscribe === "function" && !isPlainSubject;
}
