/**
 * The adapter for the native client, npm's `pulsar-client`.
 *
 * @module
 */

import { asError, messageOf, withTimeout } from "@bq/core/transport";
import type { Admin } from "./admin_api.ts";
import {
  type Adapter,
  type Answered,
  type Consumer,
  type ConsumerSetup,
  type Dial,
  type Encoded,
  type Producer,
  REDELIVERY_DELAY_MS,
} from "../client.ts";
import { FORBIDDEN, StatusError, TopicRefusal, UNAUTHORIZED } from "../errors.ts";
import { readId, type Receipt } from "./ids.ts";
import type { PulsarOutgoing, PulsarReceived } from "../message.ts";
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

/** The client's names of refusals, with the status that the WebSocket service gives for them. */
const REFUSALS: readonly (readonly [RegExp, number])[] = [
  [/InvalidConfiguration|InvalidUrl|InvalidTopicName/, 400],
  [/AuthenticationError/, UNAUTHORIZED],
  [/AuthorizationError/, FORBIDDEN],
  [/TopicNotFound/, 404],
  [/ConsumerBusy/, 409],
];

/** The client's names of the reasons for which a topic takes no producer. */
const TOPIC_REFUSALS = [
  [/IncompatibleSchema/, "schema"],
  [/QuotaExceededException/, "quota"],
  [/QuotaExceededError/, "quotaHold"],
  [/TopicTerminated/, "terminated"],
  [/ProducerBusy|ProducerFenced/, "producers"],
] as const;
/** Longest wait of a new producer for the size limit of its topic, in milliseconds. */
const LIMIT_TIMEOUT_MS = 2_000;

/** Adapts a native client. It reconnects by itself, and does not report that. */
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
    await this.#client.getPartitionsForTopic(topic.name).catch(withStatus);
  }

  async partitions(topic: Topic): Promise<number> {
    const names: readonly string[] = await this.#client.getPartitionsForTopic(topic.name).catch((
      error,
    ) => /TopicNotFound/.test(messageOf(error)) ? [] : withStatus(error));
    // A topic without partitions is listed under its own name.
    return names.includes(topic.name) ? 0 : names.length;
  }

  encode({ payload, properties, key, deliverAfterMs }: PulsarOutgoing, id: number): NativeEncoded {
    // The addon takes a Buffer, and runs only on platforms that have that class.
    const { Buffer } = globalThis as unknown as { Buffer: { from(bytes: Uint8Array): Uint8Array } };
    const message = {
      data: Buffer.from(payload),
      properties,
      ...(key === undefined ? {} : { partitionKey: key }),
      ...(deliverAfterMs === undefined ? {} : { deliverAfter: deliverAfterMs }),
    };
    return { id, message, length: payload.length };
  }

  async openProducer(topic: Topic, answered: Answered, { signal }: Dial): Promise<Producer> {
    // The client repeats a message that the topic's policy refuses until its timeout, and the others wait.
    const maxBytes = await withTimeout(
      LIMIT_TIMEOUT_MS,
      this.#context.clock,
      signal,
      (over) => this.#admin.maxMessageBytes(topic, over),
    ).catch(() => Infinity);
    const producer = await this.#client.createProducer({
      topic: topic.name,
      // The broker redelivers a whole batch when one of its messages is not acknowledged.
      batchingEnabled: false,
      // The WebSocket service uses this hash, so a key has the same partition with both clients.
      hashingScheme: "JavaStringHash",
      messageRoutingMode: "RoundRobinDistribution",
    }).catch((cause) => {
      const reason = TOPIC_REFUSALS.find(([name]) => name.test(messageOf(cause)))?.[1];
      if (reason !== undefined) throw new TopicRefusal(reason, { cause });
      return withStatus(cause);
    });
    let closing: Promise<void> | undefined;
    const close = (): Promise<void> => closing ??= closeQuietly(producer);
    return {
      send({ id, message }: NativeEncoded): void {
        const bytes = maxBytes === Infinity ? 0 : storedBytes(message);
        const sent = bytes <= maxBytes ? producer.send(message) : Promise.reject(
          new Error(
            `MessageTooBig: about ${bytes} bytes, limit ${maxBytes} (policy 'maxMessageSize')`,
          ),
        );
        sent.then(
          (stored) => answered(id, undefined, receiptOf(String(stored))),
          (error) => answered(id, messageOf(error)),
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
    }).catch(withStatus);
    return new NativeConsumer(consumer, setup.arrived, lost, {
      topic: setup.topic,
      context: this.#context,
      partitions: () => this.partitions(setup.topic),
    });
  }
}

