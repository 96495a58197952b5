/**
 * Captures an async context (`AsyncLocalStorage`) with web standards only, so that work can return
 * to it later.
 *
 * For example, a plugin's call into the worker may start other messages. Their handlers must not
 * inherit the tenant or the trace of the message that the plugin is processing.
 *
 * @module
 */

/** Runs `work` in the captured context, in a later microtask. */
export type KeptContext = <T>(work: () => T | Promise<T>) => Promise<T>;

/**
 * Captures the current context. A promise callback runs in the context that registered it, so one
 * callback is always kept pending. When triggered, it registers its successor and starts the work.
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
