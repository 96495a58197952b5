/**
 * The only place that reads the time; tests and the simulation replace it.
 *
 * @module
 */

/** Time as the runtime and every transport see it. */
export interface Clock {
  /** The wall clock, in Unix milliseconds. */
  now(): number;
  /** Monotonic time in milliseconds, for measuring durations. Its start is arbitrary. */
  elapsed(): number;
  /**
   * Resolves after `ms` milliseconds, but never before the next turn of the event loop. An abort
   * resolves it early; it never rejects.
   */
  sleep(ms: number, signal?: AbortSignal): Promise<void>;
}

/** Maximum delay that `setTimeout` takes without wrapping, in milliseconds. */
const MAX_TIMEOUT_MS = 2_147_483_647;

/** The real clock: `Date.now`, `performance.now` and `setTimeout`. */
export const systemClock: Clock = {
  now: (): number => Date.now(),
  elapsed: (): number => performance.now(),
  async sleep(ms: number, signal?: AbortSignal): Promise<void> {
    let left = ms;
    do {
      await timer(Math.min(left, MAX_TIMEOUT_MS), signal);
      left -= MAX_TIMEOUT_MS;
    } while (left > 0 && !signal?.aborted);
  },
};

function timer(ms: number, signal?: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    if (signal?.aborted) return resolve();
    const done = (): void => {
      clearTimeout(id);
      signal?.removeEventListener("abort", done);
      resolve();
    };
    const id = setTimeout(done, Math.max(0, ms));
    // The first setTimeout of a Deno process runs pending promise jobs, and one of them may abort.
    if (signal?.aborted) done();
    else signal?.addEventListener("abort", done, { once: true });
  });
}

/** Returns a random number for jitter, at least 0 and below 1. Do not use it for secrets. */
export function systemRandom(): number {
  return Math.random();
}

/**
 * Resolves in the next turn of the event loop: all pending promise jobs have run by then. It
 * prefers `setImmediate`, which takes microseconds; a timer of 0 takes over a millisecond.
 */
export function turn(): Promise<void> {
  const { setImmediate } = globalThis as { setImmediate?: (run: () => void) => unknown };
  if (setImmediate === undefined) return systemClock.sleep(0);
  return new Promise((resolve) => void setImmediate(() => resolve()));
}
