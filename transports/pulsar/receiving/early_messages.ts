/**
 * Holds delayed messages that arrive before they are due.
 *
 * With its default settings, Pulsar delivers a delayed message up to a second early, and ignores a
 * delay of a second or less. Such a message waits here, outside the receive buffer, so it takes no
 * handler slot. It is still unacknowledged, so the broker redelivers it if the consumer closes.
 *
 * @module
 */

import { type Clock, sleep } from "@bq/core/transport";
import { dueTimeOf, type PulsarReceived } from "../message.ts";

/** A message that seems earlier than this is not held: clocks differ, or delays are turned off. */
const MAX_HOLD_MS = 2_000;
/** With this many messages held, the consumer requests no more until one is due. */
const MAX_HELD_MESSAGES = 100;

interface HeldMessage {
  readonly received: PulsarReceived;
  /** In Unix milliseconds. */
  readonly dueAtMs: number;
}

export class EarlyMessages {
  readonly #clock: Clock;
  readonly #onDue: (received: PulsarReceived) => void;
  /** Sorted by due time, and then by arrival. */
  readonly #held: HeldMessage[] = [];
  /** Cancels the timer of each held message. */
  readonly #timers: Set<AbortController> = new Set();

  constructor(clock: Clock, onDue: (received: PulsarReceived) => void) {
    this.#clock = clock;
    this.#onDue = onDue;
  }

  get isFull(): boolean {
    return this.#held.length >= MAX_HELD_MESSAGES;
  }

  /** Holds a message if it is early, and returns whether it did. */
  holdIfEarly(received: PulsarReceived): boolean {
    const dueAtMs = dueTimeOf(received);
    if (dueAtMs === undefined) return false;
    const remainingMs = dueAtMs - this.#clock.now();
    if (remainingMs <= 0 || remainingMs > MAX_HOLD_MS) return false;
    const message = { received, dueAtMs };
    const index = this.#held.findLastIndex((held) => held.dueAtMs <= dueAtMs) + 1;
    this.#held.splice(index, 0, message);
    void this.#releaseAfter(message, remainingMs);
    return true;
  }

  /** Forgets the messages of a consumer that was lost or closed. */
  clear(): void {
    this.#held.length = 0;
    for (const timer of this.#timers) timer.abort();
  }

  async #releaseAfter(message: HeldMessage, delayMs: number): Promise<void> {
    const timer = new AbortController();
    this.#timers.add(timer);
    await sleep(this.#clock, delayMs, timer.signal);
    this.#timers.delete(timer);
    // Timers can fire out of order, so release the earlier messages too. If this message is no
    // longer held, the count is 0.
    const dueCount = this.#held.indexOf(message) + 1;
    for (const { received } of this.#held.splice(0, dueCount)) this.#onDue(received);
  }
}
