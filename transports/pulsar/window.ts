/**
 * Matches the messages that have arrived with the `receive` calls that wait.
 *
 * @module
 */

import type { Clock } from "@bq/core/transport";
import type { PulsarReceived } from "./message.ts";

/** A receive that waits. */
interface Waiter {
  readonly max: number;
  readonly done: AbortController;
  answer(messages: readonly PulsarReceived[]): void;
  fail(error: Error): void;
}

/**
 * Messages that wait for a receive, in order. An ordering unit has at most one unsettled delivery.
 */
export class ReceiveWindow {
  readonly #clock: Clock;
  readonly #ordered: boolean;
  /** Keys with an unsettled delivery. All messages without a key are one ordering unit. */
  readonly #busy: Set<string | undefined> = new Set();
  #messages: PulsarReceived[] = [];
  #waiters: Waiter[] = [];

  /** @param ordered True when the subscription keeps the order of each key. */
  constructor(clock: Clock, ordered: boolean) {
    this.#clock = clock;
    this.#ordered = ordered;
  }

  /** Number of waiting messages. */
  get length(): number {
    return this.#messages.length;
  }

  /** Number of messages that the receives wait for. */
  get wanted(): number {
    return this.#waiters.reduce((sum, { max }) => sum + max, 0);
  }

  /** Adds a message. */
  push(received: PulsarReceived): void {
    this.#messages.push(received);
    this.#dispatch();
  }

  /** Puts a delivered message before all others. */
  putBack(received: PulsarReceived): void {
    this.#messages.unshift(received);
    this.#busy.delete(received.key);
    this.#dispatch();
  }

  /** Frees the ordering unit of a settled message. */
  release(received: PulsarReceived): void {
    if (this.#busy.delete(received.key) && this.#messages.length > 0) this.#dispatch();
  }

  /** Takes up to `max` messages whose ordering units are free. */
  take(max: number): readonly PulsarReceived[] {
    const taken: PulsarReceived[] = [];
    const left: PulsarReceived[] = [];
    for (const received of this.#messages) {
      if (taken.length >= max || this.#busy.has(received.key)) {
        left.push(received);
        continue;
      }
      if (this.#ordered) this.#busy.add(received.key);
      taken.push(received);
    }
    this.#messages = left;
    return taken;
  }

  /** Waits for up to `max` messages, at most `ms` milliseconds for the first. */
  wait(max: number, ms: number): Promise<readonly PulsarReceived[]> {
    return new Promise((resolve, reject) => {
      const waiter: Waiter = { max, done: new AbortController(), answer: resolve, fail: reject };
      this.#waiters.push(waiter);
      void this.#clock.sleep(ms, waiter.done.signal).then(() => this.#withdraw(waiter));
    });
  }

  /** Ends every waiting receive: with nothing, or with an error. */
  answerAll(error?: Error): void {
    const waiters = this.#waiters;
    this.#waiters = [];
    for (const waiter of waiters) {
      waiter.done.abort();
      if (error === undefined) waiter.answer([]);
      else waiter.fail(error);
    }
  }

  /** Forgets the messages, and which units are busy. */
  clear(): void {
    this.#messages = [];
    this.#busy.clear();
  }

  #withdraw(waiter: Waiter): void {
    const at = this.#waiters.indexOf(waiter);
    if (at < 0) return;
    this.#waiters.splice(at, 1);
    waiter.answer(this.take(waiter.max));
  }

  /** Answers the waiting receives, the oldest first. */
  #dispatch(): void {
    while (this.#waiters.length > 0) {
      const messages = this.take(this.#waiters[0]!.max);
      if (messages.length === 0) return;
      const waiter = this.#waiters.shift()!;
      waiter.done.abort();
      waiter.answer(messages);
    }
  }
}
