/**
 * Buffers the messages that Pulsar has pushed, and hands them to pending `receive` calls.
 *
 * On an ordered subscription, the buffer also tracks the delivered messages of each key until they
 * are settled, so that a requeued message can be redelivered ahead of the later ones of its key.
 *
 * @module
 */

import { type Clock, type Delivery, nextEventLoopTurn, Waiters } from "@bq/core/transport";
import type { PulsarReceived } from "../message.ts";

/**
 * Who keeps the messages of a key in order. With `buffer`, a key is _busy_ while it has an
 * unsettled delivery, and its next message waits. With `subscriber`, the buffer delivers any number
 * of messages per key. With `nobody`, the subscription is unordered.
 */
export type OrderKeeper = "nobody" | "buffer" | "subscriber";

/** The messages that wait for a receive, in order. All messages without a key count as one key. */
export class ReceiveBuffer {
  /** The pending `receive` calls. */
  readonly waiters: Waiters<Delivery>;
  readonly #orderKeeper: OrderKeeper;
  readonly #deliver: (received: PulsarReceived) => Delivery;
  /** Each key's delivered but unsettled messages, oldest first. Empty if no order is kept. */
  readonly #unsettledByKey: Map<string | undefined, PulsarReceived[]> = new Map();
  /** The keys whose messages must stay in the buffer, from `rewindKey` until `resume`. */
  readonly #pausedKeys: Set<string | undefined> = new Set();
  #messages: PulsarReceived[] = [];
  /** The number of `hold` calls still in effect. Nothing is delivered unless it is 0. */
  #activeHolds = 0;
  /** Set while `push` has put off a dispatch. */
  #endOfTurn: Promise<void> | undefined;
  #isCollecting = false;

  /** @param deliver Creates a message's delivery, at the moment when it leaves the buffer. */
  constructor(clock: Clock, keeper: OrderKeeper, deliver: (received: PulsarReceived) => Delivery) {
    this.waiters = new Waiters(clock, (max) => this.take(max));
    this.#orderKeeper = keeper;
    this.#deliver = deliver;
  }

  get length(): number {
    return this.#messages.length;
  }

  /** The buffered messages, oldest first. */
  get messages(): readonly PulsarReceived[] {
    return this.#messages;
  }

  /** The total number of messages that the pending receives have asked for. */
  get wanted(): number {
    return this.waiters.wanted;
  }

  /** True if a pending receive may be waiting only for the end of the turn. See `push`. */
  get isCollecting(): boolean {
    return this.#isCollecting;
  }

  /**
   * A WebSocket reports the frames of one read singly. If each ended a receive, receives would seem
   * to take no time, and the worker would prefetch as if the broker were next door. So a receive
   * that is not full yet also gets what arrives in the same turn of the event loop.
   */
  push(received: PulsarReceived): void {
    this.#messages.push(received);
    if (!this.#mayDeliverKey(received.key)) return;
    if (this.#messages.length >= this.waiters.wanted) return this.waiters.dispatch();
    this.#isCollecting = true;
    this.#endOfTurn ??= nextEventLoopTurn().then(() => {
      this.#endOfTurn = undefined;
      this.waiters.dispatch();
    });
  }

  /**
   * Returns a delivered message, and the later unsettled messages of its key, to the front of the
   * buffer. The key is then paused until `resume`.
   *
   * @param redelivery The form in which the message is delivered next time.
   * @returns The later messages.
   */
  rewindKey(
    received: PulsarReceived,
    redelivery: PulsarReceived = received,
  ): readonly PulsarReceived[] {
    const [first, ...laterMessages] = this.#removeUnsettled(received, Infinity);
    // The message may already have been taken back along with an earlier message of its key.
    if (first === undefined) return [];
    this.#messages = [redelivery, ...laterMessages, ...this.#messages];
    this.#pausedKeys.add(received.key);
    return laterMessages;
  }

  /** Returns messages to the front of the buffer. Only for a subscription that keeps no order. */
  prepend(messages: readonly PulsarReceived[]): void {
    this.#messages = [...messages, ...this.#messages];
    this.waiters.dispatch();
  }

  /** Removes the given messages, and returns those that were still in the buffer. */
  drop(messages: readonly PulsarReceived[]): readonly PulsarReceived[] {
    const remainingMessages = new Set(this.#messages);
    const dropped = messages.filter((message) => remainingMessages.delete(message));
    this.#messages = [...remainingMessages];
    return dropped;
  }

  /** Suspends all deliveries until `resumeWhen` resolves. The promise must not reject. */
  hold(resumeWhen: Promise<unknown>): void {
    this.#activeHolds++;
    void resumeWhen.then(() => {
      this.#activeHolds--;
      this.waiters.dispatch();
    });
  }

  /** Unpauses a key that `rewindKey` has paused. */
  resume(key: string | undefined): void {
    const wasPaused = this.#pausedKeys.delete(key);
    if (wasPaused) this.waiters.dispatch();
  }

  /** Forgets a settled message, which may free its key for the next message. */
  release(received: PulsarReceived): void {
    if (this.#orderKeeper === "nobody") return;
    this.#removeUnsettled(received, 1);
    if (this.#orderKeeper === "buffer") this.waiters.dispatch();
  }

  /** Delivers up to `max` messages whose keys are neither paused nor busy. */
  take(max: number): readonly Delivery[] {
    const deliveries = this.#activeHolds > 0 ? [] : this.#takeDeliverable(max);
    if (deliveries.length < max) this.#isCollecting = false;
    return deliveries;
  }

  clear(): void {
    this.#messages = [];
    this.#unsettledByKey.clear();
    this.#pausedKeys.clear();
  }

  #takeDeliverable(max: number): readonly Delivery[] {
    if (this.#orderKeeper === "nobody") return this.#messages.splice(0, max).map(this.#deliver);
    const deliveries: Delivery[] = [];
    this.#messages = this.#messages.filter((received) => {
      if (deliveries.length >= max || !this.#mayDeliverKey(received.key)) return true;
      const unsettled = this.#unsettledByKey.get(received.key) ?? [];
      unsettled.push(received);
      this.#unsettledByKey.set(received.key, unsettled);
      deliveries.push(this.#deliver(received));
      return false;
    });
    return deliveries;
  }

  #mayDeliverKey(key: string | undefined): boolean {
    return !this.#pausedKeys.has(key) &&
      (this.#orderKeeper !== "buffer" || !this.#unsettledByKey.has(key));
  }

  /** Removes and returns up to `count` unsettled messages of a key, starting with `first`. */
  #removeUnsettled(first: PulsarReceived, count: number): readonly PulsarReceived[] {
    const unsettled = this.#unsettledByKey.get(first.key) ?? [];
    const index = unsettled.indexOf(first);
    const removed = index < 0 ? [] : unsettled.splice(index, count);
    if (unsettled.length === 0) this.#unsettledByKey.delete(first.key);
    return removed;
  }
}
