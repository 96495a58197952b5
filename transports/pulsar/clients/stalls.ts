/**
 * Detects and repairs _stalls_, in which a consumer inside Pulsar's WebSocket service stops passing
 * on messages although it has _permits_ (requests for one message each). The socket stays healthy,
 * so only the topic's statistics in the admin API reveal a stall. There are three kinds:
 *
 * - The service throws on a message with a null value, and stops reading. The statistics then show
 *   more messages sent than have arrived. The watch fetches the message through the admin API if it
 *   can, and resumes the consumer.
 * - A consumer without a _receiver queue_ (the service's prefetch buffer) loses its permit when the
 *   topic moves to another broker. The statistics show no permits, and the watch resumes it.
 * - A producer's batch closes a consumer that has no receiver queue. The consumer disappears from
 *   the statistics, and the watch calls `onConsumerMissing`.
 *
 * After a move, requests for the statistics are redirected to the topic's new broker. If the client
 * cannot reach that broker, the watch cannot see the second kind of stall. It then assumes a stall,
 * and calls `onOwnerUnreachable`.
 *
 * @module
 */

import { Once, type TransportContext } from "@bq/core/transport";
import type { Admin, ConsumerStats } from "./admin_api.ts";
import { isOwnerUnreachable } from "../errors.ts";
import type { PulsarReceived } from "../message.ts";
import type { Topic } from "../connecting/topics.ts";

/** A message in transit can look like a stall, so the statistics are reread after this delay. */
const RECHECK_DELAY_MS = 250;
/** A moving topic has no consumers for a moment, so a missing consumer is rechecked later. */
const MISSING_RECHECK_DELAY_MS = 1_000;
/** After this many failed checks in a row with no arrival, the statistics count as unreadable. */
const MAX_FAILED_CHECKS = 3;

export interface WatchedConsumer {
  readonly name: string;
  readonly closed: AbortSignal;
  readonly permits: number;
  /** Number of messages that have arrived. */
  readonly messages: number;
  /** How many of these messages were reassembled from chunks. */
  readonly chunked: number;
  /** True if closing the consumer now would cause no redelivery. */
  readonly hasSettledAll: boolean;
  /** Pings the service, and resolves once the frames in transit have arrived. */
  roundTrip(): Promise<void>;
  /** Makes the service read again. */
  resume(): void;
}

export interface StallSetup {
  readonly consumer: WatchedConsumer;
  readonly topic: Topic;
  readonly admin: Admin;
  readonly context: TransportContext;
  /** Receives a null-value message that the service could not deliver. */
  onArrival(received: PulsarReceived): void;
  /**
   * Called if the broker no longer lists the consumer. Undefined for a consumer with a receiver
   * queue, which the service restores by itself.
   */
  readonly onConsumerMissing: (() => void) | undefined;
  /**
   * Called to replace a consumer that may have stalled, because the broker that owns its topic is
   * unreachable. Undefined for a consumer with a receiver queue, which survives a move.
   */
  readonly onOwnerUnreachable: ((error: unknown) => void) | undefined;
  /** Called if the service responds but the statistics are unreadable, so stalls go undetected. */
  onStatsUnreadable(error: unknown): void;
}

export class StallWatch {
  readonly #setup: StallSetup;
  /** The ids of the null-value messages that were passed to the worker. */
  readonly #deliveredNullValueIds: Set<unknown> = new Set();
  /**
   * The _gap_ is the number of messages that the broker counts as sent, but that have not arrived.
   * This is the part of the gap that is known never to arrive, and so indicates no new stall.
   */
  #explainedGap = 0;
  #chunkedAtLastCheck = 0;
  /** The broker's count of sent messages at the last resume, or -1 before the first resume. */
  #sentAtLastResume = -1;
  #isPartitioned: boolean | undefined;
  readonly #nullValueWarning: Once = new Once();
  /** The number of checks that have failed since the last successful check or arrival. */
  #consecutiveFailures = 0;
  #messagesAtLastCheck = 0;
  #checking: Promise<boolean> | undefined;

  constructor(setup: StallSetup) {
    this.#setup = setup;
  }

