/**
 * Finds and ends the stalls of a consumer inside the WebSocket service. Its socket stays healthy, so only
 * the topic's statistics show them. There are three:
 *
 * - The service throws on a message with a null value, and stops reading.
 * - A consumer without a receiver queue loses its permit when the topic moves to another broker.
 * - A batch closes a consumer without a receiver queue.
 *
 * @module
 */

import { Once, type TransportContext } from "@bq/core/transport";
import type { Admin, ConsumerStats } from "./admin_api.ts";
import type { PulsarReceived } from "../message.ts";
import type { Topic } from "../connecting/topics.ts";

/** One look can meet a message in transit, so a second one follows after this many milliseconds. */
const SECOND_LOOK_MS = 250;
/** A topic that moves has no consumers for a moment, so the second look for a missing one comes later. */
const MISSING_MS = 1_000;
/** This many failed requests in a row mean that the statistics cannot be read. */
const MAX_FAILURES = 3;

/** The consumer, as far as its stalls are concerned. */
export interface Watched {
  readonly name: string;
  readonly closed: AbortSignal;
  readonly permits: number;
  /** Number of messages that have arrived. */
  readonly messages: number;
  /** Number of those that were put together from chunks. */
  readonly chunked: number;
  roundTrip(): Promise<void>;
  /** Makes the service read again. */
  resume(): void;
}

/** The arguments of a {@linkcode StallWatch}. */
export interface StallSetup {
  readonly consumer: Watched;
  readonly topic: Topic;
  readonly admin: Admin;
  readonly context: TransportContext;
  /** Gets a message that the service could not deliver. */
  arrived(received: PulsarReceived): void;
  /** Called when the broker no longer has the consumer. Absent where the service repairs that itself. */
  readonly missing: (() => void) | undefined;
  /** Called when the service answers but the statistics cannot be read, so that no stall can be found. */
  unreadable(error: unknown): void;
}

/** Watches one consumer. */
export class StallWatch {
  readonly #setup: StallSetup;
  /** Ids of the messages with a null value that were handed to the worker. */
  readonly #found: Set<unknown> = new Set();
  /** Messages that the broker has sent to the service, and that are known never to arrive. */
  #writtenOff = 0;
  #chunked = 0;
  /** The number of sent messages at the last resume. */
  #resumedAt = -1;
  #partitioned: boolean | undefined;
  readonly #warned: Once = new Once();
  #failures = 0;
  #checking: Promise<boolean> | undefined;

  constructor(setup: StallSetup) {
    this.#setup = setup;
  }

  /** Checks after each interval in which the consumer waited in vain, until it closes. */
  async run(intervalMs: number): Promise<void> {
    const { consumer, context: { clock } } = this.#setup;
    while (!consumer.closed.aborted) {
      const before = consumer.messages;
      await clock.sleep(intervalMs, consumer.closed);
      while (this.#waits(before) && await this.check());
    }
  }

  /** Returns true when it has found a stall and acted on it. It never rejects. */
  check(): Promise<boolean> {
    return this.#checking ??= this.#check().catch((error) => this.#failed(error)).finally(() => {
      this.#checking = undefined;
    });
  }

  /** A failed request proves no stall. A broker that is down answers no ping, and the keep-alive reports it. */
  #failed(error: unknown): false {
    const { consumer, unreadable } = this.#setup;
    if (++this.#failures === MAX_FAILURES && !consumer.closed.aborted) {
      void consumer.roundTrip().then(() => consumer.closed.aborted || unreadable(error));
    }
    return false;
  }

  async #check(): Promise<boolean> {
    const { consumer, context: { clock }, missing } = this.#setup;
    const before = consumer.messages;
    if (!this.#waits(before)) return false;
    const first = await this.#stats();
    this.#failures = 0;
    if (!this.#waits(before) || !this.#looksStalled(first)) return false;
    await clock.sleep(first === undefined ? MISSING_MS : SECOND_LOOK_MS, consumer.closed);
    const second = await this.#stats();
    await consumer.roundTrip();
    if (!this.#waits(before) || !this.#looksStalled(second)) return false;
    if (first?.sent !== second?.sent) return false;
    if (second === undefined) missing?.();
    else await this.#resume(second);
    return true;
  }

  #waits(messagesBefore: number): boolean {
    const { closed, permits, messages } = this.#setup.consumer;
    return !closed.aborted && permits > 0 && messages === messagesBefore;
  }

  async #stats(): Promise<ConsumerStats | undefined> {
    const { admin, topic, consumer: { name, closed } } = this.#setup;
    this.#partitioned ??= await admin.partitions(topic, closed) > 0;
    return await admin.consumer(topic, this.#partitioned, name, closed);
  }

  #looksStalled(stats: ConsumerStats | undefined): boolean {
    const { consumer: { messages, chunked }, missing } = this.#setup;
    if (stats === undefined) return missing !== undefined;
    const kept = stats.sent - messages;
    // The broker counts each chunk, and counts from 0 after the topic has moved.
    if (chunked > this.#chunked || kept < this.#writtenOff) this.#writtenOff = kept;
    this.#chunked = chunked;
    if (kept > this.#writtenOff) return true;
    // With a receiver queue, a second resume at the same count cannot help.
    if (missing === undefined && stats.sent === this.#resumedAt) return false;
    // At its limit of unacknowledged messages a consumer has no permits, and goes on by itself.
    return stats.permits <= 0 && !stats.blocked;
  }

  async #resume({ sent }: ConsumerStats): Promise<void> {
    const { consumer } = this.#setup;
    if (sent - consumer.messages > this.#writtenOff) {
      this.#writtenOff++;
      await this.#deliverNullValue();
    }
    this.#resumedAt = sent;
    consumer.resume();
  }

  /** Hands the message to the worker with an empty body, which is poison. Contract: P22. */
  async #deliverNullValue(): Promise<void> {
    const { admin, topic, consumer: { closed }, context, arrived } = this.#setup;
    // On a partitioned topic the service acknowledges only the ids that it has delivered.
    const received = this.#partitioned
      ? undefined
      : await admin.nullValue(topic, this.#found, closed).catch(() => undefined);
    if (closed.aborted) return;
    if (received !== undefined) {
      this.#found.add(received.id);
      return arrived(received);
    }
    if (!this.#warned.first()) return;
    const message = `the WebSocket service cannot deliver a message of '${topic.name}', probably ` +
      "one with a null value; the worker skips it, but it stays in the backlog and delays each " +
      "new consumer. To remove it, run a worker with a pulsar:// URL or the option 'client', or " +
      "'pulsar-admin topics skip' when it is the oldest message of its partition";
    context.emit({ type: "warning", code: "nullValue", message });
  }
}
