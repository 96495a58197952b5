/**
 * Matches the messages that have arrived with the `receive` calls that wait.
 *
 * @module
 */

import { type Clock, type Delivery, Waiters } from "@bq/core/transport";
import type { PulsarReceived } from "../message.ts";

/**
 * Who keeps the order of a key. With `buffer` a key has at most one unsettled delivery, and with `subscriber` any
 * number.
 */
export type OrderKeeper = "nobody" | "buffer" | "subscriber";

/** Messages that wait for a receive, in order. All messages without a key are one ordering unit. */
export class ReceiveBuffer {
  /** The receives that wait. */
  readonly waiters: Waiters<Delivery>;
  readonly #keeper: OrderKeeper;
  readonly #deliver: (received: PulsarReceived) => Delivery;
  /** The unsettled messages of each key, the oldest first. */
  readonly #unsettled: Map<string | undefined, PulsarReceived[]> = new Map();
  /** Keys whose messages were taken back, and are not delivered yet. */
  readonly #paused: Set<string | undefined> = new Set();
  #messages: PulsarReceived[] = [];
  /** The number of reasons for which nothing is delivered. */
  #holds = 0;

  /** @param deliver Makes the delivery of a message, at the moment when it leaves the window. */
  constructor(clock: Clock, keeper: OrderKeeper, deliver: (received: PulsarReceived) => Delivery) {
    this.waiters = new Waiters(clock, (max) => this.take(max));
    this.#keeper = keeper;
    this.#deliver = deliver;
  }

  /** Number of waiting messages. */
  get length(): number {
    return this.#messages.length;
  }

  /** The waiting messages, the oldest first. */
  get messages(): readonly PulsarReceived[] {
    return this.#messages;
  }

  /** Number of messages that the receives wait for. */
  get wanted(): number {
    return this.waiters.wanted;
  }

  /** Adds a message. */
  push(received: PulsarReceived): void {
    this.#messages.push(received);
    if (this.#isFree(received.key)) this.waiters.dispatch();
  }

  /**
   * Puts a delivered message and the later ones of its key back in their place, and pauses the key.
   *
   * @param again The message as it is delivered the next time.
   * @returns The later messages.
   */
  takeBack(received: PulsarReceived, again: PulsarReceived = received): readonly PulsarReceived[] {
    const [first, ...later] = this.#remove(received, Infinity);
    // It may have gone back with an earlier one already.
    if (first === undefined) return [];
    this.#messages = [again, ...later, ...this.#messages];
    this.#paused.add(received.key);
    return later;
  }

  /** Puts delivered messages that have no order back, in front of the others. */
  putBack(messages: readonly PulsarReceived[]): void {
    this.#messages = [...messages, ...this.#messages];
    this.waiters.dispatch();
  }

  /** Forgets waiting messages. Returns those that were still here. */
  drop(messages: readonly PulsarReceived[]): readonly PulsarReceived[] {
    const kept = new Set(this.#messages);
    const dropped = messages.filter((one) => kept.delete(one));
    this.#messages = [...kept];
    return dropped;
  }

  /** Delivers nothing until a promise resolves. */
  hold(until: Promise<unknown>): void {
    this.#holds++;
    void until.then(() => {
      this.#holds--;
      this.waiters.dispatch();
    });
  }

  /** Delivers the messages of a paused key again. */
  resume(key: string | undefined): void {
    if (this.#paused.delete(key)) this.waiters.dispatch();
  }

  /** Forgets a settled message. */
  release(received: PulsarReceived): void {
    if (this.#keeper === "nobody") return;
    this.#remove(received, 1);
    if (this.#keeper === "buffer") this.waiters.dispatch();
  }

  /** Delivers up to `max` messages whose keys are free. */
  take(max: number): readonly Delivery[] {
    if (this.#holds > 0) return [];
    if (this.#keeper === "nobody") return this.#messages.splice(0, max).map(this.#deliver);
    const taken: Delivery[] = [];
    this.#messages = this.#messages.filter((received) => {
      if (taken.length >= max || !this.#isFree(received.key)) return true;
      const line = this.#unsettled.get(received.key) ?? [];
      line.push(received);
      this.#unsettled.set(received.key, line);
      taken.push(this.#deliver(received));
      return false;
    });
    return taken;
  }

  /** Forgets the messages, and which keys are busy. */
  clear(): void {
    this.#messages = [];
    this.#unsettled.clear();
    this.#paused.clear();
  }

  #isFree(key: string | undefined): boolean {
    return !this.#paused.has(key) && (this.#keeper !== "buffer" || !this.#unsettled.has(key));
  }

  /** Removes `count` unsettled messages of a key, beginning with `first`. */
  #remove(first: PulsarReceived, count: number): readonly PulsarReceived[] {
    const line = this.#unsettled.get(first.key) ?? [];
    const at = line.indexOf(first);
    const removed = at < 0 ? [] : line.splice(at, count);
    if (line.length === 0) this.#unsettled.delete(first.key);
    return removed;
  }
}
