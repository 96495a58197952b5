/**
 * Implements the transport's `Adapter` interface on the native client, the npm addon
 * `pulsar-client`. The other implementation, in `websocket.ts`, uses Pulsar's WebSocket service.
 *
 * @module
 */

import { asError, messageOf, withTimeout } from "@bq/core/transport";
import type { Admin } from "./admin_api.ts";
import {
  type Adapter,
  type AnswerListener,
  type Consumer,
  type ConsumerSetup,
  type Dial,
  type Encoded,
  type Producer,
  REDELIVERY_DELAY_MS,
} from "../client.ts";
import { FORBIDDEN, StatusError, TopicRefusal, UNAUTHORIZED } from "../errors.ts";
import { readId, type Receipt } from "./ids.ts";
import { hasDelay, type PulsarOutgoing, type PulsarReceived } from "../message.ts";
import type { Topic } from "../connecting/topics.ts";
import { type OutageSetup, OutageWatch } from "./native_outages.ts";
import type {
  PulsarClient,
  PulsarClientConsumer,
  PulsarClientMessage,
  PulsarClientProducer,
} from "./native_types.ts";

interface NativeEncoded extends Encoded {
  readonly id: number;
  readonly message: Parameters<PulsarClientProducer["send"]>[0];
}

/** Maps the client's error names to the HTTP status that the WebSocket service would return. */
const STATUS_BY_ERROR_NAME: readonly (readonly [RegExp, number])[] = [
  [/InvalidConfiguration|InvalidUrl|InvalidTopicName/, 400],
  [/AuthenticationError/, UNAUTHORIZED],
  [/AuthorizationError/, FORBIDDEN],
  [/TopicNotFound/, 404],
  [/ConsumerBusy/, 409],
];

/** Maps the client's error names to the reason why a topic refuses a producer. */
const REFUSAL_BY_ERROR_NAME = [
  [/IncompatibleSchema/, "schema"],
  [/QuotaExceededException/, "quota"],
  [/QuotaExceededError/, "quotaHold"],
  [/TopicTerminated/, "terminated"],
  [/ProducerBusy|ProducerFenced/, "producers"],
] as const;
/** How long a new producer waits for the admin API to return the topic's message size limit. */
const SIZE_LIMIT_TIMEOUT_MS = 2_000;

/** Opens producers and consumers on a native client. That client reconnects silently by itself. */
export class NativeAdapter implements Adapter {
  readonly #client: PulsarClient;
  readonly #admin: Admin;
  readonly #context: OutageSetup["context"];

  constructor(client: PulsarClient, admin: Admin, context: OutageSetup["context"]) {
    this.#client = client;
    this.#admin = admin;
    this.#context = context;
  }

  async probe(topic: Topic): Promise<void> {
    await this.#client.getPartitionsForTopic(topic.name).catch(rethrowWithStatus);
  }

  async partitions(topic: Topic): Promise<number> {
    const names: readonly string[] = await this.#client.getPartitionsForTopic(topic.name).catch((
      error,
    ) => /TopicNotFound/.test(messageOf(error)) ? [] : rethrowWithStatus(error));
    // An unpartitioned topic is listed under its own name.
    return names.includes(topic.name) ? 0 : names.length;
  }

  encode({ payload, properties, key, deliverAfterMs }: PulsarOutgoing, id: number): NativeEncoded {
    // The addon requires a `Buffer`. Every platform that can run the addon has that class.
    const { Buffer } = globalThis as unknown as { Buffer: { from(bytes: Uint8Array): Uint8Array } };
    const message = {
      data: Buffer.from(payload),
      properties,
      ...(key === undefined ? {} : { partitionKey: key }),
      ...(deliverAfterMs === undefined ? {} : { deliverAfter: deliverAfterMs }),
    };
    return { id, message, length: payload.length };
  }

  async openProducer(topic: Topic, onAnswer: AnswerListener, { signal }: Dial): Promise<Producer> {
    // If the topic's policy rejects a message as too large, the client resends it until the send
    // times out, and other messages have to wait. So fetch the limit, and enforce it in `send`.
    const maxBytes = await withTimeout(
      SIZE_LIMIT_TIMEOUT_MS,
      this.#context.clock,
      signal,
      (timeoutSignal) => this.#admin.maxMessageBytes(topic, timeoutSignal),
    ).catch(() => Infinity);
    const producer = await this.#client.createProducer({
      topic: topic.name,
      // The broker redelivers a whole batch when one of its messages is not acknowledged.
      batchingEnabled: false,
      // The WebSocket service uses this hash, so a key has the same partition with both clients.
      hashingScheme: "JavaStringHash",
      messageRoutingMode: "RoundRobinDistribution",
    }).catch((cause) => {
      const reason = REFUSAL_BY_ERROR_NAME.find(([pattern]) => pattern.test(messageOf(cause)))?.[1];
      if (reason !== undefined) throw new TopicRefusal(reason, { cause });
      return rethrowWithStatus(cause);
    });
    let closing: Promise<void> | undefined;
    const close = (): Promise<void> => closing ??= closeQuietly(producer);
    return {
      send({ id, message }: NativeEncoded): void {
        const bytes = maxBytes === Infinity ? 0 : estimateStoredBytes(message);
        const confirmation = bytes <= maxBytes ? producer.send(message) : Promise.reject(
          new Error(
            `MessageTooBig: about ${bytes} bytes, limit ${maxBytes} (policy 'maxMessageSize')`,
          ),
        );
        confirmation.then(
          (messageId) => onAnswer(id, undefined, parseReceipt(String(messageId))),
          (error) => onAnswer(id, messageOf(error)),
        );
      },
      close,
      destroy: close,
    };
  }

  async openConsumer(setup: ConsumerSetup, { lost }: Dial): Promise<Consumer> {
    const consumer = await this.#client.subscribe({
      topic: setup.topic.name,
      subscription: setup.subscription,
      subscriptionType: setup.subscriptionType,
      subscriptionInitialPosition: setup.initialPosition === "earliest" ? "Earliest" : "Latest",
      // Without a receiver queue the client reads neither batches nor partitioned topics.
      receiverQueueSize: Math.max(1, setup.receiverQueueSize),
      nAckRedeliverTimeoutMs: REDELIVERY_DELAY_MS,
      ...(setup.name !== undefined && { consumerName: setup.name }),
    }).catch(rethrowWithStatus);
    return new NativeConsumer(consumer, setup.arrived, lost, {
      topic: setup.topic,
      context: this.#context,
      partitions: () => this.partitions(setup.topic),
    });
  }
}

