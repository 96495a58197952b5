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
import { createQueues, type CreateQueuesOptions, lookAt, sizeOf } from "./admin.ts";
import { type ReceivedMessage, useClient } from "./client.ts";
import { BrokerConnection } from "./connection.ts";
import { connectionError } from "./errors.ts";
import { isFifo } from "./fifo.ts";
import { type ResolvedOptions, resolveOptions, type SqsOptions } from "./options.ts";
import { sqsCapabilities, sqsPolicy } from "./policy.ts";
import { Publishers } from "./publishers.ts";
import type { QueueUrls } from "./queue_urls.ts";
import { SqsSubscription } from "./subscription.ts";

/** How long a message is hidden where neither options nor queue say it, in seconds. */
const DEFAULT_VISIBILITY = 30;

/** The transport made by {@linkcode sqs}: it can count its queues and create them. */
export interface SqsTransport extends Transport {
  /** Counts a queue as well as SQS knows, which is roughly; a dead-letter queue is a queue like any other. */
  size(queue: string): Promise<QueueSize>;
  /**
   * Creates queues for development and tests, each with its dead-letter queue and a redrive policy.
   * Call it on a transport that is open: after `connect()` of its client.
   *
   * @param queues Names; FIFO queues end with `.fifo`.
   * @param options How they are created.
   */
  createQueues(queues: readonly string[], options?: CreateQueuesOptions): Promise<void>;
}

/** What there is while it is open. */
interface Open {
  readonly context: TransportContext;
  readonly connection: BrokerConnection;
  readonly urls: QueueUrls;
  readonly publishers: Publishers;
}

/**
 * Makes a transport on Amazon SQS.
 *
 * @param options A URL, or {@linkcode SqsOptions}.
 * @returns The transport, to be handed to {@linkcode BabelQueue}.
 * @throws {BabelQueueError} `invalid_option`, naming option, value and bound.
 *
 * @example A worker
 * ```ts ignore
 * import { BabelQueue } from "@bq/core";
 * import { sqs } from "@bq/sqs";
 *
 * const bq = new BabelQueue(sqs("sqs://eu-central-1"), { queue: "orders", deadLetter: true });
 * bq.handle("urn:babel:orders:created", (order) => console.log(order.order_id));
 * await bq.run({ concurrency: 10 });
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
      connection = new BrokerConnection(await useClient(this.#options), context);
      await unlessAborted(unlessAborted(connection.open(), options.signal), closing);
      const publishers = new Publishers(this.#options, connection, context);
      this.#open = { context, connection, urls: publishers.urls, publishers };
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
    const { publishers } = this.#opened(`publish to '${queue}'`);
    const continuing = messages.map((outgoing) => ({
      outgoing,
      native: outgoing.from && this.#natives.get(outgoing.from),
    }));
    return await publishers.publish(queue, continuing, options.signal);
  }

  async subscribe(queue: string, options: SubscribeOptions): Promise<Subscription> {
    const open = this.#opened(`subscribe to '${queue}'`);
    assertQueueName(queue);
    const { snapshot, maxAttempts } = options;
    const known = await lookAt(open, queue, snapshot ? undefined : maxAttempts, open.context);
    const budget = snapshot ? (await sizeOf(open, queue)).ready : Infinity;
    const { visibilityTimeout = known.visibilityTimeout ?? DEFAULT_VISIBILITY } = this.#options;
    const subscription = new SqsSubscription({
      ...open,
      queue,
      fifo: isFifo(queue, this.#options),
      options,
      waitTime: this.#options.waitTime,
      visibilityTimeout,
      budget,
      natives: this.#natives,
      write: (to, record, signal) => open.publishers.write(to, record, signal),
      onClose: (closed) => this.#subscriptions.delete(closed),
    });
    this.#subscriptions.add(subscription);
    return subscription;
  }

  async size(queue: string): Promise<QueueSize> {
    const open = this.#opened(`count '${queue}'`);
    assertQueueName(queue);
    return await sizeOf(open, queue);
  }

  async createQueues(queues: readonly string[], options: CreateQueuesOptions = {}): Promise<void> {
    await createQueues(this.#opened("create queues"), queues, options, this.#options);
  }

  async close(options: SignalOptions = {}): Promise<void> {
    await Promise.allSettled([...this.#subscriptions].map((one) => one.close(options)));
    this.#closing.abort();
    const { connection, publishers } = this.#open ?? {};
    this.#open = undefined;
    publishers?.close();
    connection?.close();
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #opened(doing: string): Open {
    if (this.#open !== undefined) return this.#open;
    throw notOpen(doing, "SQS", this.#closing.signal.aborted);
  }
}
