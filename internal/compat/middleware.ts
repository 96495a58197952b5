/**
 * Warns of a middleware that may have been written for a `next` that ignores its argument.
 *
 * @module
 */

import type { BabelQueueEvent } from "../../runtime/api/events.ts";
import type { Middleware } from "../../runtime/api/plugin.ts";

/**
 * Wraps a plain function, so that its first call of `next` with a value emits a warning.
 * `.then(next)` passes a value by accident, even when that is `undefined`.
 *
 * @param middleware The function.
 * @param name Its name, which may be empty.
 * @param emit Emits the warning.
 * @returns A middleware that behaves in the same way.
 */
export function warningOfData(
  middleware: Middleware,
  name: string,
  emit: (event: BabelQueueEvent) => void,
): Middleware {
  let warned = false;
  const who = name ? `the middleware '${name}'` : "a middleware";
  const message = `${who} passes a value to next(), which replaces the handler's data: write ` +
    ".then(() => next()) if that is an accident, or use({ name, handle }) if it is not";
  return (ctx, next) =>
    middleware(ctx, (...data) => {
      if (data.length > 0 && !warned) {
        warned = true;
        emit({ level: "warn", type: "warning", code: "dataReplaced", message });
      }
      return next(...data);
    });
}
