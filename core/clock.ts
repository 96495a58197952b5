/**
 * The library's source of time. Apart from the CLI, other code reads the time through a `Clock`, so
 * that tests and the simulation can control it.
 *
 * This module also has the helpers that yield to the event loop. They must not hang when a test
 * runner has installed fake timers, so they detect that case and yield through a `MessageChannel`.
 *
 * @module
 */

/** The source of time for the client and its transport. Tests replace it. */
export interface Clock {
  /** The wall clock, in Unix milliseconds. */
  now(): number;
  /** Monotonic time in milliseconds, for measuring durations. Its origin is arbitrary. */
  elapsed(): number;
  /**
   * Resolves after `ms` milliseconds, but never before the next turn of the event loop. It resolves
   * early if `signal` aborts, and never rejects.
   */
  sleep(ms: number, signal?: AbortSignal): Promise<void>;
}

/** The longest delay that `setTimeout` accepts without overflowing. */
const MAX_TIMEOUT_MS = 2_147_483_647;

/** Saved in order to detect that `setTimeout` has been replaced since this module was loaded. */
const setTimeoutAtLoad = setTimeout;
/** Saved for the same reason. A test runner can fake `setImmediate` alone. */
const setImmediateAtLoad: unknown = /* @__PURE__ */ Reflect.get(globalThis, "setImmediate");

/** The real clock: `Date.now`, `performance.now` and `setTimeout`. */
export const systemClock: Clock = {
  now: (): number => Date.now(),
  elapsed: (): number => performance.now(),
  async sleep(ms: number, signal?: AbortSignal): Promise<void> {
    if (ms <= 0 && timersAreFake()) return await yieldViaMessagePort();
    let remainingMs = ms;
    do {
      await waitForTimer(Math.min(remainingMs, MAX_TIMEOUT_MS), signal);
      remainingMs -= MAX_TIMEOUT_MS;
    } while (remainingMs > 0 && !signal?.aborted);
  },
};

/**
 * Like `clock.sleep`, but the system clock's timer does not keep the process alive, on platforms
 * whose timers have `unref`. For short delays only: `ms` is not split at `MAX_TIMEOUT_MS`.
 */
export function sleepInBackground(clock: Clock, ms: number, signal: AbortSignal): Promise<void> {
  return clock.sleep === systemClock.sleep
    ? waitForTimer(ms, signal, true)
    : clock.sleep(ms, signal);
}

function waitForTimer(
  ms: number,
  signal?: AbortSignal,
  shouldUnref: boolean = false,
): Promise<void> {
  return new Promise((resolve) => {
    if (signal?.aborted) return resolve();
    const finish = (): void => {
      clearTimeout(timerId);
      signal?.removeEventListener("abort", finish);
      resolve();
    };
    const timerId = setTimeout(finish, Math.max(0, ms));
    if (shouldUnref) Object(timerId).unref?.();
    // Check again: the first `setTimeout` of a Deno process runs pending microtasks, and one of
    // them may have aborted the signal.
    if (signal?.aborted) finish();
    else signal?.addEventListener("abort", finish, { once: true });
  });
}

/**
 * Recognizes a fake `setTimeout` even if it was installed before this module loaded. Jest, Vitest
 * and Bun add a `clock` property to theirs, and `node:test` binds a private method.
 */
function isKnownFakeTimeout(): boolean {
  return "clock" in setTimeout || setTimeout.name === "bound #createTimer";
}

/**
 * Returns true if a test runner seems to have installed fake timers, which fire only when the test
 * advances them. Some runners only replace `setTimeout`. A spy or a tracer does that too, so use
 * `timersFireOnTheirOwn` to be sure.
 */
export function timersAreFake(): boolean {
  return setTimeout !== setTimeoutAtLoad || isKnownFakeTimeout();
}

/** Bounds the wait in `timersFireOnTheirOwn`, in case `setTimeoutAtLoad` is itself fake and never fires. */
const MAX_PROBE_TURNS = 2_000;

/** Returns true if a replaced `setTimeout` still fires on its own, as with a spy or a tracer. */
export async function timersFireOnTheirOwn(): Promise<boolean> {
  if (isKnownFakeTimeout()) return false;
  let [hasProbeFired, isProbeDue] = [false, false];
  // Set a probe with the current `setTimeout`, then a reference timer with the original. Timers
  // with equal delays fire in order, so a real probe has fired by the time the reference does.
  const probe = setTimeout(() => hasProbeFired = true, 0);
  setTimeoutAtLoad(() => isProbeDue = true, 0);
  for (let turns = 0; !isProbeDue && turns < MAX_PROBE_TURNS; turns++) await yieldViaMessagePort();
  clearTimeout(probe);
  return hasProbeFired;
}

/** Resolves in a later event-loop turn. It uses a message port, which no test runner fakes. */
function yieldViaMessagePort(): Promise<void> {
  if (typeof MessageChannel === "undefined") return waitForTimer(0);
  const { port1, port2 } = new MessageChannel();
  return new Promise((resolve) => {
    port1.onmessage = (): void => {
      port1.close();
      port2.close();
      resolve();
    };
    port2.postMessage(null);
  });
}

/**
 * Returns a random number for jitter, at least 0 and below 1. Do not use it for secrets.
 *
 * @internal Exported for the packages of this library.
 */
export function systemRandom(): number {
  return Math.random();
}

/**
 * Resolves in the next turn of the event loop, after all pending microtasks have run. It prefers
 * `setImmediate`, which takes microseconds, to a 0 ms timer, which takes over a millisecond.
 *
 * @internal Exported for the packages of this library.
 */
export function nextEventLoopTurn(): Promise<void> {
  const { setImmediate } = globalThis as { setImmediate?: (run: () => void) => unknown };
  if (setImmediate === undefined || timersAreFake()) return systemClock.sleep(0);
  if (setImmediate !== setImmediateAtLoad) return yieldViaMessagePort();
  return new Promise((resolve) => void setImmediate(() => resolve()));
}

/**
 * On Deno, many `setImmediate` turns can pass before the event loop reads its sockets. It reads
 * them while it waits for a timer, so `ioTurn` sleeps this long.
 */
const IO_TURN_MS = 3;

/** Lets the event loop serve sockets, timers and signals. It never waits for a fake timer. */
export async function ioTurn(): Promise<void> {
  await systemClock.sleep(!timersAreFake() || await timersFireOnTheirOwn() ? IO_TURN_MS : 0);
}

/** A delay this large may be a Unix time. As a delay, it is 31 years. */
const MIN_TIMESTAMP_MS = 1e12;
const TWO_YEARS_MS = 63_072_000_000;

/**
 * Returns true if a delay is probably a Unix time in milliseconds that was passed by mistake. It
 * must be close to now, because a delay of a hundred years is a way to say "until further notice".
 */
export function looksLikeTimestamp(delayMs: number, clock?: Pick<Clock, "now">): boolean {
  if (delayMs < MIN_TIMESTAMP_MS) return false;
  return Math.abs(delayMs - (clock?.now() ?? Date.now())) <= TWO_YEARS_MS;
}