/** The addon writes an id as `(ledger,entry,partition,index)`. */
function receiptOf(id: string): Receipt | undefined {
  const [, ledger, entry, partition] = /\((\d+),(\d+),(-?\d+),/.exec(id) ?? [];
  if (ledger === undefined) return undefined;
  return { ledger: Number(ledger), entry: Number(entry), partition: Number(partition) };
}

/** Calls `receive` once for each permit. */
class NativeConsumer implements Consumer {
  permits = 0;
  readonly #consumer: PulsarClientConsumer;
  readonly #arrived: ConsumerSetup["arrived"];
  readonly #lost: Dial["lost"];
  readonly #closed: AbortController = new AbortController();
  /** Two calls of `receive` at a time can end in either order. */
  #receiving = false;
  #closing: Promise<void> | undefined;

  constructor(
    consumer: PulsarClientConsumer,
    arrived: ConsumerSetup["arrived"],
    lost: Dial["lost"],
    outages: Omit<OutageSetup, "closed" | "isConnected">,
  ) {
    this.#consumer = consumer;
    this.#arrived = arrived;
    this.#lost = lost;
    const isConnected = consumer.isConnected?.bind(consumer);
    if (isConnected === undefined) return;
    const watch = new OutageWatch({ ...outages, closed: this.#closed.signal, isConnected });
    watch.run().catch((error) => this.#failed(error));
  }

  permit(count: number): void {
    this.permits += count;
    if (!this.#receiving) this.#receive().catch((error) => this.#failed(error));
  }

  acknowledge({ id }: PulsarReceived): void {
    this.#consumer.acknowledge(id as PulsarClientMessage).catch((error) => this.#failed(error));
  }

  negativeAcknowledge({ id }: PulsarReceived): void {
    this.#consumer.negativeAcknowledge(id as PulsarClientMessage);
  }

  /** The client has no ping. */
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

  async #receive(): Promise<void> {
    this.#receiving = true;
    while (this.permits > 0) {
      // With a timeout, each call would block one of the four threads of Node's pool.
      const message = await this.#consumer.receive();
      if (this.#closing !== undefined) return;
      this.permits--;
      this.#arrived(receivedOf(message));
    }
    this.#receiving = false;
  }

  #failed(error: unknown): void {
    if (this.#closing === undefined) this.#lost(asError(error));
  }
}

/** The framing of a property, and of a message with the metadata that the client adds, in bytes. */
const PROPERTY_OVERHEAD = 6;
const MESSAGE_OVERHEAD = 64;

/** The size that a topic's policy counts: the payload and all metadata. */
function storedBytes(
  { data, properties = {}, partitionKey = "" }: NativeEncoded["message"],
): number {
  const entries = Object.entries(properties);
  const text = new TextEncoder().encode(partitionKey + entries.flat().join(""));
  return data.length + text.length + entries.length * PROPERTY_OVERHEAD + MESSAGE_OVERHEAD;
}

function receivedOf(message: PulsarClientMessage): PulsarReceived {
  const id = message.getMessageId?.().serialize();
  const stored = id && readId(id);
  return {
    id: message,
    stored,
    batch: stored?.batch,
    payload: new Uint8Array(message.getData()),
    properties: message.getProperties(),
    key: message.getPartitionKey() || undefined,
    redeliveryCount: message.getRedeliveryCount(),
  };
}

function withStatus(cause: unknown): never {
  const text = messageOf(cause);
  const status = REFUSALS.find(([name]) => name.test(text))?.[1];
  throw status === undefined ? cause : new StatusError(status, text, { cause });
}

/** A close fails when the connection is lost; the broker has dropped the endpoint then. */
async function closeQuietly(endpoint: { close(): Promise<unknown> }): Promise<void> {
  await endpoint.close().catch(() => {});
}
