/**
 * Declares the parts of the npm package `pulsar-client` that the transport uses.
 *
 * @module
 */

import type { PulsarSubscriptionType } from "../policy.ts";

/**
 * The `Client` methods of the npm package `pulsar-client` that the transport uses. The interface is
 * structural, because that package is a native addon that most users do not need.
 */
export interface PulsarClient {
  /** Creates a producer. */
  createProducer(config: {
    readonly topic: string;
    readonly batchingEnabled?: boolean;
    readonly hashingScheme?: "JavaStringHash";
    readonly messageRoutingMode?: "RoundRobinDistribution";
  }): Promise<PulsarClientProducer>;
  /** Creates a consumer. */
  subscribe(config: {
    readonly topic: string;
    readonly subscription: string;
    readonly subscriptionType?: PulsarSubscriptionType;
    readonly subscriptionInitialPosition?: "Earliest" | "Latest";
    readonly receiverQueueSize?: number;
    readonly nAckRedeliverTimeoutMs?: number;
    readonly consumerName?: string;
  }): Promise<PulsarClientConsumer>;
  /** Lists a topic's partitions. The transport also calls this to test the connection. */
  getPartitionsForTopic(topic: string): Promise<readonly string[]>;
}

/** A producer of a {@linkcode PulsarClient}. */
export interface PulsarClientProducer {
  /** Sends a message, and resolves when the broker confirms it. */
  send(message: {
    readonly data: Uint8Array;
    readonly properties?: { [name: string]: string };
    readonly partitionKey?: string;
    readonly deliverAfter?: number;
  }): Promise<unknown>;
  /** Closes the producer. */
  close(): Promise<unknown>;
}

/** A consumer of a {@linkcode PulsarClient}. */
export interface PulsarClientConsumer {
  /** Waits for the next message. Rejects when the consumer closes. */
  receive(): Promise<PulsarClientMessage>;
  /** Acknowledges a message. */
  acknowledge(message: PulsarClientMessage): Promise<unknown>;
  /** Asks the broker to redeliver a message. */
  negativeAcknowledge(message: PulsarClientMessage): void;
  /** Returns false while the client reconnects. Without this method, outages go undetected. */
  isConnected?(): boolean;
  /** Closes the consumer. */
  close(): Promise<unknown>;
}

/** A message of a {@linkcode PulsarClient}. */
export interface PulsarClientMessage {
  /** Returns the payload. */
  getData(): Uint8Array;
  /** Returns the properties. */
  getProperties(): { readonly [name: string]: string };
  /** Returns the key, or an empty string if the message has no key. */
  getPartitionKey(): string;
  /** Returns the broker's count of redeliveries. */
  getRedeliveryCount(): number;
  /** Returns the publish time, in Unix milliseconds. Without it, a delay can end a second early. */
  getPublishTimestamp?(): number;
  /** Returns the message id, which includes the message's position in a batch. */
  getMessageId?(): { serialize(): Uint8Array };
}
