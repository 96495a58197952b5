/**
 * Defines `kafka()`, which assembles the client, the publisher, the subscriptions and the admin
 * functions into a transport.
 *
 * A queue is stored in its _work topic_. Kafka cannot delay a record, so if `retryTiersMs` is set,
 * retries and delayed messages wait in _retry tiers_: topics named `<topic>.retry.<n>`, each with
 * one fixed delay. A _re-injector_ moves the records to the work topic when they are due.
 *
 * @module
 */

import {
  BabelQueueError,
  type Book,
  type Capabilities,
  defineTransport,
  type Driver,
  isRepublished,
  mayOutliveGroup,
  Once,
  type Outgoing,
  type Peeked,
  type PeekOptions,
  type PublishOutcome,
  publishUnrefused,
  purposeOf,
  type QueueSize,
  raceAbort,
  type SizeOptions,
  toHex,
  type Transport,
  type TransportContext,
  urlAndOptions,
  watchCredentials,
} from "@bq/core/transport";
import { assertTopic, checkTopicsWith, countQueue, type TopicFinding } from "./admin/admin.ts";
import type { IncomingRecord, KafkaReader, OutgoingRecord } from "./client.ts";
import { adaptClient, BrokerConnection } from "./connection.ts";
import { DeadLetterTopics } from "./dead_letter_topics.ts";
import { diagnose } from "./admin/diagnose.ts";
import { isProducerStartFailure, toConnectionError, whenReady } from "./errors.ts";
import type { ReceivedBatch } from "./groups/partition_state.ts";
import { buildPublishRecord, checkDerivedTopicName, toTopicName } from "./message.ts";
import {
  type KafkaOptions,
  type ResolvedOptions,
  resolveOptions,
  withOptionsOfUrl,
} from "./options.ts";
import { parseCursor, peekAt } from "./admin/peek.ts";
import { kafkaPolicy } from "./policy.ts";
import { Publisher } from "./publisher.ts";
import { RecordDelivery } from "./records/record_delivery.ts";
import { KafkaSource, type SourceSetup } from "./subscription.ts";
import { retryTopic, workTopicOf } from "./tiers/choose_tier.ts";
import { refusalsOfAbsentGroups } from "./tiers/absent_groups.ts";
import { addressedGroupOf, copyForHeaderOf } from "./tiers/copy_for.ts";
import { Reinjections } from "./tiers/reinjector.ts";
import { toolSupport } from "./admin/tool_support.ts";

/** The transport that {@linkcode kafka} returns. It can also count queues and check topics. */
export interface KafkaTransport extends Transport {
  /**
   * Counts the records of a queue that the group has not committed, and those on the retry tiers.
   * `inFlight` counts the records that this transport has received and not settled. The counts come
   * from offsets, so they include transaction markers and aborted records.
   *
   * Records that have finished but are not yet committed count too. Like `peek`, this fails while a
   * partition has no leader.
   */
  size(queue: string, options?: SizeOptions): Promise<QueueSize>;
  /**
   * Browses the records that the group has not committed, then those on the retry tiers, without
   * joining a group. It works on a work topic, a retry tier or a dead-letter topic. Absent if your
   * own client has no `reader`.
   *
   * @param queue Name of the queue.
   * @param options `max`: the maximum number of messages.
   */
  peek?(queue: string, options?: PeekOptions): AsyncIterable<Peeked>;
  /**
   * Checks that each queue's work topic, retry tiers and dead-letter topic exist and have safe
   * settings. Returns the problems, or an empty array if there are none.
   */
  check(...queues: readonly string[]): Promise<TopicFinding[]>;
}

/**
 * Creates a Kafka transport.
 *
 * The query of the URL takes `ssl`, `sasl` (the mechanism), `group`, `prefix`, `tiers`
 * (milliseconds, separated by commas) and `reinject_group`.
 *
 * @param options A URL, or {@linkcode KafkaOptions}.
 * @param more More options, when `options` is a URL. They override its query.
 * @returns The transport, for {@linkcode BabelQueue}.
 * @throws {BabelQueueError} `invalid_option` for an invalid option.
 *
 * @example A worker that retries
 * ```ts ignore
 * import { BabelQueue } from "@bq/core";
 * import { DEFAULT_RETRY_TIERS_MS, kafka } from "@bq/kafka";
 *
 * const transport = kafka({
 *   url: "kafka://localhost:9092",
 *   retryTiersMs: DEFAULT_RETRY_TIERS_MS,
 * });
 * const bq = new BabelQueue(transport, { queue: "orders", maxAttempts: 5 });
 * bq.handle("urn:babel:orders:created", (order) => console.log(order.order_id));
 * await bq.run({ concurrency: 6 });
 * ```
 */
