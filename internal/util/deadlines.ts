/**
 * Schedules many deadlines on one timer, for code that runs for every message.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import { sleep } from "./timeouts.ts";
import { isWorkerd } from "./workerd.ts";

/**
 * The longest single sleep. Removing the last deadline does not cancel the timer, because the next
 * message soon adds another. The sleep must therefore be short, or it would keep a finished process
 * alive.
 */
const MAX_SLEEP_MS = 1_000;

export interface Deadline {
  /** Due time, in milliseconds of `Clock.elapsed`. */
  readonly atMs: number;
  readonly run: () => void;
}

/** A deadline in a circular doubly linked list. An unlinked entry points to itself. */
class Entry implements Deadline {
  readonly atMs: number;
  readonly run: () => void;
  previous: Entry = this;
  next: Entry = this;
  /** Cancels the entry's own timer. Set only on workerd. */
  sleep: AbortController | undefined;

  constructor(atMs: number, run: () => void) {
    this.atMs = atMs;
    this.run = run;
  }
}

/**
 * A set of deadlines that share one timer. Each message adds two or three (for its timeout, lease
 * and settlement) and nearly always removes them early, so a timer for each would cost more than
 * the rest of the worker. Deadlines use monotonic time, so wall clock changes do not move them.
 *
 * On workerd (Cloudflare Workers) a timer dies with its request, so each deadline gets its own
 * timer and stays out of the list, which would retain a cancelled request's deadlines forever.
 */
export class Deadlines {
  readonly #clock: Clock;
  /**
   * The sentinel of the list of pending deadlines, which is in insertion order. A `Set` would hash
   * each entry twice: the list makes the benchmark `zset, 1 handler` 11 % faster on Bun.
   */
  readonly #head: Entry = new Entry(Infinity, () => {});
  readonly #sharesTimer: boolean = !isWorkerd();
  /** When the shared timer fires, never after the earliest deadline. `Infinity` if not set. */
  #wakeAtMs = Infinity;
  #isClosed = false;
  #sharedTimer: AbortController | null = null;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  get size(): number {
    return this.#snapshotEntries().length;
  }

  /** Like `at`, but takes a delay from now. */
  add(delayMs: number, run: () => void): Deadline {
    return this.at(this.#clock.elapsed() + delayMs, run);
  }

  /**
   * Schedules `run`, and returns a handle for `remove`.
   *
   * @param atMs The due time, by `Clock.elapsed`. `NaN` means now.
   */
  at(atMs: number, run: () => void): Deadline {
    // One NaN would make the minimum of all due times NaN, and no deadline would ever fire again.
    const entry = new Entry(Number.isNaN(atMs) ? this.#clock.elapsed() : atMs, run);
    if (this.#isClosed) return entry;
    if (!this.#sharesTimer) return this.#armOwnTimer(entry);
    entry.next = this.#head;
    entry.previous = this.#head.previous;
    entry.next.previous = entry;
    entry.previous.next = entry;
    if (entry.atMs < this.#wakeAtMs) this.#armSharedTimer(entry.atMs);
    return entry;
  }

  /** Cancels a deadline. Does nothing if it has already fired or been removed. */
  remove(entry: Deadline | undefined): void {
    if (!(entry instanceof Entry)) return;
    entry.sleep?.abort();
    entry.previous.next = entry.next;
    entry.next.previous = entry.previous;
    entry.next = entry;
    entry.previous = entry;
  }

  /** Cancels every deadline and the timer. Deadlines that are added later never fire. */
  close(): void {
    this.#isClosed = true;
    for (const entry of this.#snapshotEntries()) this.remove(entry);
    this.#disarmSharedTimer();
  }

  /** Copies the list, so that the caller may change the list while iterating. */
  #snapshotEntries(): Entry[] {
    const entries: Entry[] = [];
    for (let entry = this.#head.next; entry !== this.#head; entry = entry.next) entries.push(entry);
    return entries;
  }

  #armOwnTimer(entry: Entry): Entry {
    entry.sleep = new AbortController();
    const { signal } = entry.sleep;
    const delayMs = Math.max(0, Math.ceil(entry.atMs - this.#clock.elapsed()));
    sleep(this.#clock, delayMs, signal).then(() => {
      if (!signal.aborted && !this.#isClosed) entry.run();
    });
    return entry;
  }

  #disarmSharedTimer(): void {
    this.#wakeAtMs = Infinity;
    this.#sharedTimer?.abort();
    this.#sharedTimer = null;
  }

  #armSharedTimer(atMs: number): void {
    this.#disarmSharedTimer();
    const now = this.#clock.elapsed();
    const timer = new AbortController();
    this.#sharedTimer = timer;
    this.#wakeAtMs = Math.min(atMs, now + MAX_SLEEP_MS);
    // Round up to whole milliseconds, as timers use. A fraction could vanish when it is added to a
    // large clock value.
    sleep(this.#clock, Math.ceil(this.#wakeAtMs - now), timer.signal).then(() => {
      if (this.#sharedTimer === timer) this.#runDueEntries();
    });
  }

  #runDueEntries(): void {
    this.#sharedTimer = null;
    this.#wakeAtMs = Infinity;
    const now = this.#clock.elapsed();
    for (const entry of this.#snapshotEntries()) {
      // An unlinked entry was removed by an earlier callback in this loop.
      if (entry.atMs > now || entry.next === entry) continue;
      this.remove(entry);
      entry.run();
    }
    let earliestAtMs = Infinity;
    for (const entry of this.#snapshotEntries()) earliestAtMs = Math.min(earliestAtMs, entry.atMs);
    if (earliestAtMs < this.#wakeAtMs) this.#armSharedTimer(earliestAtMs);
  }
}
