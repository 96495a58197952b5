/**
 * Back-off, sleeps and time-outs, all on the clock of the client.
 * @module
 */

import type { Clock } from "../../core/clock.ts";

const INITIAL_BACK_OFF_MS = 100;
const MAX_BACK_OFF_MS = 30_000;

/**
 * The wait after a failure, in milliseconds: doubled from 100, less up to 50 % random jitter, so that
 * workers do not reconnect in lockstep.
 *
 * @param failures Failures in a row, from 1.
 * @param random A number of at least 0 and below 1.
 * @param maxMs The longest wait; 30,000 by default.
 */
export function backOffMs(
  failures: number,
  random: number,
  maxMs: number = MAX_BACK_OFF_MS,
): number {
  const full = Math.min(maxMs, INITIAL_BACK_OFF_MS * 2 ** Math.min(failures - 1, 20));
  return full * (1 - random / 2);
}

/** Sleeps. A clock may resolve or reject on an abort, as timers of platforms do; both end the sleep. */
export function pause(clock: Clock, ms: number, signal?: AbortSignal): Promise<void> {
  return issue(() => clock.sleep(ms, signal)).catch(() => {});
}

/** Makes a call at once and returns a promise of its result: of its promise, its value or its synchronous error. */
export function issue<T>(call: () => Promise<T>): Promise<T> {
  try {
    // A promise stays the one it is, and costs nothing more.
    return Promise.resolve(call());
  } catch (error) {
    return Promise.reject(error);
  }
}

/**
 * Waits for `promise`, at most until `signal` is aborted; then rejects with what `reason` gives. Here the
 * abort wins when the result is ready too, so that no further step begins. In `unlessAborted` the result wins.
 */
export function abortable<T>(
  promise: Promise<T>,
  signal: AbortSignal,
  reason: () => Error,
): Promise<T> {
  return new Promise((resolve, reject) => {
    const abort = (): void => reject(reason());
    if (signal.aborted) abort();
    else signal.addEventListener("abort", abort, { once: true });
    promise.then(resolve, reject).finally(() => signal.removeEventListener("abort", abort));
  });
}

/** Bounds of a call. */
export interface Bounds {
  readonly deadlines: Deadlines;
  /** Maximum wait, in milliseconds. */
  readonly ms: number;
  /** Signal that ends the wait early. */
  readonly signals: readonly (AbortSignal | undefined)[];
}

/** A signal that listens to others until its end. */
export interface EndedSignal {
  /** The signal. */
  readonly signal: AbortSignal;
  /** Takes the listeners back; the signal is not aborted by it. */
  end(): void;
}

/** A signal that is aborted when bounds are over; `end` takes the deadline and the listeners back. */
export function limit({ deadlines, ms, signals }: Bounds): EndedSignal {
  const over = new AbortController();
  const abort = (): void => over.abort();
  const deadline = deadlines.add(ms, abort);
  const takeBack = listen(signals, abort);
  const end = (): void => {
    deadlines.remove(deadline);
    takeBack();
  };
  return { signal: over.signal, end };
}

/**
 * A signal that is aborted, with the same reason, as soon as one of several is. `AbortSignal.any` keeps
 * something on each of them for as long as it lives, on Node 22 for every call; this takes it back.
 *
 * @param signals What aborts it; undefined = nothing.
 * @returns The signal, and its end.
 */
export function firstOf(signals: readonly (AbortSignal | undefined)[]): EndedSignal {
  const first = new AbortController();
  return { signal: first.signal, end: listen(signals, (reason) => first.abort(reason)) };
}

/** Listens to several signals at once, those included that are aborted already; the result takes the listeners back. */
function listen(
  signals: readonly (AbortSignal | undefined)[],
  aborted: (reason: unknown) => void,
): () => void {
  const listener = (event: Event): void => aborted((event.target as AbortSignal).reason);
  for (const signal of signals) {
    if (signal?.aborted) aborted(signal.reason);
    else signal?.addEventListener("abort", listener, { once: true });
  }
  return () => {
    for (const signal of signals) signal?.removeEventListener("abort", listener);
  };
}

/** Makes a call and waits for it within bounds; when they are over it rejects with the result of `reason` and aborts the signal of the call. */
export async function bounded<T>(
  bounds: Bounds,
  call: (signal: AbortSignal) => Promise<T>,
  reason: () => Error,
): Promise<T> {
  const { signal, end } = limit(bounds);
  try {
    return await abortable(issue(() => call(signal)), signal, reason);
  } finally {
    end();
  }
}

/**
 * Waits for a promise, at most until the signal is aborted. What the promise rejects with later is
 * swallowed.
 *
 * @param promise What is waited for.
 * @param signal Ends the wait; undefined = nothing does.
 * @param otherwise Gives the result of a wait that was ended, or throws its error; by default the
 * signal's reason.
 * @returns What the promise gives, or `otherwise`.
 */
export async function unlessAborted<T, U = never>(
  promise: Promise<T>,
  signal: AbortSignal | undefined,
  otherwise: (reason: unknown) => U = raise,
): Promise<T | U> {
  if (signal === undefined) return await promise;
  const { promise: aborted, resolve } = Promise.withResolvers<void>();
  const abort = (): void => resolve();
  signal.addEventListener("abort", abort, { once: true });
  if (signal.aborted) abort();
  try {
    return await Promise.race([promise, aborted.then(() => otherwise(signal.reason))]);
  } finally {
    signal.removeEventListener("abort", abort);
  }
}

function raise(reason: unknown): never {
  throw reason;
}