export function kafka(
  options?: string | KafkaOptions,
  more?: Omit<KafkaOptions, "url">,
): KafkaTransport {
  const userOptions = withOptionsOfUrl(urlAndOptions(options, more, {}));
  const resolved = resolveOptions(userOptions);
  const { client, prefix, tiersMs } = resolved;
  const canPeek = client === undefined || adaptClient(client).reader !== undefined;
  const driver: Driver<OpenState, ReceivedBatch> = {
    name: "kafka",
    title: "Kafka",
    capabilities: buildCapabilities(tiersMs, canPeek),
    policy: kafkaPolicy({ tiers: tiersMs.length > 0, tiersMs }),
    // The companion (timers and scheduled jobs) needs each queue's topic, and the header that
    // addresses a record to this consumer group only.
    forCompanion: {
      prefix,
      fullNameOf: (queue) => toTopicName(prefix, queue),
      copyFor: (queue) => copyForHeaderOf({ topic: prefix + queue, groupId: resolved.groupId }),
    },
    checkName: (queue) => void toTopicName(prefix, queue),
    open: (context, { signal, closed }) => connect(resolved, context, signal, closed),
    publish,
    listen,
    admin: {
      size,
      ...(canPeek && { peek }),
      queues,
      diagnose: ({ connection }, request) => diagnose(connection.client, resolved, request),
    },
    async close({ publisher, connection }, signal) {
      // Each batch waits for the previous one, so a publish that the caller did not await is often
      // still unsent. Let it finish before disconnecting.
      await publisher.close(signal);
      await connection.close({ signal });
    },
  };
  return defineTransport(driver, (getOpenState) => ({
    // Tells tools that browse a queue what changes when they rewrite a message.
    forLooks: {
      rewriteChanges:
        "A republished message keeps its key and headers, but has a new offset and timestamp.",
    },
    forTools: toolSupport(
      resolved,
      /* isDefaultGroup */ userOptions.groupId === undefined,
      () => getOpenState("inspect the topics").connection.client,
    ),
    check: async (...names: readonly string[]) =>
      await checkTopicsWith(getOpenState("check topics").connection.client, names, {
        retryTiersMs: tiersMs,
        prefix,
      }),
  })) as KafkaTransport;
}

/** The state of an open transport, which `defineTransport` passes to the driver's functions. */
interface OpenState extends SourceSetup {
  /** The queues whose topics `warnAboutTopics` has already checked. */
  readonly checkedQueues: Once;
  readonly closed: AbortSignal;
}

function buildCapabilities(tiersMs: readonly number[], canPeek: boolean): Capabilities {
  return Object.freeze(
    {
      headers: true,
      publishDelay: tiersMs.length > 0
        ? { kind: "tiers", tiersMs }
        : { kind: "none", why: "no message can be delayed without 'retryTiersMs'" },
      order: "key",
      keys: true,
      nativeCount: false,
      versionGate: true,
      leases: false,
      peek: canPeek,
      size: true,
    } satisfies Capabilities,
  );
}

async function connect(
  options: ResolvedOptions,
  context: TransportContext,
  signal: AbortSignal,
  closed: AbortSignal,
): Promise<OpenState> {
  const credentials = watchCredentials(options.credentials, context);
  const connection = await BrokerConnection.create({ ...options, credentials }, context);
  try {
    await connection.open(signal);
  } catch (error) {
    // Otherwise the client would go on retrying, which keeps the process alive.
    void connection.close({ signal: AbortSignal.abort() }).catch(() => {});
    throw error;
  }
  const publisher = new Publisher(connection.client, context.clock, options.writeOptions);
  const reinjections = options.tiersMs.length > 0
    ? new Reinjections({ broker: options, connection, publisher, context }, options.reinject)
    : undefined;
  return {
    options,
    context,
    connection,
    publisher,
    deadLetterTopics: new DeadLetterTopics(connection.client),
    reinjections,
    sources: new Set(),
    // Identifies this transport in the metadata of its offset commits.
    holder: toHex(context.bytes(6)),
    warned: new Once(),
    checkedQueues: new Once(),
    closed,
  };
}

/** Throws if the queue's topic name becomes too long with the suffix of its last retry tier. */
function assertTierNamesFit({ prefix, tiersMs }: ResolvedOptions, queue: string): void {
  if (tiersMs.length > 0) checkDerivedTopicName(queue, retryTopic(prefix + queue, tiersMs.length));
}

async function publish(
  state: OpenState,
  queue: string,
  messages: readonly Outgoing[],
  signal: AbortSignal | undefined,
): Promise<readonly PublishOutcome[]> {
  const { options, context: { clock }, connection, publisher } = state;
  if (messages.some(({ delayMs = 0 }) => delayMs > 0)) assertTierNamesFit(options, queue);
  const target = { topic: options.prefix + queue, tiersMs: options.tiersMs, nowMs: clock.now() };
  const records = messages.map((message) =>
    buildPublishRecord(
      message,
      message.from && RecordDelivery.recordOf(message.from, state),
      target,
      purposeOf(queue, message),
    )
  );
  const areAllCopies = messages.every((message) => isRepublished(purposeOf(queue, message)));
  const send = (accepted: readonly OutgoingRecord[]): Promise<readonly PublishOutcome[]> =>
    publisher.publish(queue, accepted, signal, areAllCopies);
  const groupIds = messages.map((message, index) =>
    mayOutliveGroup(purposeOf(queue, message)) ? addressedGroupOf(records[index]!) : undefined
  );
  const outcomes = groupIds.every((groupId) => groupId === undefined)
    ? await send(records)
    : await publishUnrefused(
      records,
      await refusalsOfAbsentGroups(connection.client, target.topic, groupIds),
      send,
    );
  // If a write is in doubt or no producer could start, check whether any broker still answers.
  for (const outcome of outcomes) {
    if (outcome.status === "confirmed") continue;
    if (outcome.status === "failed" && !isProducerStartFailure(outcome.error)) continue;
    void connection.probe(outcome.error);
    break;
  }
  return outcomes;
}

