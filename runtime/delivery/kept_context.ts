/**
 * Keeps the async context of a worker. What a plugin asks of the worker may start other messages, and those must not
 * run in the context of its tenant or its trace.
 *
 * @module
 */

/** Runs work in the kept context, one promise job later. */
export type KeptContext = <T>(work: () => T | Promise<T>) => Promise<T>;

/** Keeps the present context. A reaction to a promise runs in the context in which it was registered. */
export function captureAsyncContext(): KeptContext {
  const waiting: (() => void)[] = [];
  let begin: () => void;
  const arm = (): void => {
    const { promise, resolve } = Promise.withResolvers<void>();
    begin = resolve;
    void promise.then(() => {
      arm();
      for (const work of waiting.splice(0)) work();
    });
  };
  arm();
  return (work) =>
    new Promise((resolve) => {
      waiting.push(() => resolve(Promise.resolve().then(work)));
      begin();
    });
}
