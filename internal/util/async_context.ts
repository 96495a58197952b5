/**
 * Runs later work in the async context of an earlier call, such as the values of an
 * `AsyncLocalStorage`, with web standards only.
 *
 * @module
 */

/** One call, and the promise of the call after it. */
interface Link {
  readonly start: () => void;
  readonly next: Promise<Link>;
}

/**
 * Returns a function that runs its argument in the async context that is active now. It relies on
 * a promise's callback running in the context in which `then` was called.
 */
export function captureAsyncContext(): <T>(work: () => Promise<T>) => Promise<T> {
  let tail = Promise.withResolvers<Link>();
  const serve = ({ start, next }: Link): void => {
    void next.then(serve);
    start();
  };
  void tail.promise.then(serve);
  return (work) =>
    new Promise((resolve, reject) => {
      const previous = tail;
      tail = Promise.withResolvers();
      const start = (): void => void Promise.resolve().then(work).then(resolve, reject);
      previous.resolve({ start, next: tail.promise });
    });
}