/**
 * Gives work a signal that is aborted when its time is over, or when another one is. The work itself
 * ends the wait.
 *
 * @param ms The time, in milliseconds.
 * @param clock Reads it.
 * @param ended Ends it early; undefined = nothing does.
 * @param work The work.
 * @returns What the work gives.
 */
export async function withTimeout<T>(
  ms: number,
  clock: Clock,
  ended: AbortSignal | undefined,
  work: (over: AbortSignal) => Promise<T>,
): Promise<T> {
  const over = new AbortController();
  const done = new AbortController();
  const abort = (): void => {
    if (!done.signal.aborted) over.abort();
  };
  ended?.addEventListener("abort", abort, { once: true });
  if (ended?.aborted) abort();
  void pause(clock, ms, done.signal).then(abort);
  try {
    return await work(over.signal);
  } finally {
    done.abort();
    ended?.removeEventListener("abort", abort);
  }
}

/** Waits for `promise` at most `ms` milliseconds; whether it ended in time. Never rejects. */
export async function settledWithin(
  promise: Promise<unknown>,
  ms: number,
  clock: Clock,
): Promise<boolean> {
  const sleep = new AbortController();
  const ended = promise.then(() => true, () => true);
  const late = pause(clock, ms, sleep.signal).then(() => false);
  const inTime = await Promise.race([ended, late]);
  sleep.abort();
  return inTime;
}

/**
 * Maximum sleep at a time, in milliseconds. A sleep is not cut when the last deadline is removed,
 * since the next message adds one at once; so it must be short enough not to keep a finished
 * process alive.
 */
const MAX_SLEEP_MS = 1_000;

/** Something that is due at a point in time. */
export interface Deadline {
  /** Due time, in milliseconds of `Clock.elapsed`. */
  readonly atMs: number;
  /** Action at that time. */
  readonly run: () => void;
}

/** A deadline in a ring. Outside of a ring it is its own neighbour. */
class Entry implements Deadline {
  readonly atMs: number;
  readonly run: () => void;
  previous: Entry = this;
  next: Entry = this;

  constructor(atMs: number, run: () => void) {
    this.atMs = atMs;
    this.run = run;
  }
}

/**
 * Many deadlines on one sleep of the clock, measured in elapsed time, so that a wall clock that is set
 * back or forward changes none of them. A message adds two or three (time-out, lease, settle) and
 * nearly always removes them again before they are due; a timer each would cost more than the rest of
 * the worker.
 */
export class Deadlines {
  readonly #clock: Clock;
  /** A `Set` would hash each entry twice. Bench line: `zset, 1 handler`, which gains 11 % on Bun. */
  readonly #ring: Entry = new Entry(Infinity, () => {});
  #wakeAtMs = Infinity;
  #closed = false;
  #sleep: AbortController | null = null;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Number of waiting entries. */
  get size(): number {
    return this.#entries().length;
  }

  /** Adds a deadline `delayMs` milliseconds from now; otherwise as `at`. */
  add(delayMs: number, run: () => void): Deadline {
    return this.at(this.#clock.elapsed() + delayMs, run);
  }

  /**
   * Adds a deadline, at once for what is no number; pass the result to `remove`.
   *
   * @param atMs When, in milliseconds of `Clock.elapsed`.
   */
  at(atMs: number, run: () => void): Deadline {
    // A single NaN would make the least of all deadlines NaN, and nothing would come due any more.
    const entry = new Entry(Number.isNaN(atMs) ? this.#clock.elapsed() : atMs, run);
    if (this.#closed) return entry;
    entry.next = this.#ring;
    entry.previous = this.#ring.previous;
    entry.previous.next = entry.next.previous = entry;
    if (entry.atMs < this.#wakeAtMs) this.#arm(entry.atMs);
    return entry;
  }

  /** Removes a deadline; one that is gone already is no error. */
  remove(entry: Deadline | undefined): void {
    if (!(entry instanceof Entry)) return;
    entry.previous.next = entry.next;
    entry.next.previous = entry.previous;
    entry.previous = entry.next = entry;
  }

  /** Forgets every deadline and the timer; what is added afterwards never comes due. */
  close(): void {
    this.#closed = true;
    for (const entry of this.#entries()) this.remove(entry);
    this.#disarm();
  }

  /** The waiting entries, in the order in which they were added. */
  #entries(): Entry[] {
    const entries: Entry[] = [];
    for (let entry = this.#ring.next; entry !== this.#ring; entry = entry.next) entries.push(entry);
    return entries;
  }

  #disarm(): void {
    this.#wakeAtMs = Infinity;
    this.#sleep?.abort();
    this.#sleep = null;
  }

  #arm(atMs: number): void {
    this.#disarm();
    const now = this.#clock.elapsed();
    const sleep = new AbortController();
    this.#sleep = sleep;
    this.#wakeAtMs = Math.min(atMs, now + MAX_SLEEP_MS);
    // Whole milliseconds, as timers have them: a fraction could be lost in adding it to a large number.
    pause(this.#clock, Math.ceil(this.#wakeAtMs - now), sleep.signal).then(() => {
      if (this.#sleep === sleep) this.#wake();
    });
  }

  #wake(): void {
    this.#sleep = null;
    this.#wakeAtMs = Infinity;
    const now = this.#clock.elapsed();
    for (const entry of this.#entries()) {
      // An earlier one of this round may have removed it.
      if (entry.atMs > now || entry.next === entry) continue;
      this.remove(entry);
      entry.run();
    }
    let next = Infinity;
    for (const entry of this.#entries()) next = Math.min(next, entry.atMs);
    if (next < this.#wakeAtMs) this.#arm(next);
  }
}
