/**
 * The queue of the receives that wait for messages.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";

/** A receive that waits. */
interface Waiter<T> {
  readonly max: number;
  /** When its time is over, by `Clock.elapsed`. */
  readonly untilMs: number;
  readonly answer: PromiseWithResolvers<readonly T[]>;
}

/**
 * The receives that wait, the oldest first. One timer serves them all: with a timer for each, timers
 * would be most of the work on a busy queue.
 *
 * @internal
 */
export class Waiters<T = never> {
  readonly #clock: Clock;
  readonly #take: (max: number) => readonly T[];
  readonly #waiters: Waiter<T>[] = [];
  #timer: { readonly atMs: number; readonly stop: AbortController } | undefined;

  /**
   * Makes an empty queue.
   *
   * @param clock The clock.
   * @param take Takes up to `max` of the messages that have arrived.
   */
  constructor(clock: Clock, take: (max: number) => readonly T[] = () => []) {
    this.#clock = clock;
    this.#take = take;
  }

  /** Number of messages that the receives wait for. */
  get wanted(): number {
    return this.#waiters.reduce((sum, { max }) => sum + max, 0);
  }

  /** Waits for up to `max` messages, at most `ms` milliseconds, which may be `Infinity`. */
  wait(ms: number, max: number = 1): Promise<readonly T[]> {
    const answer = Promise.withResolvers<readonly T[]>();
    const untilMs = this.#clock.elapsed() + ms;
    this.#waiters.push({ max, untilMs, answer });
    this.#expireAt(untilMs);
    return answer.promise;
  }

  /** Hands the messages that have arrived to the receives. */
  dispatch(): void {
    while (this.#waiters.length > 0) {
      const taken = this.#take(this.#waiters[0]!.max);
      if (taken.length === 0) return;
      this.#waiters.shift()!.answer.resolve(taken);
    }
  }

  /** Ends one wait with nothing, unless it has its answer. */
  withdraw(wait: Promise<readonly T[]>): void {
    const at = this.#waiters.findIndex(({ answer }) => answer.promise === wait);
    if (at >= 0) this.#waiters.splice(at, 1)[0]!.answer.resolve([]);
  }

  /** Ends every wait with nothing. The timer stays for the next ones. */
  wake(): void {
    for (const { answer } of this.#waiters.splice(0)) answer.resolve([]);
  }

  /** Ends the timer and every wait: with nothing, or with an error. */
  clear(error?: Error): void {
    this.#timer?.stop.abort();
    this.#timer = undefined;
    if (error === undefined) return this.wake();
    for (const { answer } of this.#waiters.splice(0)) answer.reject(error);
  }

  #expireAt(atMs: number): void {
    if (atMs >= (this.#timer?.atMs ?? Infinity)) return;
    this.#timer?.stop.abort();
    const timer = this.#timer = { atMs, stop: new AbortController() };
    const ms = Math.max(0, atMs - this.#clock.elapsed());
    void this.#clock.sleep(ms, timer.stop.signal).then(() => {
      if (this.#timer !== timer) return;
      this.#timer = undefined;
      this.dispatch();
      const nowMs = Math.max(atMs, this.#clock.elapsed());
      for (const waiter of this.#waiters.splice(0)) {
        if (waiter.untilMs <= nowMs) waiter.answer.resolve([]);
        else this.#waiters.push(waiter);
      }
      for (const { untilMs } of this.#waiters) this.#expireAt(untilMs);
    });
  }
}
