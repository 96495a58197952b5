/**
 * Coordinates the concurrent receives of a Redis worker while its queue is empty, and provides the
 * backoff for a worker that has to poll.
 *
 * @module
 */

import type { Clock } from "@bq/core/transport";

/** A receive that found the queue empty and is waiting. */
interface Waiter<T> {
  readonly untilMs: number;
  readonly max: number;
  resolve(received: readonly T[]): void;
}

/**
 * Blocks or sleeps for up to `ms`, and may return up to `max` items. The signal ends the pause
 * early, unless that could lose items.
 */
export type Pause<T> = (ms: number, max: number, signal: AbortSignal) => Promise<readonly T[]>;

/**
 * Makes the idle receives of one subscription share one _pause_ (a blocking command or a sleep).
 *
 * The oldest receive leaves `#waiters` and runs the pause, which lasts at most until the earliest
 * deadline of any waiter. That receive gets the result. A full batch suggests more messages, so it
 * also wakes the next receive. The oldest remaining waiter then runs the next pause.
 */
export class IdleReceives<T> {
  readonly #pause: Pause<T>;
  readonly #clock: Clock;
  /** The receives that are queued after the one running the current pause. */
  readonly #waiters: Waiter<T>[] = [];
  /** Aborts the current pause. It is defined exactly while `#runPauses` is running. */
  #pauseController: AbortController | undefined;

  constructor(pause: Pause<T>, clock: Clock) {
    this.#pause = pause;
    this.#clock = clock;
  }

  get isWaiting(): boolean {
    return this.#pauseController !== undefined;
  }

  /**
   * Resolves when the receive should try again, at the latest at `untilMs` (by `Clock.elapsed`).
   *
   * @returns Up to `max` items, if the pause received any.
   */
  wait(untilMs: number, max: number): Promise<readonly T[]> {
    return new Promise((resolve) => {
      this.#waiters.push({ untilMs, max, resolve });
      if (this.#pauseController === undefined) void this.#runPauses();
    });
  }

  /** Wakes a queued receive, or else aborts the pause, because there may be more messages. */
  wake(): void {
    if (!this.#wakeNextWaiter()) this.#pauseController?.abort();
  }

  /** Aborts the pause and wakes every queued receive. */
  end(): void {
    this.#pauseController?.abort();
    for (const waiter of this.#waiters.splice(0)) waiter.resolve([]);
  }

  #wakeNextWaiter(): boolean {
    const next = this.#waiters.shift();
    next?.resolve([]);
    return next !== undefined;
  }

  async #runPauses(): Promise<void> {
    for (let oldest = this.#waiters.shift(); oldest; oldest = this.#waiters.shift()) {
      this.#pauseController = new AbortController();
      const { signal } = this.#pauseController;
      const nowMs = this.#clock.elapsed();
      const untilMs = Math.min(oldest.untilMs, ...this.#waiters.map((waiter) => waiter.untilMs));
      const { max, resolve } = oldest;
      const items = untilMs > nowMs ? await this.#pause(untilMs - nowMs, max, signal) : [];
      resolve(items);
      if (items.length === max) this.#wakeNextWaiter();
      const afterPauseMs = this.#clock.elapsed();
      for (const expired of this.#waiters.filter((waiter) => waiter.untilMs <= afterPauseMs)) {
        this.#waiters.splice(this.#waiters.indexOf(expired), 1);
        expired.resolve([]);
      }
    }
    this.#pauseController = undefined;
  }
}

/** The polling interval starts here, and doubles up to `MAX_POLL_MS`. Contract: R72. */
const INITIAL_POLL_MS = 100;
const MAX_POLL_MS = 1_000;

/** The backoff between polls of one queue. It is kept across subscriptions to that queue. */
export class PollBackOff {
  #nextMs: number = INITIAL_POLL_MS;

  /** Returns the interval to wait now, and doubles the next one. */
  next(): number {
    const ms = this.#nextMs;
    this.#nextMs = Math.min(2 * ms, MAX_POLL_MS);
    return ms;
  }

  /** Restores the shortest interval, after a message has arrived. */
  reset(): void {
    this.#nextMs = INITIAL_POLL_MS;
  }
}
