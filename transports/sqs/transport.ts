/**
 * The driver of Amazon SQS.
 *
 * @module
 */

import {
  type Book,
  defineTransport,
  type Driver,
  firstOf,
  type OpenOptions,
  optionsOfUrl,
  type QueueSize,
  type SignalOptions,
  type SizeOptions,
  type Transport,
  type TransportContext,
  urlAndOptions,
} from "@bq/core/transport";
import { createQueues, type CreateQueuesOptions, listQueues, sizeOf } from "./admin/admin.ts";
import { checkDeadLetterQueue, inspectQueue, limitedPromises } from "./receiving/queue_settings.ts";
import { useClient } from "./client.ts";
import { BrokerConnection } from "./connection.ts";
import { Copies } from "./receiving/copies.ts";
import { diagnose } from "./admin/diagnose.ts";
import { connectionError } from "./errors.ts";
import { isFifo } from "./publishing/fifo.ts";
import { SOURCE } from "./message.ts";
import { type ResolvedOptions, resolveOptions, type SqsOptions } from "./options.ts";
import { companionSupport, sqsCapabilities, sqsPolicy } from "./policy.ts";
import { Publisher } from "./publisher.ts";
import { originOf } from "./lambda/event.ts";
import { redeliverAfter, type RedeliverOptions, type Redelivery } from "./lambda/redelivery.ts";
import { type WaitingRecord, WaitingRecords } from "./lambda/waiting.ts";
import type { Receipt } from "./receiving/receipts.ts";
import { SqsSource, type TransportParts } from "./subscription.ts";
import { toolSupport } from "./admin/tool_support.ts";

/** What a look cannot keep. */
const REWRITE_CHANGES: string =
  "A copy keeps its attributes and its group, but has a new message id, sent time and receive " +
  "count, and no X-Ray header. The source queue of a dead letter goes into the attribute " +
  `'${SOURCE}' where there is room, so 'bq' can redrive it, and the AWS console only to a ` +
  "queue that you choose.";

/** The visibility timeout when neither the options nor the queue set one, in seconds. */
const DEFAULT_VISIBILITY = 30;

/** The transport made by {@linkcode sqs}: it can count its queues and create them. */
export interface SqsTransport extends Transport {
  /** Returns the approximate size of a queue. */
  size(queue: string, options?: SizeOptions | number): Promise<QueueSize>;
  /**
   * Creates queues for development and tests, each with its dead-letter queue and a redrive policy.
   * Call it on a transport that is open: after `connect()` of its client.
   *
   * @param queues Names; FIFO queues end with `.fifo`.
   * @param options The RedrivePolicy and the visibility timeout.
   * @throws {ConnectionError} when SQS refuses, for instance for an existing queue with other attributes.
   */
  createQueues(queues: readonly string[], options?: CreateQueuesOptions): Promise<void>;
  /**
   * Sets the time after which received messages are delivered again. `sqsLambda` delays retries with it.
   *
   * @param queue Their queue.
   * @param messages The receipt handle of each, and its delay in milliseconds. SQS takes at most 12 hours.
   * @throws {ConnectionError} when SQS has not confirmed one of them.
   * @internal Exported for the packages of this library.
   */
  redeliverAfter(
    queue: string,
    messages: readonly Redelivery[],
    options?: RedeliverOptions,
  ): Promise<void>;
  /**
   * Publishes a copy of each message that is near the `maxReceiveCount` of its standard queue
   * without having failed. `sqsLambda` uses it to keep such messages out of the dead-letter queue.
   *
   * @param messages Records of one queue, and their delays in milliseconds. SQS takes at most 15 minutes.
   * @returns True for each message that was copied, and so must be deleted.
   * @throws {ConnectionError} when the RedrivePolicy cannot be read.
   * @internal Exported for the packages of this library.
   */
  copyWaiting(messages: readonly WaitingRecord[], options?: SignalOptions): Promise<boolean[]>;
}