/** Parses a message id, which the addon formats as `(ledger,entry,partition,index)`. */
function parseReceipt(id: string): Receipt | undefined {
  const [, ledger, entry, partition] = /\((\d+),(\d+),(-?\d+),/.exec(id) ?? [];
  if (ledger === undefined) return undefined;
  return { ledger: Number(ledger), entry: Number(entry), partition: Number(partition) };
}

/** A _permit_ is a request for one message. This consumer calls `receive` once for each permit. */
class NativeConsumer implements Consumer {
  permits = 0;
  readonly #consumer: PulsarClientConsumer;
  readonly #onArrival: ConsumerSetup["arrived"];
  readonly #onLost: Dial["lost"];
  readonly #closed: AbortController = new AbortController();
  /** Allows one `receive` at a time, because concurrent calls could resolve in either order. */
  #isReceiving = false;
  #closing: Promise<void> | undefined;

  constructor(
    consumer: PulsarClientConsumer,
    onArrival: ConsumerSetup["arrived"],
    onLost: Dial["lost"],
    outageSetup: Omit<OutageSetup, "closed" | "isConnected">,
  ) {
    this.#consumer = consumer;
    this.#onArrival = onArrival;
    this.#onLost = onLost;
    const isConnected = consumer.isConnected?.bind(consumer);
    if (isConnected === undefined) return;
    const watch = new OutageWatch({ ...outageSetup, closed: this.#closed.signal, isConnected });
    watch.run().catch((error) => this.#reportLoss(error));
  }

  permit(count: number): void {
    this.permits += count;
    if (!this.#isReceiving) this.#receiveWhilePermitted().catch((error) => this.#reportLoss(error));
  }

  acknowledge({ id }: PulsarReceived): void {
    this.#consumer.acknowledge(id as PulsarClientMessage).catch((error) => this.#reportLoss(error));
  }

  negativeAcknowledge({ id }: PulsarReceived): void {
    this.#consumer.negativeAcknowledge(id as PulsarClientMessage);
  }

  /** Resolves immediately, because the native client has no ping with which to await messages. */
  roundTrip(): Promise<void> {
    return Promise.resolve();
  }

  close(): Promise<void> {
    this.#closed.abort();
    return this.#closing ??= closeQuietly(this.#consumer);
  }

  destroy(): void {
    void this.close();
  }

  async #receiveWhilePermitted(): Promise<void> {
    this.#isReceiving = true;
    while (this.permits > 0) {
      // Pass no timeout, or each call would block one of the four threads in Node's thread pool.
      const message = await this.#consumer.receive();
      if (this.#closing !== undefined) return;
      this.permits--;
      this.#onArrival(toReceived(message));
    }
    this.#isReceiving = false;
  }

  #reportLoss(error: unknown): void {
    if (this.#closing === undefined) this.#onLost(asError(error));
  }
}

/** Bytes of framing per property, and per message including the metadata that the client adds. */
const PROPERTY_OVERHEAD_BYTES = 6;
const MESSAGE_OVERHEAD_BYTES = 64;

/** Estimates the size that a topic's limit applies to: the payload plus all metadata. */
function estimateStoredBytes(
  { data, properties = {}, partitionKey = "" }: NativeEncoded["message"],
): number {
  const entries = Object.entries(properties);
  const metadataBytes = new TextEncoder().encode(partitionKey + entries.flat().join(""));
  return data.length + metadataBytes.length + entries.length * PROPERTY_OVERHEAD_BYTES +
    MESSAGE_OVERHEAD_BYTES;
}

function toReceived(message: PulsarClientMessage): PulsarReceived {
  const idBytes = message.getMessageId?.().serialize();
  const decodedId = idBytes && readId(idBytes);
  const properties = message.getProperties();
  return {
    id: message,
    stored: decodedId,
    batch: decodedId?.batch,
    payload: new Uint8Array(message.getData()),
    properties,
    ...(hasDelay({ properties }) && { publishedAtMs: message.getPublishTimestamp?.() }),
    key: message.getPartitionKey() || undefined,
    redeliveryCount: message.getRedeliveryCount(),
  };
}

function rethrowWithStatus(cause: unknown): never {
  const text = messageOf(cause);
  const status = STATUS_BY_ERROR_NAME.find(([pattern]) => pattern.test(text))?.[1];
  throw status === undefined ? cause : new StatusError(status, text, { cause });
}

/** Ignores a failure. If the connection is lost, the broker has dropped the endpoint anyway. */
async function closeQuietly(endpoint: { close(): Promise<unknown> }): Promise<void> {
  await endpoint.close().catch(() => {});
}
