/**
 * The interface that the WebSocket client and the native client share. An adapter opens producers and
 * consumers; reconnects, windows and settlements exist once, above it.
 *
 * @module
 */

import type { Receipt } from "./clients/ids.ts";
import type { PulsarOutgoing, PulsarReceived } from "./message.ts";
import type { PulsarSubscriptionType } from "./policy.ts";
import type { Topic } from "./connecting/topics.ts";

/** Delay before a returned message is redelivered, in milliseconds. */
export const REDELIVERY_DELAY_MS = 1_000;

/** A producer or a consumer. */
export interface Endpoint {
  /** Closes gracefully. It never rejects, and it may wait forever on a silent broker. */
  close(): Promise<void>;
  /** Closes at once. */
  destroy(): void;
}

/** The arguments of one dial. */
export interface Dial {
  /** Aborted when the dial is cancelled or its time is over. */
  readonly signal: AbortSignal;
  /** Reports that the open endpoint is lost. */
  lost(cause: Error): void;
}

/** A message in the form that a client sends. It shares no memory with the caller. */
export interface Encoded {
  /** Approximate size, in bytes. */
  readonly length: number;
}

/** Gets the broker's answer to the message `id`: a confirmation, or the text of an error. */
export type Answered = (id: number, error?: string, receipt?: Receipt) => void;

/** Sends to one topic, in the order of the calls. */
export interface Producer extends Endpoint {
  send(message: Encoded): void;
}

/** Receives from one topic. When it closes, the broker redelivers its unacknowledged messages. */
export interface Consumer extends Endpoint {
  /** Messages that were permitted and have not arrived; negative when more have arrived. */
  readonly permits: number;
  /** Permits `count` more messages. */
  permit(count: number): void;
  /** Acknowledges. The broker does not answer. */
  acknowledge(received: PulsarReceived): void;
  /** Asks for a redelivery after {@linkcode REDELIVERY_DELAY_MS}. */
  negativeAcknowledge(received: PulsarReceived): void;
  /** Resolves when what was in transit has arrived, or when the consumer closes. It never rejects. */
  roundTrip(): Promise<void>;
  /**
   * Finds out whether a silence is a stall of the client, and ends it. Returns true when it was one. It
   * never rejects. Absent in a client that does not stall.
   */
  unstall?(): Promise<boolean>;
}

/** The settings of one consumer. */
export interface ConsumerSetup {
  readonly topic: Topic;
  readonly subscription: string;
  readonly subscriptionType: PulsarSubscriptionType;
  readonly initialPosition: "earliest" | "latest";
  readonly receiverQueueSize: number;
  /** The beginning of its name in the statistics of the topic. */
  readonly name?: string | undefined;
  /** Gets each message. */
  arrived(received: PulsarReceived): void;
}

/** One kind of client. */
export interface Adapter {
  /** Looks up a topic, to prove that the broker answers and accepts the login. */
  probe(topic: Topic, signal: AbortSignal): Promise<void>;
  /** Asks for the number of partitions; 0 for a topic without partitions, and for a missing topic. */
  partitions(topic: Topic): Promise<number>;
  /** Encodes a message. Throws a `RangeError` when the message is too large. */
  encode(message: PulsarOutgoing, id: number): Encoded;
  openProducer(topic: Topic, answered: Answered, dial: Dial): Promise<Producer>;
  openConsumer(setup: ConsumerSetup, dial: Dial): Promise<Consumer>;
}
