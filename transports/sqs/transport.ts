/**
 * The transport on Amazon SQS.
 *
 * @module
 */

import {
  assertQueueName,
  cannotOpen,
  type Capabilities,
  type Delivery,
  type DiagnoseOptions,
  type Finding,
  notOpen,
  type Outgoing,
  type PublishOutcome,
  type QueueSize,
  type SettlementPolicy,
  type SignalOptions,
  type SubscribeOptions,
  type Subscription,
  type Transport,
  type TransportContext,
  unlessAborted,
} from "@bq/core/transport";
import {
  checkDeadLetterQueue,
  createQueues,
  type CreateQueuesOptions,
  inspectQueue,
  listQueues,
  sizeOf,
} from "./admin.ts";
import { type ReceivedMessage, useClient } from "./client.ts";
import { BrokerConnection } from "./connection.ts";
import { diagnose } from "./diagnose.ts";
import { connectionError } from "./errors.ts";
import { isFifo } from "./fifo.ts";
import { type ResolvedOptions, resolveOptions, type SqsOptions } from "./options.ts";
import { sqsCapabilities, sqsPolicy } from "./policy.ts";
import { Publisher } from "./publisher.ts";
import { SqsSubscription } from "./subscription.ts";

/** The visibility time-out when neither the options nor the queue set one, in seconds. */
const DEFAULT_VISIBILITY = 30;

/** The transport made by {@linkcode sqs}: it can count its queues and create them. */
export interface SqsTransport extends Transport {
  /** Returns the approximate size of a queue. */
  size(queue: string): Promise<QueueSize>;
  /**
   * Creates queues for development and tests, each with its dead-letter queue and a redrive policy.
   * Call it on a transport that is open: after `connect()` of its client.
   *
   * @param queues Names; FIFO queues end with `.fifo`.
   * @param options The RedrivePolicy and the visibility time-out.
   * @throws {ConnectionError} when SQS refuses, for instance for an existing queue with other attributes.
   */
  createQueues(queues: readonly string[], options?: CreateQueuesOptions): Promise<void>;
}

/** The parts of an open transport. */
interface Open {
  readonly connection: BrokerConnection;
  readonly publisher: Publisher;
}

/**
 * Makes a transport on Amazon SQS.
 *
 * @param options A URL, or {@linkcode SqsOptions}.
 * @returns The transport, for {@linkcode BabelQueue}.
 * @throws {BabelQueueError} `invalid_option`, naming option, value and bound.
 *
 * @example A worker
 * ```ts
 * import { BabelQueue } from "@bq/core";
 * import { sqs } from "@bq/sqs";
 *
 * const bq = new BabelQueue(sqs("sqs://eu-central-1"), { queue: "orders", deadLetter: true });
 * bq.handle("urn:babel:orders:created", (order) => console.log(order.order_id));
 * // await bq.run({ concurrency: 10 });
 * await bq.close();
 * ```
 */
export function sqs(options: string | SqsOptions = {}): SqsTransport {
  return new OnSqs(resolveOptions(typeof options === "string" ? { url: options } : options));
}

class OnSqs implements SqsTransport {
  readonly name: string = "sqs";
  readonly capabilities: Capabilities;
  readonly policy: SettlementPolicy = sqsPolicy();
  readonly #options: ResolvedOptions;
  readonly #subscriptions: Set<SqsSubscription> = new Set();
  readonly #natives: WeakMap<Delivery, ReceivedMessage> = new WeakMap();
  readonly #closing: AbortController = new AbortController();
  #opening = false;
  #open: Open | undefined;

  constructor(options: ResolvedOptions) {
    this.#options = options;
    this.capabilities = sqsCapabilities(options);
  }

  async open(context: TransportContext, options: SignalOptions = {}): Promise<void> {
    const closing = this.#closing.signal;
    if (closing.aborted || this.#opening) throw cannotOpen("SQS", closing.aborted);
    options.signal?.throwIfAborted();
    this.#opening = true;
    let connection: BrokerConnection | undefined;
    try {
      const client = await useClient(this.#options);
      connection = new BrokerConnection(client, context, this.#options.prefix, closing);
      await unlessAborted(unlessAborted(connection.open(), options.signal), closing);
      this.#open = { connection, publisher: new Publisher(this.#options, connection) };
    } catch (error) {
      this.#opening = false;
      connection?.close();
      throw connectionError("connect to SQS", error);
    }
  }

  async publish(
    queue: string,
    messages: readonly Outgoing[],
    options: SignalOptions = {},
  ): Promise<readonly PublishOutcome[]> {
    const { publisher } = this.#opened(`publish to '${queue}'`);
    const withNatives = messages.map((outgoing) => ({
      outgoing,
      native: outgoing.from && this.#natives.get(outgoing.from),
    }));
    return await publisher.publish(queue, withNatives, options.signal);
  }

  async subscribe(queue: string, options: SubscribeOptions): Promise<Subscription> {
    const open = this.#opened(`subscribe to '${queue}'`);
    assertQueueName(queue);
    const { snapshot, maxAttempts, deadLetterQueue } = options;
    const ofQueue = await inspectQueue(open.connection, queue, snapshot ? undefined : maxAttempts);
    if (deadLetterQueue) await checkDeadLetterQueue(open.connection, deadLetterQueue);
    const maxDeliveries = snapshot ? (await sizeOf(open.connection, queue)).ready : Infinity;
    const { visibilityTimeout = ofQueue ?? DEFAULT_VISIBILITY } = this.#options;
    const subscription = new SqsSubscription({
      ...open,
      queue,
      fifo: isFifo(queue, this.#options),
      options,
      waitTime: this.#options.waitTime,
      visibilityTimeout,
      maxDeliveries,
      natives: this.#natives,
      onClose: (closed) => this.#subscriptions.delete(closed),
    });
    this.#subscriptions.add(subscription);
    return subscription;
  }

  async size(queue: string): Promise<QueueSize> {
    const open = this.#opened(`count '${queue}'`);
    assertQueueName(queue);
    return await sizeOf(open.connection, queue);
  }

  async *queues({ signal }: SignalOptions = {}): AsyncIterable<string> {
    yield* listQueues(this.#opened("list the queues").connection, signal);
  }

  async diagnose(options: DiagnoseOptions): Promise<readonly Finding[]> {
    return await diagnose(this.#opened("check the queues").connection, options);
  }

  async createQueues(queues: readonly string[], options: CreateQueuesOptions = {}): Promise<void> {
    await createQueues(this.#opened("create queues").connection, queues, options, this.#options);
  }

  async close(options: SignalOptions = {}): Promise<void> {
    await Promise.allSettled([...this.#subscriptions].map((one) => one.close(options)));
    this.#closing.abort();
    this.#open?.connection.close();
    this.#open = undefined;
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #opened(doing: string): Open {
    if (this.#open !== undefined) return this.#open;
    throw notOpen(doing, "SQS", this.#closing.signal.aborted);
  }
}
