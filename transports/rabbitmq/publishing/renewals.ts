/**
 * _Renews_ the queues that have no consumer, so that an `expires` policy sees them in use. The
 * broker otherwise deletes such a queue with its messages, because a publish does not count as use.
 * AMQP does not show policies, so the queues are renewed whether or not one applies.
 *
 * - A delay queue is renewed when a publish checks it again, which happens every `RENEW_MS`.
 * - A dead-letter queue is renewed every `RENEW_MS` while a worker is subscribed. It is never
 *   declared here, because every temporary work queue would then leave a durable queue behind.
 *
 * @module
 */

import { type Clock, sleep } from "@bq/core/transport";
import type { RabbitChannel } from "../client.ts";
import { isMissingQueue, replyCodeOf } from "../errors.ts";
import { delayOfQueue, RENEW_MS } from "./delays.ts";

/**
 * The longest delay whose queue is renewed while it has messages. One process renews such a queue
 * at most twice during a message's delay, so ten processes stay within a delivery limit of 20.
 */
const MAX_SHORT_DELAY_MS = 30_000;

/** The wait before a missing dead-letter queue is checked again. The broker logs each miss. */
const RECHECK_MISSING_MS = 300_000;

/** Access to the broker. Each call rejects with the broker's error. */
export interface RenewalCalls {
  /** Runs a request on a new channel, and then closes the channel. */
  withChannel<T>(request: (channel: RabbitChannel) => Promise<T>): Promise<T>;
  /** Makes a passive declaration, which renews a classic queue. */
  check(queue: string): Promise<unknown>;
  isVersion3(): boolean;
}

/** Renews queues on one connection. The broker logs every refusal, so few are provoked. */
export class Renewals {
  readonly #calls: RenewalCalls;
  readonly #clock: Clock;
  readonly #usedDelayQueues: Set<string> = new Set();
  /** Delay queues with an unanswered `basic.get`, which a queue without a majority never answers. */
  readonly #pendingGets: Set<string> = new Set();
  /** Queues whose renewal the broker has refused with ACCESS_REFUSED (403). */
  readonly #forbiddenQueues: Set<string> = new Set();
  /** When each missing dead-letter queue was last checked, on the scale of `clock.elapsed()`. */
  readonly #missedAtMs: Map<string, number> = new Map();

  constructor(calls: RenewalCalls, clock: Clock) {
    this.#calls = calls;
    this.#clock = clock;
  }

  /**
   * Renews a delay queue that a publish is about to use. Resolves once the request is sent, without
   * waiting for the reply, and never rejects.
   *
   * Only `basic.get` renews a quorum queue. If it returns a message, the requeue counts towards the
   * queue's delivery limit, at which the message becomes due early. So a queue that has messages is
   * renewed only if its delay is short, and not on its first use, because there can be any number
   * of short-lived publishers.
   *
   * @param messageCount The queue's ready messages, or undefined if it has just been declared.
   */
  async renewDelayQueue(queue: string, messageCount: number | undefined): Promise<void> {
    const mayTakeMessage = this.#usedDelayQueues.has(queue) &&
      delayOfQueue(queue) <= MAX_SHORT_DELAY_MS;
    this.#usedDelayQueues.add(queue);
    if (messageCount === undefined || (messageCount > 0 && !mayTakeMessage)) return;
    if (this.#forbiddenQueues.has(queue) || this.#pendingGets.has(queue)) return;
    this.#pendingGets.add(queue);
    // The request goes out before the publish, so that it rarely takes the published message.
    const { promise: sent, resolve: markSent } = Promise.withResolvers<void>();
    const renewal = this.#calls.withChannel((channel) => {
      markSent();
      return this.#getAndRequeue(channel, queue);
    }).catch((error) => this.#recordIfForbidden(queue, error))
      .finally(() => this.#pendingGets.delete(queue));
    await Promise.race([sent, renewal]);
  }

  /**
   * RabbitMQ 4 takes a closed channel for a failed delivery, and passes that count on to a quorum
   * work queue, where the message would look as if it had crashed workers. So it gets a nack. On
   * RabbitMQ 3, a nack would move the message to the tail, so the channel's close requeues it.
   */
  async #getAndRequeue(channel: RabbitChannel, queue: string): Promise<void> {
    const message = await channel.get(queue);
    // The flags are `upTo` (false) and `requeue` (true).
    if (message && !this.#calls.isVersion3()) channel.nack(message, false, true);
  }

  /** Renews a dead-letter queue now, and then regularly until `stopped` aborts. Never rejects. */
  async keepRenewing(queue: string, stopped: AbortSignal): Promise<void> {
    while (!stopped.aborted && !this.#forbiddenQueues.has(queue)) {
      // Another worker may have created a missing queue since the last check.
      const sinceMissMs = this.#clock.elapsed() - (this.#missedAtMs.get(queue) ?? -Infinity);
      if (sinceMissMs >= RECHECK_MISSING_MS) await this.#renewDeadLetterQueue(queue);
      await sleep(this.#clock, RENEW_MS, stopped);
    }
  }

  /** Records that a queue has accepted a dead letter, and so exists. */
  recordDeadLetter(queue: string): void {
    this.#missedAtMs.delete(queue);
  }

  async #renewDeadLetterQueue(queue: string): Promise<void> {
    // Record a miss first, so that a dead letter written during the check removes the record.
    this.#missedAtMs.set(queue, this.#clock.elapsed());
    try {
      await this.#calls.check(queue);
    } catch (error) {
      if (isMissingQueue(error)) return;
      this.#recordIfForbidden(queue, error);
    }
    this.#missedAtMs.delete(queue);
  }

  /** Any other error is temporary, and the next renewal tries again. */
  #recordIfForbidden(queue: string, error: unknown): void {
    if (replyCodeOf(error) === 403) this.#forbiddenQueues.add(queue);
  }
}
