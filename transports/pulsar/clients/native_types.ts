/**
 * The structural interface of the native client, npm's `pulsar-client`.
 *
 * @module
 */

import type { PulsarSubscriptionType } from "../policy.ts";

/**
 * The methods of a `Client` of npm's `pulsar-client` that the transport uses. The interface is structural,
 * because that package is a native addon and most users do not need it.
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
  /** Lists the partitions of a topic. The transport also uses it as a probe. */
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
  /** Asks for a redelivery. */
  negativeAcknowledge(message: PulsarClientMessage): void;
  /** False while the client reconnects. Without this method, a worker notices no outage. */
  isConnected?(): boolean;
  /** Closes the consumer. */
  close(): Promise<unknown>;
}

/** A message of a {@linkcode PulsarClient}. */
export interface PulsarClientMessage {
  /** The payload. */
  getData(): Uint8Array;
  /** The properties. */
  getProperties(): { readonly [name: string]: string };
  /** The key; empty when the message has none. */
  getPartitionKey(): string;
  /** The broker's count of redeliveries. */
  getRedeliveryCount(): number;
  /** The id, which shows the position of the message in a batch. */
  getMessageId?(): { serialize(): Uint8Array };
}
