/**
 * Defines `sqs()`, the transport for Amazon SQS. `defineTransport` provides the life cycle that all
 * brokers share, and this file plugs in the SQS code for publishing, receiving, administration and
 * AWS Lambda.
 *
 * @module
 */

import {
  BabelQueueError,
  type Book,
  defineTransport,
  type Driver,
  type OpenOptions,
  type QueueSize,
  raceAbort,
  type SignalOptions,
  type SizeOptions,
  type Transport,
  type TransportContext,
  urlAndOptions,
} from "@bq/core/transport";
import {
  createQueues,
  type CreateQueuesOptions,
  listQueues,
  readQueueSize,
} from "./admin/admin.ts";
import { findLimitedGuarantees, inspectQueue } from "./receiving/queue_settings.ts";
import { createClientAdapter } from "./client.ts";
import { BrokerConnection } from "./connection.ts";
import { Copies } from "./receiving/copies.ts";
import { diagnose } from "./admin/diagnose.ts";
import { connectionError } from "./errors.ts";
import { DeadLetters } from "./publishing/dead_letters.ts";
import { checkKey, isFifo } from "./publishing/fifo.ts";
import { checkHeaders, SOURCE_QUEUE_ATTRIBUTE } from "./message.ts";
import { type ResolvedOptions, resolveOptions, type SqsOptions } from "./options.ts";
import { companionSupport, sqsCapabilities, sqsPolicy } from "./policy.ts";
import { Publisher } from "./publisher.ts";
import { deleteRecords } from "./lambda/deletion.ts";
import { originOf, type SqsRecord } from "./lambda/event.ts";
import { redeliverAfter, type RedeliverOptions, type Redelivery } from "./lambda/redelivery.ts";
import { type WaitingRecord, WaitingRecords } from "./lambda/waiting.ts";
import { LeaseLengths } from "./receiving/lease_lengths.ts";
import type { Receipt } from "./receiving/receipts.ts";
import { SqsSource, type TransportParts } from "./subscription.ts";
import { createToolSupport } from "./admin/tool_support.ts";

/** Browsing a queue receives and republishes its messages. This tells users what that changes. */
const BROWSING_SIDE_EFFECTS: string =
  "A republished message keeps its attributes and message group, but gets a new message id, " +
  "sent time and receive count, and loses the X-Ray header. SQS also forgets a dead letter's " +
  "source queue, so the AWS console can no longer redrive the message to its source: you must " +
  "name a destination. For redrives with 'bq', the source is saved in the attribute " +
  `'${SOURCE_QUEUE_ATTRIBUTE}', unless the message is too large or has too many attributes.`;

/** The visibility timeout to use if neither the options nor the queue provide one. */
const DEFAULT_VISIBILITY_SECONDS = 30;

/** The transport that {@linkcode sqs} returns. It can also count messages and create queues. */
export interface SqsTransport extends Transport {
  /** Returns the approximate size of a queue. */
  size(queue: string, options?: SizeOptions): Promise<QueueSize>;
  /**
   * Creates queues for development and tests, each with a dead-letter queue and a RedrivePolicy.
   * The transport must be open, so call the client's `connect()` first.
   *
   * A work queue gets the default retention, which is 4 days on SQS, and a new dead-letter queue
   * gets 14 days. An existing queue is not changed.
   *
   * @param queues The queue names. The name of a FIFO queue ends with `.fifo`.
   * @param options The RedrivePolicy's limit and the visibility timeout.
   * @throws {ConnectionError} if SQS refuses, for example because a queue already exists with
   *   different attributes.
   */
  createQueues(queues: readonly string[], options?: CreateQueuesOptions): Promise<void>;
  /**
   * Sets when received messages are delivered again. `sqsLambda` uses it to delay retries.
   *
   * @param queue The queue that the messages came from.
   * @param messages The receipt handles and delays. SQS allows a delay of at most 12 hours.
   * @throws {ConnectionError} if SQS does not confirm every change.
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
   * @param messages Records from one queue, with their delays. SQS allows at most 15 minutes.
   * @returns For each message, true if it was copied. Its original must then be deleted.
   * @throws {ConnectionError} if the RedrivePolicy cannot be read.
   * @internal Exported for the packages of this library.
   */
  copyWaiting(messages: readonly WaitingRecord[], options?: SignalOptions): Promise<boolean[]>;
  /**
   * Deletes messages of a Lambda event. `sqsLambda` uses it before it fails an invocation.
   *
   * @throws {ConnectionError} if SQS does not confirm every deletion.
   * @internal Exported for the packages of this library.
   */
  deleteRecords(records: readonly SqsRecord[], options?: SignalOptions): Promise<void>;
}

