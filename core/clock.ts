/**
 * The only place that reads the time; tests and the simulation replace it.
 *
 * @module
 */

/** The source of time for the client and its transport. Tests replace it. */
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

const setTimeoutAtLoad = setTimeout;

/** The real clock: `Date.now`, `performance.now` and `setTimeout`. */
export const systemClock: Clock = {
  now: (): number => Date.now(),
  elapsed: (): number => performance.now(),
  async sleep(ms: number, signal?: AbortSignal): Promise<void> {
    if (ms <= 0 && timersAreFake()) return await messageTurn();
    let left = ms;
    do {
      await timer(Math.min(left, MAX_TIMEOUT_MS), signal);
      left -= MAX_TIMEOUT_MS;
    } while (left > 0 && !signal?.aborted);
  },
};

/** As `clock.sleep`, for a short time. The timer of the real clock keeps no process alive, where it has `unref`. */
export function sleepInBackground(clock: Clock, ms: number, signal: AbortSignal): Promise<void> {
  return clock.sleep === systemClock.sleep ? timer(ms, signal, true) : clock.sleep(ms, signal);
}

function timer(ms: number, signal?: AbortSignal, inBackground: boolean = false): Promise<void> {
  return new Promise((resolve) => {
    if (signal?.aborted) return resolve();
    const done = (): void => {
      clearTimeout(id);
      signal?.removeEventListener("abort", done);
      resolve();
    };
    const id = setTimeout(done, Math.max(0, ms));
    if (inBackground) Object(id).unref?.();
    // The first setTimeout of a Deno process runs pending promise jobs, and one of them may abort.
    if (signal?.aborted) done();
    else signal?.addEventListener("abort", done, { once: true });
  });
}

/**
 * Returns true while a test runner fakes the timers, which then fire only when the test moves them.
 * Jest, Vitest and Bun mark their `setTimeout` with `clock`; other runners only replace it.
 */
export function timersAreFake(): boolean {
  return setTimeout !== setTimeoutAtLoad || "clock" in setTimeout;
}

/** Ends the wait for a timer of 0 ms, in case the timers were fake already when this module was loaded. */
const MAX_PROBE_TURNS = 2_000;

/** Returns true if a replaced `setTimeout` still fires by itself, as under a spy or a tracer. */
export async function timersRun(): Promise<boolean> {
  if ("clock" in setTimeout) return false;
  let [hasFired, isOverdue] = [false, false];
  // Timers of the same length fire in the order in which they were set.
  const probe = setTimeout(() => hasFired = true, 0);
  setTimeoutAtLoad(() => isOverdue = true, 0);
  for (let turns = 0; !isOverdue && turns < MAX_PROBE_TURNS; turns++) await messageTurn();
  clearTimeout(probe);
  return hasFired;
}

/** Resolves in a later turn of the event loop without a timer: no test runner fakes a message port. */
function messageTurn(): Promise<void> {
  if (typeof MessageChannel === "undefined") return timer(0);
  const { port1, port2 } = new MessageChannel();
  return new Promise((resolve) => {
    // The types of Node 22 lack `onmessage`.
    Object(port1).onmessage = (): void => {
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
 * Resolves in the next turn of the event loop: all pending promise jobs have run by then. It
 * prefers `setImmediate`, which takes microseconds; a timer of 0 takes over a millisecond.
 */
export function turn(): Promise<void> {
  const { setImmediate } = globalThis as { setImmediate?: (run: () => void) => unknown };
  if (setImmediate === undefined || timersAreFake()) return systemClock.sleep(0);
  return new Promise((resolve) => void setImmediate(() => resolve()));
}

/** On Deno only a timer that is not due yet lets the event loop read its sockets; `setImmediate` does not. */
const IO_TURN_MS = 3;

/** Resolves when sockets, timers and signals have had a turn. It does not wait for a faked timer. */
export async function ioTurn(): Promise<void> {
  await systemClock.sleep(!timersAreFake() || await timersRun() ? IO_TURN_MS : 0);
}
