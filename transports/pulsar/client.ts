/**
 * The interface that hides which Pulsar client is in use: the broker's WebSocket service
 * (`clients/websocket.ts`) or npm's native `pulsar-client` (`clients/native.ts`).
 *
 * An `Adapter` only opens producers and consumers. Reconnecting, flow control and settling are
 * implemented once, on top of this interface.
 *
 * @module
 */

import type { Receipt } from "./clients/ids.ts";
import type { PulsarOutgoing, PulsarReceived } from "./message.ts";
import type { PulsarSubscriptionType } from "./policy.ts";
import type { Topic } from "./connecting/topics.ts";

/** Delay before a requeued message is redelivered. */
export const REDELIVERY_DELAY_MS = 1_000;

/** A producer or a consumer. */
export interface Endpoint {
  /** Closes gracefully. It never rejects, and it may wait forever on a silent broker. */
  close(): Promise<void>;
  /** Closes immediately. */
  destroy(): void;
}

/** The arguments of a _dial_: one attempt to open an endpoint. */
export interface Dial {
  /** Aborted when the dial is cancelled or times out. */
  readonly signal: AbortSignal;
  /** The adapter calls this if the endpoint's connection is lost after it has opened. */
  lost(cause: Error): void;
}

/** A message in the form that the client sends. It shares no memory with the caller. */
export interface Encoded {
  /** Approximate size, in bytes. */
  readonly length: number;
}

/**
 * Receives the broker's answer to the message that was encoded with `id`. Without `error`, the
 * answer is a confirmation, and `receipt`, if present, says where the message was stored.
 */
export type AnswerListener = (id: number, error?: string, receipt?: Receipt) => void;

/** Sends to one topic, in the order of the calls. */
export interface Producer extends Endpoint {
  send(message: Encoded): void;
}

/** Receives from one topic. When it closes, the broker redelivers its unacknowledged messages. */
export interface Consumer extends Endpoint {
  /** Number of messages requested and yet to arrive. Negative if more arrived than requested. */
  readonly permits: number;
  /** Requests `count` more messages. The broker pushes one message for each _permit_. */
  permit(count: number): void;
  /** Acknowledges a message. The broker sends no reply. */
  acknowledge(received: PulsarReceived): void;
  /** Requests a redelivery after {@linkcode REDELIVERY_DELAY_MS}. */
  negativeAcknowledge(received: PulsarReceived): void;
  /** Resolves when the messages in transit have arrived, or the consumer closes. Never rejects. */
  roundTrip(): Promise<void>;
  /**
   * Checks whether the client has _stalled_, that is, delivers nothing although messages are
   * waiting. If so, recovers and returns true. Never rejects. Absent if the client cannot stall.
   */
  unstall?(): Promise<boolean>;
}

export interface ConsumerSetup {
  readonly topic: Topic;
  readonly subscription: string;
  readonly subscriptionType: PulsarSubscriptionType;
  readonly initialPosition: "earliest" | "latest";
  /** Number of messages that the client prefetches. */
  readonly receiverQueueSize: number;
  /** The prefix of the consumer's name, which appears in the topic's statistics. */
  readonly name?: string | undefined;
  arrived(received: PulsarReceived): void;
}

/** Opens producers and consumers with one kind of Pulsar client. */
export interface Adapter {
  /** Looks up a topic, to verify that the broker is reachable and accepts the credentials. */
  probe(topic: Topic, signal: AbortSignal): Promise<void>;
  /** Returns the number of partitions, or 0 if the topic is unpartitioned or does not exist. */
  partitions(topic: Topic): Promise<number>;
  /** Encodes a message, whose answer will carry `id`. Throws a `RangeError` if it is too large. */
  encode(message: PulsarOutgoing, id: number): Encoded;
  openProducer(topic: Topic, onAnswer: AnswerListener, dial: Dial): Promise<Producer>;
  openConsumer(setup: ConsumerSetup, dial: Dial): Promise<Consumer>;
}
