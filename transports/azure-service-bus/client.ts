/**
 * Declares the public parts of `@azure/service-bus` (the SDK) that the transport uses. The types
 * are structural, so that this package's types depend on neither the SDK's types nor Node's.
 *
 * @module
 */

/** A `ServiceBusClient` of `@azure/service-bus`. */
export interface ServiceBusClient {
  /** Creates a sender for a queue or a topic. */
  createSender(entity: string): unknown;
  /** Closes all links and the connection. */
  close(): Promise<void>;
}

/** Internal view of the client. An `entity` is a queue, topic, subscription or sub-queue. */
export interface SdkClient extends ServiceBusClient {
  createSender(entity: string): Sender;
  createReceiver(entity: string, options: object): Receiver;
  acceptNextSession(entity: string, options: object): Promise<SessionReceiver>;
}

/** The message properties that a publisher can set. */
export interface Metadata {
  readonly messageId?: unknown;
  readonly subject?: string | undefined;
  readonly correlationId?: unknown;
  readonly contentType?: string | undefined;
  readonly sessionId?: string | undefined;
  readonly partitionKey?: string | undefined;
  readonly to?: string | undefined;
  readonly replyTo?: string | undefined;
  readonly replyToSessionId?: string | undefined;
  readonly scheduledEnqueueTimeUtc?: Date | undefined;
  readonly applicationProperties?: Readonly<Record<string, unknown>>;
}

/** A message to send. */
export interface NativeMessage extends Metadata {
  readonly body: Uint8Array;
}

/** A received or peeked message. */
export interface ReceivedMessage extends Metadata {
  readonly body: unknown;
  /** The number of earlier deliveries, as in the AMQP header: 0 on the first delivery. */
  readonly deliveryCount?: number;
  /** This field and the next two say why and where the service dead-lettered the message. */
  readonly deadLetterReason?: string | undefined;
  readonly deadLetterErrorDescription?: string | undefined;
  readonly deadLetterSource?: string | undefined;
  readonly lockedUntilUtc?: Date;
  readonly enqueuedTimeUtc?: Date;
  readonly sequenceNumber: { toString(): string };
  readonly state: "active" | "deferred" | "scheduled";
}

interface AbortOptions {
  readonly abortSignal: AbortSignal;
}

/** A group of messages that the service stores atomically. */
export interface Batch {
  readonly maxSizeInBytes: number | undefined;
  tryAddMessage(message: NativeMessage): boolean;
}

/** An AMQP link that sends to a queue or a topic. */
export interface Sender {
  createMessageBatch(options: AbortOptions & { readonly maxSizeInBytes?: number }): Promise<Batch>;
  sendMessages(messages: NativeMessage | Batch, options: AbortOptions): Promise<void>;
  close(): Promise<void>;
}

/** An AMQP link that receives from a queue, a subscription or a dead-letter sub-queue. */
export interface Receiver {
  subscribe(handlers: object, options: object): unknown;
  peekMessages(max: number, options: object): Promise<ReceivedMessage[]>;
  completeMessage(message: ReceivedMessage): Promise<void>;
  abandonMessage(message: ReceivedMessage): Promise<void>;
  deadLetterMessage(message: ReceivedMessage, options: object): Promise<void>;
  renewMessageLock(message: ReceivedMessage): Promise<Date>;
  close(): Promise<void>;
}

/** A receiver that holds the lock on one session. */
export interface SessionReceiver extends Receiver {
  readonly isClosed: boolean;
  readonly sessionLockedUntilUtc: Date;
  renewSessionLock(): Promise<Date>;
}

/**
 * Returns the options for every receiver. A message stays locked until it is settled, its body
 * stays raw bytes, and the SDK renews no locks, because the worker does. Contract: A2, A10, A18.
 */
export function receiverOptions(): object {
  return {
    receiveMode: "peekLock",
    skipParsingBodyAsJson: true,
    skipConvertingDate: true,
    maxAutoLockRenewalDurationInMs: 0,
  };
}
