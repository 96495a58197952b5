/**
 * Declares the part of amqplib's API that the transport uses. The interfaces are structural, so
 * they match a connection from any amqplib version, with or without the `recovery` option.
 *
 * @module
 */

/**
 * An AMQP header table. A value is a string, number, boolean, null, array, nested table or byte
 * array, or amqplib's typed form `{ "!": type, value }`.
 */
export type RabbitHeaders = { readonly [name: string]: unknown };

/** A message's AMQP properties, under amqplib's names. An absent property is undefined. */
export interface RabbitProperties {
  /** Media type of the body. */
  readonly contentType?: string | undefined;
  /** Encoding of the body. */
  readonly contentEncoding?: string | undefined;
  /** Application headers, and headers that the broker adds, such as `x-death`. */
  readonly headers?: RabbitHeaders | undefined;
  /** 2 makes the message persistent, so that it survives a broker restart. */
  readonly deliveryMode?: number | undefined;
  /** Priority, on a priority queue. */
  readonly priority?: number | undefined;
  /** Correlation id; the transport puts the trace id here. */
  readonly correlationId?: string | undefined;
  /** The queue to send a reply to. */
  readonly replyTo?: string | undefined;
  /** Time to live in milliseconds, as a string. */
  readonly expiration?: string | undefined;
  /** An id that the publisher chooses; the transport puts the envelope's message id here. */
  readonly messageId?: string | undefined;
  /** Unix time in seconds. */
  readonly timestamp?: number | undefined;
  /** The message type; the transport puts the URN here, such as `urn:babel:orders:created`. */
  readonly type?: string | undefined;
  /** The user who published the message. The broker verifies it. */
  readonly userId?: string | undefined;
  /** The application that published the message. */
  readonly appId?: string | undefined;
}

/** A message that the broker delivered, or returned to its publisher as unroutable. */
export interface RabbitMessage {
  /** The body's raw bytes. */
  readonly content: Uint8Array;
  /** Delivery metadata. Only a returned message has `replyCode` and `replyText`. */
  readonly fields: {
    /** Identifies the delivery within its channel. */
    readonly deliveryTag: number;
    /** The consumer that received the message. Absent if it was fetched with `get`. */
    readonly consumerTag?: string;
    readonly exchange: string;
    readonly routingKey: string;
    readonly redelivered?: boolean;
    readonly replyCode?: number;
    readonly replyText?: string;
  };
  /** The message's properties, including its headers. */
  readonly properties: RabbitProperties;
}

/**
 * An event listener. The type is derived from a method, because TypeScript then lets a listener
 * declare narrower parameter types.
 */
export type RabbitListener = { listen(...values: readonly unknown[]): void }["listen"];

/** The part of Node's `EventEmitter` that the transport needs of connections and channels. */
export interface RabbitEmitter {
  /** Adds a listener. */
  on(event: string, listener: RabbitListener): unknown;
  /** Removes a listener. */
  removeListener(event: string, listener: RabbitListener): unknown;
}

/** The broker's reply when a queue is declared or checked. */
export interface RabbitQueueState {
  /** Number of messages that are ready for delivery. */
  readonly messageCount: number;
  /** Number of consumers. */
  readonly consumerCount?: number;
}

/** A channel without publisher confirms, for declaring queues and receiving messages. */
export interface RabbitChannel extends RabbitEmitter {
  /** Creates a queue if it is missing. Rejects if the queue exists with other settings. */
  assertQueue(queue: string, options: object): Promise<RabbitQueueState>;
  /** Returns the state of a queue. If the queue does not exist, the broker closes the channel. */
  checkQueue(queue: string): Promise<RabbitQueueState>;
  /** Deletes a queue. */
  deleteQueue?(queue: string): Promise<unknown>;
  /** Creates an exchange if it is missing. Rejects if the exchange exists with other settings. */
  assertExchange(exchange: string, type: string, options: object): Promise<unknown>;
  /** Checks that an exchange exists. If it does not, the broker closes the channel. */
  checkExchange(exchange: string): Promise<unknown>;
  /** Binds a queue to an exchange. */
  bindQueue(queue: string, exchange: string, key: string): Promise<unknown>;
  /** Limits how many deliveries may be unacknowledged at a time. */
  prefetch(count: number): Promise<unknown>;
  /** Starts a consumer. `received` is called with null if the broker cancels the consumer. */
  consume(
    queue: string,
    received: (message: RabbitMessage | null) => void,
    options?: { readonly priority?: number },
  ): Promise<{ readonly consumerTag: string }>;
  /** Stops a consumer. Messages that it has already received stay unacknowledged. */
  cancel(consumerTag: string): Promise<unknown>;
  /** Fetches one message, or resolves to false if the queue is empty. */
  get(queue: string): Promise<RabbitMessage | false>;
  /** Acknowledges a message and, if `upTo` is true, all earlier deliveries on this channel. */
  ack(message: RabbitMessage, upTo?: boolean): void;
  /** Requeues a message, or rejects it if `requeue` is false. `upTo` works as in `ack`. */
  nack(message: RabbitMessage, upTo?: boolean, requeue?: boolean): void;
  /** Closes the channel; the broker requeues its unacknowledged messages. */
  close(): Promise<void>;
}

/** A channel with publisher confirms. */
export interface RabbitConfirmChannel extends RabbitChannel {
  /** Publishes a message. `confirmed` is called with null on a confirm, or else with an error. */
  publish(
    exchange: string,
    routingKey: string,
    content: Uint8Array,
    options: object,
    confirmed: (error: Error | null) => void,
  ): boolean;
}

/**
 * A connection returned by amqplib's `connect`. With the `recovery` option, it reconnects by
 * itself.
 *
 * @example Use a connection of your own
 * ```ts ignore
 * import amqp from "amqplib";
 *
 * const connection = await amqp.connect("amqp://localhost", { noDelay: true, recovery: true });
 * const bq = new BabelQueue(rabbitmq({ client: connection }));
 * ```
 */
export interface RabbitConnection extends RabbitEmitter {
  /** Opens a channel. */
  createChannel(): Promise<RabbitChannel>;
  /** Opens a channel with publisher confirms. */
  createConfirmChannel(): Promise<RabbitConfirmChannel>;
  /** Closes the connection and all its channels. */
  close(): Promise<void>;
  /** Waits for the first connect. Present only on a connection that reconnects by itself. */
  waitForConnect?(): Promise<unknown>;
}
