/**
 * Warns when a middleware may be replacing the handler's data by accident. A value passed to `next`
 * becomes that data, which is easy to overlook in a call such as `.then(next)`.
 *
 * @module
 */

import type { BabelQueueEvent } from "./events.ts";
import type { Middleware } from "./plugin.ts";

/**
 * Wraps a middleware that was registered as a plain function. The wrapper behaves the same, but
 * emits a warning the first time that the middleware passes an argument to `next`.
 *
 * An explicit `undefined` counts as an argument, because `.then(next)` passes one by accident.
 *
 * @param name The middleware's name for the warning. It may be empty.
 */
export function warnIfDataReplaced(
  middleware: Middleware,
  name: string,
  emit: (event: BabelQueueEvent) => void,
): Middleware {
  let hasWarned = false;
  const middlewareLabel = name ? `the middleware '${name}'` : "a middleware";
  const message =
    `${middlewareLabel} passed a value to next(), so the handler receives that value instead ` +
    "of the message's data. If that is a mistake, as in .then(next), write .then(() => next()). " +
    "If it is intended, register the middleware as use({ name, handle }) to silence this warning";
  return (ctx, next) =>
    middleware(ctx, (...args) => {
      if (args.length > 0 && !hasWarned) {
        hasWarned = true;
        emit({ level: "warn", type: "warning", code: "dataReplaced", message });
      }
      return next(...args);
    });
}