/**
 * Creates a transport for Amazon SQS.
 *
 * At startup, `runWorker` rejects if the credentials are wrong, the `ReceiveMessage` permission is
 * missing or the work queue does not exist. If the credentials stop working or the queue disappears
 * later, the worker retries for two minutes before `runWorker` rejects.
 *
 * While SQS is unreachable or throttles requests, the worker backs off, and publishes wait until
 * they time out. A publish that was sent but got no response throws `PublishUncertainError`. On a
 * FIFO queue, the transport first tries to resend it, because SQS deduplicates it. If a visibility
 * timeout expires during an outage, `ctx.signal` aborts and SQS redelivers the message.
 *
 * If the dead-letter queue is missing, dead letters go to the target of the queue's RedrivePolicy.
 * Without such a policy, the transport creates the dead-letter queue at the first dead letter.
 *
 * Dead letters are sent as new messages, so a redrive in the AWS console does not know their source
 * queue, and you must choose the destination. The same applies to messages that the `bq` command
 * has browsed.
 *
 * @param options A URL, or {@linkcode SqsOptions}.
 * @param more Additional options, if `options` is a URL. They override the URL's query.
 * @returns The transport, to pass to {@linkcode BabelQueue}.
 * @throws {BabelQueueError} `invalid_option` for an invalid option.
 *
 * @example A worker
 * ```ts ignore
 * import { BabelQueue } from "@bq/core";
 * import { sqs } from "@bq/sqs";
 *
 * const bq = new BabelQueue(sqs("sqs://eu-central-1"), { queue: "orders" });
 * bq.handle("urn:babel:orders:created", (order) => console.log(order.order_id));
 * await bq.run({ concurrency: 10 });
 * ```
 */
export function sqs(
  options?: string | SqsOptions,
  more?: Omit<SqsOptions, "url">,
): SqsTransport {
  const resolved = resolveOptions(urlAndOptions<SqsOptions>(options, more, {}));
  const driver: Driver<TransportParts, Receipt> = {
    name: "sqs",
    title: "SQS",
    capabilities: sqsCapabilities(resolved),
    policy: sqsPolicy(),
    forCompanion: companionSupport(resolved),
    checkHeaders(queue, headers, key) {
      checkHeaders(queue, headers);
      checkKey(queue, key, resolved);
    },
    open: (context, openOptions) => openTransport(resolved, context, openOptions),
    publish({ publisher, deadLetters, nativeMessages }, queue, messages, signal) {
      // A republished message inherits attributes from the SQS message of its delivery (`from`).
      // A worker keeps that SQS message in `nativeMessages`, and on Lambda `originOf` returns it.
      const sqsMessages = messages.map((outgoing) => ({
        outgoing,
        native: outgoing.from && nativeMessages.get(outgoing.from),
        ...originOf(outgoing.from),
      }));
      if (!messages.every(({ recordOf }) => recordOf !== undefined)) {
        return publisher.publish(queue, sqsMessages, signal);
      }
      // These are dead letters of pushed messages. Only Lambda's records come from an SQS queue.
      return Promise.all(sqsMessages.map((message) => {
        const { from } = message.outgoing;
        const source = originOf(from) && from?.queue;
        return deadLetters.write({ source, queue, message }, from, signal);
      }));
    },
    listen: (parts, book) => createSource(resolved, parts, book),
    admin: {
      size: ({ connection }, queue, reportGaps) => readQueueSize(connection, queue, reportGaps),
      queues: ({ connection }, signal) => listQueues(connection, signal),
      diagnose: ({ connection }, diagnoseOptions) => diagnose(connection, diagnoseOptions),
    },
    close: ({ connection }) => connection.close(),
  };
  const waitingRecords = new WaitingRecords(resolved);
  // `requireOpen` returns the transport's parts, or throws "Cannot <action>" if it is not open.
  return defineTransport(driver, (requireOpen) => ({
    // Notes for the user of a tool that browses a queue.
    forLooks: {
      rewriteChanges: BROWSING_SIDE_EFFECTS,
      caution: "SQS message counts lag behind, so browsing can miss messages from the last minute.",
    },
    forTools: createToolSupport(resolved, () => requireOpen("find the queues").connection),
    async copyWaiting(
      messages: readonly WaitingRecord[],
      { signal }: SignalOptions = {},
    ): Promise<boolean[]> {
      return await waitingRecords.copy(requireOpen("copy waiting messages"), messages, signal);
    },
    async createQueues(
      queues: readonly string[],
      queueOptions: CreateQueuesOptions = {},
    ): Promise<void> {
      await createQueues(requireOpen("create queues").connection, queues, queueOptions, resolved);
    },
    async deleteRecords(
      records: readonly SqsRecord[],
      deleteOptions: SignalOptions = {},
    ): Promise<void> {
      await deleteRecords(requireOpen("delete messages").connection, records, deleteOptions);
    },
    async redeliverAfter(
      queue: string,
      messages: readonly Redelivery[],
      redeliverOptions: RedeliverOptions = {},
    ): Promise<void> {
      await redeliverAfter(
        requireOpen(`delay messages in '${queue}'`, queue).connection,
        queue,
        messages,
        redeliverOptions,
      );
    },
  })) as SqsTransport;
}

