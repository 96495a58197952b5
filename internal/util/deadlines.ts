/**
 * Many deadlines on one timer, for the paths that every message takes.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { sleep } from "./time_outs.ts";
import { isWorkerd } from "./workerd.ts";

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
  /** Ends its own sleep, where it has one. */
  sleep: AbortController | undefined;

  constructor(atMs: number, run: () => void) {
    this.atMs = atMs;
    this.run = run;
  }
}

/**
 * Many deadlines on one sleep of the clock, measured in elapsed time, so that a wall clock that is set
 * back or forward changes none of them. A message adds two or three (timeout, lease, settle) and
 * nearly always removes them again before they are due; a timer each would cost more than the rest of
 * the worker.
 *
 * On workerd a timer ends with its request, so each deadline has its own there. It stays outside of the ring, which
 * would keep the deadlines of cancelled requests forever.
 */
export class Deadlines {
  readonly #clock: Clock;
  /** A `Set` would hash each entry twice. Bench line: `zset, 1 handler`, which gains 11 % on Bun. */
  readonly #ring: Entry = new Entry(Infinity, () => {});
  readonly #sharesTimer: boolean = !isWorkerd();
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
    if (!this.#sharesTimer) return this.#armAlone(entry);
    entry.next = this.#ring;
    entry.previous = this.#ring.previous;
    entry.previous.next = entry.next.previous = entry;
    if (entry.atMs < this.#wakeAtMs) this.#arm(entry.atMs);
    return entry;
  }

  /** Removes a deadline; one that is gone already is no error. */
  remove(entry: Deadline | undefined): void {
    if (!(entry instanceof Entry)) return;
    entry.sleep?.abort();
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

  #armAlone(entry: Entry): Entry {
    const { signal } = entry.sleep = new AbortController();
    const ms = Math.max(0, Math.ceil(entry.atMs - this.#clock.elapsed()));
    sleep(this.#clock, ms, signal).then(() => {
      if (!signal.aborted && !this.#closed) entry.run();
    });
    return entry;
  }

  #disarm(): void {
    this.#wakeAtMs = Infinity;
    this.#sleep?.abort();
    this.#sleep = null;
  }

  #arm(atMs: number): void {
    this.#disarm();
    const now = this.#clock.elapsed();
    const timer = this.#sleep = new AbortController();
    this.#wakeAtMs = Math.min(atMs, now + MAX_SLEEP_MS);
    // Whole milliseconds, as timers have them: a fraction could be lost in adding it to a large number.
    sleep(this.#clock, Math.ceil(this.#wakeAtMs - now), timer.signal).then(() => {
      if (this.#sleep === timer) this.#wake();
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
