/**
 * Captures an async context (`AsyncLocalStorage`), so that work can return to it later.
 *
 * For example, a plugin's call into the worker may start other messages. Their handlers must not
 * inherit the tenant or the trace of the message that the plugin is processing.
 *
 * @module
 */

import { orUndefined } from "../../core/thrown.ts";

/** Runs `work` in the captured context, in a later microtask. */
export type KeptContext = <T>(work: () => T | Promise<T>) => Promise<T>;

/**
 * Captures the current context, with web standards only. A promise callback runs in the context
 * that registered it, so one callback is always kept pending. When triggered, it registers its
 * successor and starts the work.
 */
export function captureAsyncContext(): KeptContext {
  const queuedWork: (() => void)[] = [];
  let triggerCallback: () => void;
  const registerCallback = (): void => {
    const { promise, resolve } = Promise.withResolvers<void>();
    triggerCallback = resolve;
    void promise.then(() => {
      registerCallback();
      for (const work of queuedWork.splice(0)) work();
    });
  };
  registerCallback();
  return (work) =>
    new Promise((resolve) => {
      queuedWork.push(() => resolve(Promise.resolve().then(work)));
      triggerCallback();
    });
}

interface AsyncHooks {
  readonly AsyncLocalStorage: new () => unknown;
  readonly AsyncResource: new (type: string) => { runInAsyncScope<T>(work: () => T): T };
}

interface Platform {
  readonly process?: { getBuiltinModule?(name: string): AsyncHooks | undefined };
}

/** Returns `node:async_hooks`, unless the platform lacks it or forbids the call. */
export function loadAsyncHooks(): AsyncHooks | undefined {
  const { process } = globalThis as Platform;
  return orUndefined(() => process?.getBuiltinModule?.("node:async_hooks"));
}

/**
 * Returns a function that calls `work` at once, in the context of this call, and then restores its
 * caller's. Otherwise `AsyncLocalStorage.enterWith` in `work` would apply to all that follows.
 */
export function createContextGuard(): <T>(work: () => T) => T {
  const asyncHooks = loadAsyncHooks();
  if (!asyncHooks) return (work) => work();
  const { AsyncResource } = asyncHooks;
  const scope = new AsyncResource("bq");
  // Deno restores the context of a reused resource, and needs microseconds to create a new one.
  if ("Deno" in globalThis) return (work) => scope.runInAsyncScope(work);
  // Under Node's `--no-async-context-frame`, `enterWith` changes the current resource itself, so
  // each call needs its own. That resource inherits the context of `scope`.
  return (work) => scope.runInAsyncScope(() => new AsyncResource("bq").runInAsyncScope(work));
}