async function openTransport(
  options: ResolvedOptions,
  context: TransportContext,
  { signal, closed }: OpenOptions<Receipt>,
): Promise<TransportParts> {
  assertNoErasedSettings(options);
  let connection: BrokerConnection | undefined;
  try {
    connection = new BrokerConnection(
      await createClientAdapter(options),
      context,
      options.prefix,
      closed,
    );
    await raceAbort(connection.open(), signal);
    const publisher = new Publisher(options, connection);
    const copies = new Copies(connection, publisher);
    return {
      connection,
      publisher,
      copies,
      deadLetters: new DeadLetters(options, connection, publisher),
      nativeMessages: new WeakMap(),
      validatedSettings: new Set(),
      leaseLengths: new LeaseLengths(context.clock),
    };
  } catch (error) {
    connection?.close();
    throw connectionError("connect to SQS", error);
  }
}

/**
 * Throws if an unset value in `clientOptions`, such as a missing environment variable, erases one of
 * the transport's settings. Restoring the setting could move a working program to another account.
 */
export function assertNoErasedSettings(options: ResolvedOptions): void {
  const overrides: Readonly<Record<string, unknown>> = { ...options.clientOptions };
  const erased = (["region", "endpoint", "credentials"] as const)
    .filter((name) => options[name] && name in overrides && !overrides[name]);
  if (erased.length === 0) return;
  throw new BabelQueueError(
    "invalid_option",
    "Cannot use option 'clientOptions': its unset values erase these settings of the transport: " +
      `${erased.join(", ")}. The AWS SDK would use its defaults instead, so requests could go to ` +
      "another address or account. Remove the unset keys from 'clientOptions'",
  );
}

/**
 * Reads a queue's settings, warns about any problems, and creates the source for a subscription.
 * `book` has the subscription's queue and options, and tracks its unsettled deliveries. A
 * `snapshot` subscription is for tools, and delivers only the messages that are already queued.
 */
async function createSource(
  options: ResolvedOptions,
  parts: TransportParts,
  book: Book<Receipt>,
): Promise<SqsSource> {
  const { connection, validatedSettings } = parts;
  const { queue, options: { snapshot, maxAttempts } } = book;
  const attemptsToCheck = snapshot ? undefined : maxAttempts;
  const settingsKey = JSON.stringify([queue, attemptsToCheck]);
  // A worker subscribes again after each pause, which must not repeat the warnings.
  const needsValidation = !validatedSettings.has(settingsKey);
  const queueSettings = await inspectQueue(
    connection,
    queue,
    needsValidation ? attemptsToCheck : undefined,
  );
  validatedSettings.add(settingsKey);
  const fifo = isFifo(queue, options);
  for (
    const [exception, message] of needsValidation
      ? findLimitedGuarantees(queue, fifo, queueSettings, book.options)
      : []
  ) {
    connection.context.emit({ type: "warning", code: "promiseLimited", exception, message });
  }
  return new SqsSource(book, {
    ...parts,
    fifo,
    maxReceiveCount: snapshot ? undefined : queueSettings?.maxReceiveCount,
    maxWaitSeconds: options.waitSeconds,
    visibilitySeconds: options.visibilitySeconds ?? queueSettings?.visibilitySeconds ??
      DEFAULT_VISIBILITY_SECONDS,
    // Every worker sets `keepsOrder`. Other subscribers may let a lease expire on purpose.
    mayLengthenLeases: book.options.keepsOrder === true && options.visibilitySeconds === undefined,
    maxDeliveries: snapshot ? (await readQueueSize(connection, queue)).ready : Infinity,
  });
}
