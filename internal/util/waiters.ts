/**
 * Lets a transport suspend `receive` calls until messages arrive or their wait times out.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";

/** A pending `receive` call. */
interface Waiter<T> {
  /** Maximum number of messages that the call accepts. */
  readonly max: number;
  /** When the wait times out, by `Clock.elapsed`. */
  readonly untilMs: number;
  readonly answer: PromiseWithResolvers<readonly T[]>;
}

/**
 * A FIFO queue of pending `receive` calls. They share one timer, because on a busy queue a timer
 * for each call would account for most of the work.
 *
 * @internal
 */
export class Waiters<T = never> {
  readonly #clock: Clock;
  readonly #takeMessages: (max: number) => readonly T[];
  readonly #waiters: Waiter<T>[] = [];
  /** Fires no later than the earliest timeout. It may outlive the waiter that it was set for. */
  #timer: { readonly atMs: number; readonly stop: AbortController } | undefined;

  /**
   * Creates an empty queue.
   *
   * @param clock The source of time.
   * @param take Removes and returns up to `max` of the messages that have arrived.
   */
  constructor(clock: Clock, take: (max: number) => readonly T[] = () => []) {
    this.#clock = clock;
    this.#takeMessages = take;
  }

  /** The total number of messages that the pending calls have asked for. */
  get wanted(): number {
    return this.#waiters.reduce((sum, { max }) => sum + max, 0);
  }

  /** Waits for up to `max` messages. Resolves with none after `ms`, which may be `Infinity`. */
  wait(ms: number, max: number = 1): Promise<readonly T[]> {
    const answer = Promise.withResolvers<readonly T[]>();
    const untilMs = this.#clock.elapsed() + ms;
    this.#waiters.push({ max, untilMs, answer });
    this.#armTimer(untilMs);
    return answer.promise;
  }

  /** Distributes the messages that have arrived to the pending calls, oldest call first. */
  dispatch(): void {
    while (this.#waiters.length > 0) {
      const messages = this.#takeMessages(this.#waiters[0]!.max);
      if (messages.length === 0) return;
      this.#waiters.shift()!.answer.resolve(messages);
    }
  }

  /** Cancels the call that `wait` belongs to: if still pending, it resolves with no messages. */
  withdraw(wait: Promise<readonly T[]>): void {
    const index = this.#waiters.findIndex(({ answer }) => answer.promise === wait);
    if (index >= 0) this.#waiters.splice(index, 1)[0]!.answer.resolve([]);
  }

  /** Resolves every pending call with no messages. The timer keeps running for later calls. */
  wake(): void {
    for (const { answer } of this.#waiters.splice(0)) answer.resolve([]);
  }

  /** Stops the timer, and resolves every pending call with no messages or rejects with `error`. */
  clear(error?: Error): void {
    this.#timer?.stop.abort();
    this.#timer = undefined;
    if (error === undefined) return this.wake();
    for (const { answer } of this.#waiters.splice(0)) answer.reject(error);
  }

  /** Makes sure that the timer fires by `atMs`. It then expires the waits that are due. */
  #armTimer(atMs: number): void {
    if (atMs >= (this.#timer?.atMs ?? Infinity)) return;
    this.#timer?.stop.abort();
    const timer = { atMs, stop: new AbortController() };
    this.#timer = timer;
    const delayMs = Math.max(0, atMs - this.#clock.elapsed());
    void this.#clock.sleep(delayMs, timer.stop.signal).then(() => {
      if (this.#timer !== timer) return;
      this.#timer = undefined;
      this.dispatch();
      // A timer may fire slightly early, but the wait that it was set for must still expire.
      const nowMs = Math.max(atMs, this.#clock.elapsed());
      for (const waiter of this.#waiters.splice(0)) {
        if (waiter.untilMs <= nowMs) waiter.answer.resolve([]);
        else this.#waiters.push(waiter);
      }
      for (const { untilMs } of this.#waiters) this.#armTimer(untilMs);
    });
  }
}
