/**
 * Tells a hook that leaves out `next()` by mistake from one that filters messages on purpose.
 *
 * @module
 */

import { BabelQueueError } from "../../core/errors.ts";
import type { BabelQueueEvent } from "./events.ts";
import { isPlugin, type Middleware, type Plugin } from "./plugin.ts";

/** The signs that a function takes more than its `length`: a rest or a default, `arguments`, or no source. */
const MAY_TAKE_MORE =
  /\.\.\.[\w$]+\s*\)\s*(=>|\{)|^[^)>]*,\s*[\w$]+\s*=|\barguments\b|\[native code\]/;

/** Wraps a user's middleware. Without a call of `next`, a sure mistake fails the attempt, and a likely one warns. */
export function watchMiddleware(
  plugin: Plugin,
  handle: Middleware,
  emit: (event: BabelQueueEvent) => void,
): Middleware {
  const who = plugin.name === "function" ? "a middleware" : `the middleware '${plugin.name}'`;
  let shouldWarn = alwaysSkips(plugin, handle);
  const checkSkip = (urn: string, result: unknown, next: unknown): void => {
    const mistake = mistakeIn(result, next);
    if (mistake) {
      throw new BabelQueueError("invalid_option", `Cannot handle '${urn}': ${who} ${mistake}`);
    }
    if (!shouldWarn) return;
    shouldWarn = false;
    const message = `${who} takes no 'next', so messages are acknowledged without their handler: ` +
      "take (ctx, next) and return next(), or pass an event listener as 'onEvent'";
    emit({ level: "warn", type: "warning", code: "handlerSkipped", message });
  };
  return (ctx, next) => {
    let isCalled = false;
    const watchedNext: typeof next = (...data) => {
      isCalled = true;
      return next(...data);
    };
    const returned = handle.call(plugin, ctx, watchedNext);
    if (isCalled) return returned;
    return Promise.resolve(returned).then((result) => {
      if (!isCalled) checkSkip(ctx.urn, result, watchedNext);
      return result;
    });
  };
}

/** Returns the plugin for the publisher. If its `publish` takes no `next`, that warns at its first success. */
export function watchPublish(plugin: Plugin, emit: (event: BabelQueueEvent) => void): Plugin {
  const { name, check, publish } = plugin;
  if (publish === undefined || !alwaysSkips(plugin, publish)) return plugin;
  const message = `the 'publish' hook of '${name}' takes no 'next', so nothing is sent: ` +
    "take (message, next) and return next()";
  let shouldWarn = true;
  return {
    name,
    ...(check && { check: check.bind(plugin) }),
    async publish(published, next): Promise<string> {
      const id = await publish.call(plugin, published, (...changed) => {
        shouldWarn = false;
        return next(...changed);
      });
      if (shouldWarn) {
        shouldWarn = false;
        emit({ level: "warn", type: "warning", code: "publishSkipped", message });
      }
      return id;
    },
  };
}

/** A plugin with `active`, such as a dry run, skips on purpose. */
function alwaysSkips({ active }: Plugin, hook: (...given: never[]) => unknown): boolean {
  return active === undefined && hook.length < 2 && !MAY_TAKE_MORE.test(String(hook));
}

/** Names the mistake and its cure, if the result of a middleware shows one. */
function mistakeIn(result: unknown, next: unknown): string | undefined {
  if (result === next) return "returned 'next' without calling it: write next()";
  const isFromFactory = typeof result === "function" ? result.length === 2 : isPlugin(result);
  return isFromFactory ? "returned a plugin: call it first, as in use(otel())" : undefined;
}
