/**
 * The idle receives of a Redis worker, and its backoff where it has to poll.
 *
 * @module
 */

import type { Clock } from "@bq/core/transport";

/** A receive that found nothing. */
interface Waiter<T> {
  readonly untilMs: number;
  readonly max: number;
  resolve(received: readonly T[]): void;
}

/**
 * One pause of an idle subscription, at most `ms` milliseconds. It may return up to `max` items.
 * The signal ends it early, unless that could lose items.
 */
export type Pause<T> = (ms: number, max: number, signal: AbortSignal) => Promise<readonly T[]>;

/**
 * The idle receives of one subscription. They share one pause, and the first of them gets its
 * result. A full batch wakes the next receive.
 */
export class Idle<T> {
  readonly #pause: Pause<T>;
  readonly #clock: Clock;
  /** The receives that wait behind the current pause. */
  readonly #waiters: Waiter<T>[] = [];
  /** Ends the current pause. */
  #pausing: AbortController | undefined;

  constructor(pause: Pause<T>, clock: Clock) {
    this.#pause = pause;
    this.#clock = clock;
  }

  /** True while a receive waits. */
  get isWaiting(): boolean {
    return this.#pausing !== undefined;
  }

  /**
   * Resolves when the receive should reserve again, at the latest at `untilMs` of `Clock.elapsed`.
   *
   * @returns Up to `max` items from the pause.
   */
  wait(untilMs: number, max: number): Promise<readonly T[]> {
    return new Promise((resolve) => {
      this.#waiters.push({ untilMs, max, resolve });
      if (this.#pausing === undefined) void this.#run();
    });
  }

  /** Wakes the next receive, because the queue may have more messages. */
  wake(): void {
    if (!this.#next()) this.#pausing?.abort();
  }

  /** Ends every wait. */
  end(): void {
    this.#pausing?.abort();
    for (const waiter of this.#waiters.splice(0)) waiter.resolve([]);
  }

  #next(): boolean {
    const next = this.#waiters.shift();
    next?.resolve([]);
    return next !== undefined;
  }

  async #run(): Promise<void> {
    for (let first = this.#waiters.shift(); first; first = this.#waiters.shift()) {
      const { signal } = this.#pausing = new AbortController();
      const nowMs = this.#clock.elapsed();
      const untilMs = Math.min(first.untilMs, ...this.#waiters.map((waiter) => waiter.untilMs));
      const { max, resolve } = first;
      const received = untilMs > nowMs ? await this.#pause(untilMs - nowMs, max, signal) : [];
      resolve(received);
      if (received.length === max) this.#next();
      const lateMs = this.#clock.elapsed();
      for (const late of this.#waiters.filter((waiter) => waiter.untilMs <= lateMs)) {
        this.#waiters.splice(this.#waiters.indexOf(late), 1);
        late.resolve([]);
      }
    }
    this.#pausing = undefined;
  }
}

/** Initial and maximum interval between polls, in milliseconds. Contract: R72. */
const INITIAL_POLL_MS = 100;
const MAX_POLL_MS = 1_000;

/** The backoff between polls of one queue. It outlives a subscription. */
export class PollBackOff {
  #nextMs: number = INITIAL_POLL_MS;

  /** Returns the next interval, and doubles the one after it. */
  next(): number {
    const ms = this.#nextMs;
    this.#nextMs = Math.min(2 * ms, MAX_POLL_MS);
    return ms;
  }

  /** Resets the interval after a message arrived. */
  reset(): void {
    this.#nextMs = INITIAL_POLL_MS;
  }
}