/** Starts a subscription. `book` has its queue and options, and tracks its unsettled deliveries. */
async function listen(state: OpenState, book: Book<ReceivedBatch>): Promise<KafkaSource> {
  const { options, connection, context: { clock } } = state;
  const { queue } = book;
  assertTierNamesFit(options, queue);
  await connection.probeOnFailure(
    assertTopic(connection.client, queue, options.prefix + queue, clock),
  );
  const source = new KafkaSource(book, state);
  await source.start();
  // A snapshot subscription reads a dead-letter topic, which has no retry tiers to check.
  if (!book.options.snapshot) void warnAboutTopics(state, queue);
  return source;
}

/**
 * Warns about a consumed queue's missing or misconfigured topics, once per queue. For example, a
 * tier needs `LogAppendTime` and a retention above the longest delay. Contract: K45.
 */
async function warnAboutTopics(state: OpenState, queue: string): Promise<void> {
  const { options: { tiersMs: retryTiersMs, prefix }, connection, context, checkedQueues } = state;
  if (!checkedQueues.first(queue)) return;
  // A worker on a dead-letter topic makes no request for settings unless it has tiers to check.
  if (retryTiersMs.length === 0 && (prefix + queue).endsWith(".dlq")) return;
  const topicOptions = { retryTiersMs, prefix, deadLetter: false };
  // Errors are ignored, because a worker does not need permission to read topic settings.
  const findings = await checkTopicsWith(connection.client, [queue], topicOptions).catch(() => []);
  for (const { message } of findings) context.emit({ type: "warning", code: "topic", message });
}

/** Commits what this transport has settled on a queue, and returns the queue's subscriptions. */
async function flushCommits({ sources }: OpenState, queue: string): Promise<KafkaSource[]> {
  const queueSources = [...sources].filter((source) => source.queue === queue);
  await Promise.all(queueSources.map((source) => source.flushCommits()));
  return queueSources;
}

async function size(state: OpenState, queue: string, reportGaps?: boolean): Promise<QueueSize> {
  const { options, connection: { client }, context: { clock } } = state;
  const sources = await flushCommits(state, queue);
  const inFlight = sources.reduce((sum, { buffer }) => sum + buffer.inFlight, 0);
  try {
    return await whenReady(
      clock,
      () => countQueue(client, options, options.prefix + queue, inFlight, reportGaps),
    );
  } catch (error) {
    throw toConnectionError(`count '${queue}'`, error);
  }
}

async function* peek(
  state: OpenState,
  queue: string,
  { max = 100, after, "~skipThrottled": skipThrottled = false }: PeekOptions,
): AsyncIterable<Peeked> {
  const { options, connection: { client }, context: { clock }, closed } = state;
  const position = parseCursor(queue, after);
  if (max <= 0) return;
  await flushCommits(state, queue);
  // `isInFlight` is true if the subscription has received the record and not yet settled it.
  const isInFlight = (record: IncomingRecord): boolean =>
    [...state.sources].some(({ buffer }) => buffer.isInFlight(record));
  let reader: KafkaReader | undefined;
  try {
    reader = await whenReady(clock, () => client.reader!());
    const setup = { client, reader, options, clock, closed, skipThrottled, inFlight: isInFlight };
    let count = 0;
    for await (const peeked of peekAt(setup, options.prefix + queue, position)) {
      yield peeked;
      count++;
      if (count >= max) return;
    }
  } catch (error) {
    throw toConnectionError(`peek at '${queue}'`, error);
  } finally {
    await reader?.close().catch(() => {});
  }
}

async function* queues(state: OpenState, signal: AbortSignal | undefined): AsyncIterable<string> {
  const { options: { prefix }, connection: { client }, context: { clock } } = state;
  const action = "list the queues";
  if (client.topics === undefined) {
    throw new BabelQueueError(
      "unsupported",
      `Cannot ${action}: the given client has no topics() method`,
    );
  }
  const listing = whenReady(clock, () => client.topics!()).catch((error) => {
    throw toConnectionError(action, error);
  });
  for (const topic of await raceAbort(listing, signal)) {
    // Without a prefix, skip the topics of Kafka and its tools, which begin with an underscore.
    const isInNamespace = topic.startsWith(prefix) && topic !== prefix &&
      (prefix !== "" || !topic.startsWith("_"));
    // `workTopicOf` returns null unless the topic is a retry tier.
    if (isInNamespace && workTopicOf(topic) === null) yield topic.slice(prefix.length);
  }
}
