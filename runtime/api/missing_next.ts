/**
 * Detects middleware and `publish` hooks that forget to call `next()`. That mistake would silently
 * acknowledge messages without handling them, or report a publish without sending anything.
 *
 * A hook may also skip `next()` on purpose, to filter messages. So a call fails only if:
 *
 * - a middleware returns `next` itself, or a plugin;
 * - a hook that has no `next` parameter at all returns without calling it.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import { isPlugin, type Middleware, type Plugin } from "./plugin.ts";

/**
 * Matches the source of a function that may take more arguments than its `length` says. In order,
 * the alternatives match a rest parameter, a default parameter, `arguments`, and unreadable source.
 */
const MAY_TAKE_MORE_ARGUMENTS =
  /\.\.\.[\w$]+\s*\)\s*(=>|\{)|^[^)>]*,\s*[\w$]+\s*=|\barguments\b|\[native code\]/;

/** Wraps a user's middleware, and checks for a mistake whenever it does not call `next`. */
export function watchMiddlewareForMissingNext(
  plugin: Plugin,
  middleware: Middleware,
): Middleware {
  // `toPlugin` gives an anonymous middleware the name "function".
  const label = plugin.name === "function" ? "a middleware" : `the middleware '${plugin.name}'`;
  const parameterMistake = isMissingNextParameter(plugin, middleware)
    ? "has no 'next' parameter, so the handler cannot run. Declare (ctx, next) and return " +
      "next(). If the function is meant to be an event listener, pass it as 'onEvent' instead"
    : undefined;
  const checkSkippedNext = (urn: string, result: unknown, next: unknown): void => {
    const mistake = describeMistake(result, next) ?? parameterMistake;
    if (mistake === undefined) return;
    throw new BabelQueueError("invalid_option", `Cannot handle '${urn}': ${label} ${mistake}`);
  };
  return (ctx, next) => {
    let hasCalledNext = false;
    const watchedNext: typeof next = (...data) => {
      hasCalledNext = true;
      return next(...data);
    };
    const resultOrPromise = middleware.call(plugin, ctx, watchedNext);
    if (hasCalledNext) return resultOrPromise;
    // An async middleware may still call `next` later, so wait for it to finish.
    return Promise.resolve(resultOrPromise).then((result) => {
      if (!hasCalledNext) checkSkippedNext(ctx.urn, result, watchedNext);
      return result;
    });
  };
}

/**
 * Wraps a plugin whose `publish` hook has no `next` parameter, so that a publish fails if the
 * hook returns without having sent anything. Any other plugin is returned unchanged.
 */
export function watchPublishForMissingNext(
  plugin: Plugin,
): Plugin {
  const { name, check, publish } = plugin;
  if (publish === undefined || !isMissingNextParameter(plugin, publish)) return plugin;
  return {
    name,
    ...(check && { check: check.bind(plugin) }),
    async publish(publishContext, next): Promise<string> {
      let hasCalledNext = false;
      const id = await publish.call(plugin, publishContext, (...changes) => {
        hasCalledNext = true;
        return next(...changes);
      });
      if (hasCalledNext) return id;
      throw new BabelQueueError(
        "invalid_option",
        `Cannot publish '${publishContext.urn}': the 'publish' hook of '${name}' has no 'next' ` +
          "parameter, so nothing is sent. Declare (message, next) and return next()",
      );
    },
  };
}

/**
 * Returns true if a hook appears to have no `next` parameter. A plugin with `active`, such as a dry
 * run, is exempt, because it skips `next` on purpose.
 */
function isMissingNextParameter({ active }: Plugin, hook: (...args: never[]) => unknown): boolean {
  return active === undefined && hook.length < 2 && !MAY_TAKE_MORE_ARGUMENTS.test(String(hook));
}

/** Describes the mistake and its fix, if a middleware's return value reveals one. */
function describeMistake(result: unknown, next: unknown): string | undefined {
  if (result === next) return "returned 'next' without calling it: write next()";
  // `use(otel)` in place of `use(otel())` runs the factory as if it were the middleware. A factory
  // returns a plugin, or a function of `(ctx, next)`.
  const looksLikePlugin = typeof result === "function" ? result.length === 2 : isPlugin(result);
  return looksLikePlugin ? "returned a plugin: call it first, as in use(otel())" : undefined;
}