/**
 * Makes a transport on Amazon SQS.
 *
 * @param options A URL, or {@linkcode SqsOptions}.
 * @param more More options, when `options` is a URL. They override its query.
 * @returns The transport, for {@linkcode BabelQueue}.
 * @throws {BabelQueueError} `invalid_option` for an invalid option.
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
export function sqs(
  options: string | SqsOptions = {},
  more?: Omit<SqsOptions, "url"> | number,
): SqsTransport {
  const resolved = resolveOptions(urlAndOptions<SqsOptions>(options, more));
  const driver: Driver<TransportParts, Receipt> = {
    name: "sqs",
    title: "SQS",
    capabilities: sqsCapabilities(resolved),
    policy: sqsPolicy(),
    forCompanion: companionSupport(resolved),
    open: (context, life) => open(resolved, context, life),
    publish({ publisher, nativeMessages }, queue, messages, signal) {
      const withNatives = messages.map((outgoing) => ({
        outgoing,
        native: outgoing.from && nativeMessages.get(outgoing.from),
        ...originOf(outgoing.from),
      }));
      return publisher.publish(queue, withNatives, signal);
    },
    listen: (opened, book) => listen(resolved, opened, book),
    admin: {
      size: ({ connection }, queue, gaps) => sizeOf(connection, queue, gaps),
      queues: ({ connection }, signal) => listQueues(connection, signal),
      diagnose: ({ connection }, given) => diagnose(connection, given),
    },
    close: ({ connection }) => connection.close(),
  };
  const waiting = new WaitingRecords(resolved);
  return defineTransport(driver, (use) => ({
    forLooks: {
      rewriteChanges: REWRITE_CHANGES,
      caution: "The counts of SQS lag, so browsing can miss messages from the last minute.",
    },
    forTools: toolSupport(resolved, () => use("find the queues").connection),
    async copyWaiting(
      messages: readonly WaitingRecord[],
      { signal }: SignalOptions = {},
    ): Promise<boolean[]> {
      return await waiting.copy(use("copy waiting messages"), messages, signal);
    },
    async createQueues(queues: readonly string[], given: CreateQueuesOptions = {}): Promise<void> {
      await createQueues(use("create queues").connection, queues, given, resolved);
    },
    async redeliverAfter(
      queue: string,
      messages: readonly Redelivery[],
      given: RedeliverOptions = {},
    ): Promise<void> {
      await redeliverAfter(
        use(`delay messages of '${queue}'`, queue).connection,
        queue,
        messages,
        given,
      );
    },
  })) as SqsTransport;
}

async function open(
  options: ResolvedOptions,
  context: TransportContext,
  { signal, closed }: OpenOptions<Receipt>,
): Promise<TransportParts> {
  let connection: BrokerConnection | undefined;
  try {
    connection = new BrokerConnection(await useClient(options), context, options.prefix, closed);
    await firstOf(connection.open(), signal);
    const publisher = new Publisher(options, connection);
    const copies = new Copies(connection, publisher);
    return {
      connection,
      publisher,
      copies,
      nativeMessages: new WeakMap(),
      validatedSettings: new Set(),
    };
  } catch (error) {
    connection?.close();
    throw connectionError("connect to SQS", error);
  }
}

async function listen(
  options: ResolvedOptions,
  opened: TransportParts,
  book: Book<Receipt>,
): Promise<SqsSource> {
  const { connection, validatedSettings } = opened;
  const { queue, options: { snapshot, maxAttempts, deadLetterQueue } } = book;
  const attempts = snapshot ? undefined : maxAttempts;
  const settings = JSON.stringify([queue, attempts, deadLetterQueue]);
  const isNew = !validatedSettings.has(settings);
  const ofQueue = await inspectQueue(connection, queue, isNew ? attempts : undefined);
  if (deadLetterQueue && isNew) {
    await checkDeadLetterQueue(connection, deadLetterQueue, ofQueue?.redriveTarget);
  }
  validatedSettings.add(settings);
  const fifo = isFifo(queue, options);
  for (
    const [exception, message] of isNew ? limitedPromises(queue, fifo, ofQueue, book.options) : []
  ) {
    connection.context.emit({ type: "warning", code: "promiseLimited", exception, message });
  }
  return new SqsSource(book, {
    ...opened,
    fifo,
    maxReceiveCount: snapshot ? undefined : ofQueue?.maxReceiveCount,
    waitTime: options.waitTime,
    visibilityTimeout: options.visibilityTimeout ?? ofQueue?.visibilityTimeout ??
      DEFAULT_VISIBILITY,
    maxDeliveries: snapshot ? (await sizeOf(connection, queue)).ready : Infinity,
  });
}

/**
 * Makes a transport from a URL, for the `bq` command. It takes the same URL as {@linkcode sqs}.
 *
 * @param url The URL.
 * @returns The transport, not yet connected.
 * @throws {BabelQueueError} `invalid_option`. The message never contains a password.
 * @internal Exported for the packages of this library.
 *
 * @example A transport for a tool
 * ```ts
 * import { transportFromUrl } from "@bq/sqs";
 * import assert from "node:assert/strict";
 *
 * const transport = transportFromUrl("sqs://eu-central-1");
 * assert.equal(transport.name, "sqs");
 * await transport.close();
 * ```
 */
export function transportFromUrl(url: string): SqsTransport {
  return sqs(optionsOfUrl(url, {}).url);
}