  /** Checks for a stall after each interval in which the consumer had permits but no arrivals. */
  async run(intervalMs: number): Promise<void> {
    const { consumer, context: { clock } } = this.#setup;
    while (!consumer.closed.aborted) {
      const messagesBefore = consumer.messages;
      await clock.sleep(intervalMs, consumer.closed);
      // `check` repairs one stall at a time, and another may follow immediately.
      while (this.#isStillWaiting(messagesBefore) && await this.check());
    }
  }

  /** Returns true if it acted on a stall. Concurrent calls share one check. Never rejects. */
  check(): Promise<boolean> {
    return this.#checking ??= this.#checkAndCountFailures().finally(() => {
      this.#checking = undefined;
    });
  }

  async #checkAndCountFailures(): Promise<boolean> {
    const messagesBefore = this.#setup.consumer.messages;
    if (!this.#isStillWaiting(messagesBefore)) return false;
    if (messagesBefore !== this.#messagesAtLastCheck) this.#consecutiveFailures = 0;
    this.#messagesAtLastCheck = messagesBefore;
    try {
      const hasActed = await this.#detectAndRepair(messagesBefore);
      this.#consecutiveFailures = 0;
      return hasActed;
    } catch (error) {
      this.#consecutiveFailures++;
      void this.#onCheckFailed(error, messagesBefore);
      return false;
    }
  }

  /**
   * Acts on repeated failures, but only after the service answers a ping, because the consumer's
   * keep-alive already reports a broker that is down.
   */
  async #onCheckFailed(error: unknown, messagesBefore: number): Promise<void> {
    const { consumer, onOwnerUnreachable, onStatsUnreadable } = this.#setup;
    const failures = this.#consecutiveFailures;
    if (failures < MAX_FAILED_CHECKS || !this.#isStillWaiting(messagesBefore)) return;
    // Only a redirect suggests that the topic has moved. After another failure the consumer still
    // works, whereas a new one might not even connect, for example if the token has expired.
    const shouldReplace = onOwnerUnreachable !== undefined && isOwnerUnreachable(error) &&
      consumer.hasSettledAll;
    if (!shouldReplace && failures > MAX_FAILED_CHECKS) return;
    await consumer.roundTrip();
    if (!this.#isStillWaiting(messagesBefore)) return;
    if (shouldReplace) onOwnerUnreachable(error);
    else onStatsUnreadable(error);
  }

  async #detectAndRepair(messagesBefore: number): Promise<boolean> {
    const { consumer, context: { clock }, onConsumerMissing } = this.#setup;
    const firstStats = await this.#fetchStats();
    if (!this.#isStillWaiting(messagesBefore) || !this.#looksStalled(firstStats)) return false;
    await clock.sleep(
      firstStats === undefined ? MISSING_RECHECK_DELAY_MS : RECHECK_DELAY_MS,
      consumer.closed,
    );
    const secondStats = await this.#fetchStats();
    await consumer.roundTrip();
    if (!this.#isStillWaiting(messagesBefore) || !this.#looksStalled(secondStats)) return false;
    // If the broker sent a message between the two readings, the consumer is not stalled.
    if (firstStats?.sent !== secondStats?.sent) return false;
    if (secondStats === undefined) onConsumerMissing?.();
    else await this.#resume(secondStats);
    return true;
  }

  #isStillWaiting(messagesBefore: number): boolean {
    const { closed, permits, messages } = this.#setup.consumer;
    return !closed.aborted && permits > 0 && messages === messagesBefore;
  }

  /** Returns undefined if the broker does not list the consumer. */
  async #fetchStats(): Promise<ConsumerStats | undefined> {
    const { admin, topic, consumer: { name, closed } } = this.#setup;
    this.#isPartitioned ??= await admin.partitions(topic, closed) > 0;
    return await admin.consumer(topic, this.#isPartitioned, name, closed);
  }

  /** True if `stats` suggest a stall. Also updates `#explainedGap` and `#chunkedAtLastCheck`. */
  #looksStalled(stats: ConsumerStats | undefined): boolean {
    const { consumer: { messages, chunked }, onConsumerMissing } = this.#setup;
    if (stats === undefined) return onConsumerMissing !== undefined;
    const gap = stats.sent - messages;
    // Two harmless things change the gap: the broker counts each chunk as a message, and restarts
    // its count when the topic moves. In both cases, take the current gap as the new baseline.
    if (chunked > this.#chunkedAtLastCheck || gap < this.#explainedGap) this.#explainedGap = gap;
    this.#chunkedAtLastCheck = chunked;
    if (gap > this.#explainedGap) return true;
    // With a receiver queue (`onConsumerMissing` is undefined), resuming twice at the same count
    // cannot help.
    if (onConsumerMissing === undefined && stats.sent === this.#sentAtLastResume) return false;
    // A `blocked` consumer is at its limit of unacknowledged messages, and recovers by itself.
    return stats.permits <= 0 && !stats.blocked;
  }

  async #resume({ sent }: ConsumerStats): Promise<void> {
    const { consumer } = this.#setup;
    // A new gap means that the service has dropped a null-value message. Account for one at a time.
    if (sent - consumer.messages > this.#explainedGap) {
      this.#explainedGap++;
      await this.#deliverNullValue();
    }
    this.#sentAtLastResume = sent;
    consumer.resume();
  }

  /** Delivers the dropped message with an empty body, so it counts as poison. Contract: P22. */
  async #deliverNullValue(): Promise<void> {
    const { admin, topic, consumer: { closed }, context, onArrival } = this.#setup;
    // On a partitioned topic, the service can acknowledge only messages that it delivered itself.
    const received = this.#isPartitioned
      ? undefined
      : await admin.nullValue(topic, this.#deliveredNullValueIds, closed).catch(() => undefined);
    if (closed.aborted) return;
    if (received !== undefined) {
      this.#deliveredNullValueIds.add(received.id);
      return onArrival(received);
    }
    if (!this.#nullValueWarning.first()) return;
    const message =
      `the WebSocket service cannot deliver a message from '${topic.name}', probably because ` +
      "the message's value is null. The worker skips the message, which stays in the backlog " +
      "and delays each new consumer. To remove the message, run a worker with the native " +
      "client (a pulsar:// URL or the option 'client'), which can receive null values. " +
      "Alternatively, wait until the message is the oldest in its partition, and then run " +
      "'pulsar-admin topics skip'";
    context.emit({ type: "warning", code: "nullValue", message });
  }
}
