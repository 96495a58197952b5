/**
 * The driver of Kafka: it ties client, publisher, sources and re-injection together.
 *
 * @module
 */

import {
  BabelQueueError,
  type Book,
  type Capabilities,
  defineTransport,
  type Driver,
  firstOf,
  Once,
  optionsOfUrl,
  type Outgoing,
  type Peeked,
  type PeekOptions,
  type PublishOutcome,
  type QueueSize,
  type SizeOptions,
  toHex,
  type Transport,
  type TransportContext,
  watchCredentials,
} from "@bq/core/transport";
import { currentOptions } from "./compat.ts";
import { assertTopic, findFaults, sizeOf, type TopicFinding } from "./admin/admin.ts";
import type { IncomingRecord, KafkaReader } from "./client.ts";
import { adapted, BrokerConnection } from "./connection.ts";
import { diagnose } from "./admin/diagnose.ts";
import { connectionError, isProducerStartFailure, whenReady } from "./errors.ts";
import type { ReceivedBatch } from "./groups/partition_state.ts";
import { publishRecord, relatedTopic, topicOf } from "./message.ts";
import { type KafkaOptions, type ResolvedOptions, resolveOptions } from "./options.ts";
import { peekAt, positionOf } from "./admin/peek.ts";
import { kafkaPolicy } from "./policy.ts";
import { Publisher } from "./publisher.ts";
import { RecordDelivery } from "./records/record_delivery.ts";
import { KafkaSource, type SourceSetup } from "./subscription.ts";
import { retryTopic, workTopicOf } from "./tiers/choose_tier.ts";
import { copyForHeaderOf } from "./tiers/copy_for.ts";
import { Reinjections } from "./tiers/reinjector.ts";
import { toolSupport } from "./admin/tool_support.ts";

/** The transport made by {@linkcode kafka}: it can count its queues and check their topics. */
export interface KafkaTransport extends Transport {
  /**
   * Counts the records of a queue that the group has not committed, and those on the retry tiers.
   * `inFlight` counts the records that this transport has received and not settled. The counts come
   * from offsets, so they include transaction markers and aborted records.
   */
  size(queue: string, options?: SizeOptions | number): Promise<QueueSize>;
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
   * Checks that the topics of queues exist and have safe settings.
   *
   * @param queues Names of the queues.
   * @returns The problems; empty if there are none.
   */
  check(...queues: readonly string[]): Promise<TopicFinding[]>;
}

/**
 * Makes a transport on Kafka.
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
 * const bq = new BabelQueue(transport, { queue: "orders", maxAttempts: 5, deadLetter: true });
 * bq.handle("urn:babel:orders:created", (order) => console.log(order.order_id));
 * await bq.run({ concurrency: 6 });
 * ```
 */
export function kafka(
  options: string | KafkaOptions = {},
  more?: Omit<KafkaOptions, "url"> | number,
): KafkaTransport {
  const named = currentOptions(options, more);
  const resolved = resolveOptions(named);
  const { client, prefix, tiersMs } = resolved;
  const canPeek = client === undefined || adapted(client).reader !== undefined;
  const driver: Driver<Open, ReceivedBatch> = {
    name: "kafka",
    title: "Kafka",
    capabilities: capabilitiesOf(tiersMs, canPeek),
    policy: kafkaPolicy({ tiers: tiersMs.length > 0, tiersMs }),
    forCompanion: {
      prefix,
      fullNameOf: (queue) => topicOf(prefix, queue),
      copyFor: (queue) => copyForHeaderOf({ topic: prefix + queue, groupId: resolved.groupId }),
    },
    checkName: (queue) => void topicOf(prefix, queue),
    open: (context, { signal }) => connect(resolved, context, signal),
    publish,
    listen,
    admin: {
      size,
      ...(canPeek && { peek }),
      queues,
      diagnose: ({ connection }, given) => diagnose(connection.client, resolved, given),
    },
    async close({ publisher, connection }, signal) {
      // A batch waits for the one before it, so a publish that nobody awaits is often still unsent here.
      await publisher.close(signal);
      await connection.close({ signal });
    },
  };
  return defineTransport(driver, (use) => ({
    forLooks: {
      rewriteChanges: "A copy keeps its key and headers, but has a new offset and timestamp.",
    },
    forTools: toolSupport(
      resolved,
      named.groupId === undefined,
      () => use("inspect the topics").connection.client,
    ),
    check: async (...names: readonly string[]) =>
      await findFaults(use("check topics").connection.client, names, {
        retryTiersMs: tiersMs,
        prefix,
      }),
  })) as KafkaTransport;
}

/** The parts of an open transport. */
interface Open extends SourceSetup {
  /** The queues whose topics were checked. */
  readonly checked: Once;
}

function capabilitiesOf(tiersMs: readonly number[], peek: boolean): Capabilities {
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
      peek,
      size: true,
    } satisfies Capabilities,
  );
}

async function connect(
  options: ResolvedOptions,
  context: TransportContext,
  signal: AbortSignal,
): Promise<Open> {
  const credentials = watchCredentials(options.credentials, context);
  const connection = await BrokerConnection.create({ ...options, credentials }, context);
  try {
    await connection.open(signal);
  } catch (error) {
    // The retries of the client would keep the process alive.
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
    reinjections,
    sources: new Set(),
    holder: toHex(context.bytes(6)),
    warned: new Once(),
    checked: new Once(),
  };
}

/** Refuses a name that is too long with a tier behind it. */
function assertTierNames({ prefix, tiersMs }: ResolvedOptions, queue: string): void {
  if (tiersMs.length > 0) relatedTopic(queue, retryTopic(prefix + queue, tiersMs.length));
}

async function publish(
  open: Open,
  queue: string,
  messages: readonly Outgoing[],
  signal: AbortSignal | undefined,
): Promise<readonly PublishOutcome[]> {
  const { options, context: { clock }, connection, publisher } = open;
  if (messages.some(({ delayMs = 0 }) => delayMs > 0)) assertTierNames(options, queue);
  const place = { topic: options.prefix + queue, tiersMs: options.tiersMs, nowMs: clock.now() };
  const records = messages.map((message) =>
    publishRecord(message, message.from && RecordDelivery.recordOf(message.from, open), place)
  );
  const continues = messages.every(({ from }) => from !== undefined);
  const outcomes = await publisher.publish(queue, records, signal, continues);
  for (const outcome of outcomes) {
    if (outcome.status === "confirmed") continue;
    if (outcome.status === "failed" && !isProducerStartFailure(outcome.error)) continue;
    void connection.probe(outcome.error);
    break;
  }
  return outcomes;
}

async function listen(open: Open, book: Book<ReceivedBatch>): Promise<KafkaSource> {
  const { options, connection, context: { clock } } = open;
  const { queue } = book;
  assertTierNames(options, queue);
  await connection.probeOnFailure(
    assertTopic(connection.client, queue, options.prefix + queue, clock),
  );
  const source = new KafkaSource(book, open);
  await source.start();
  // A snapshot reads a dead-letter topic, which has no retry tiers.
  if (!book.options.snapshot) void warnOfFaults(open, queue);
  return source;
}

/** Says once what is wrong with the topics of a queue that is worked on. Contract: K45. */
async function warnOfFaults(open: Open, queue: string): Promise<void> {
  const { options: { tiersMs: retryTiersMs, prefix }, connection, context, checked } = open;
  if (!checked.first(queue)) return;
  const needs = { retryTiersMs, prefix, deadLetter: false };
  // A worker without the right to read settings still works.
  const findings = await findFaults(connection.client, [queue], needs).catch(() => []);
  for (const { message } of findings) context.emit({ type: "warning", code: "topic", message });
}

/** Returns the sources of a queue, once they have committed what is settled. */
async function flushed({ sources }: Open, queue: string): Promise<KafkaSource[]> {
  const own = [...sources].filter((source) => source.queue === queue);
  await Promise.all(own.map((source) => source.committed()));
  return own;
}

async function size(open: Open, queue: string, gaps?: boolean): Promise<QueueSize> {
  const { options, connection: { client }, context: { clock } } = open;
  const sources = await flushed(open, queue);
  const inFlight = sources.reduce((sum, { buffer }) => sum + buffer.inFlight, 0);
  try {
    return await whenReady(
      clock,
      () => sizeOf(client, options, options.prefix + queue, inFlight, gaps),
    );
  } catch (error) {
    throw connectionError(`count '${queue}'`, error);
  }
}

async function* peek(
  open: Open,
  queue: string,
  { max = 100, after }: PeekOptions,
): AsyncIterable<Peeked> {
  const { options, connection: { client }, context: { clock } } = open;
  const from = positionOf(queue, after);
  if (max <= 0) return;
  await flushed(open, queue);
  const inFlight = (record: IncomingRecord): boolean =>
    [...open.sources].some(({ buffer }) => buffer.works(record));
  let reader: KafkaReader | undefined;
  try {
    reader = await whenReady(clock, () => client.reader!());
    const setup = { client, reader, options, clock, inFlight };
    let seen = 0;
    for await (const peeked of peekAt(setup, options.prefix + queue, from)) {
      yield peeked;
      if (++seen >= max) return;
    }
  } catch (error) {
    throw connectionError(`peek at '${queue}'`, error);
  } finally {
    await reader?.close().catch(() => {});
  }
}

async function* queues(open: Open, signal: AbortSignal | undefined): AsyncIterable<string> {
  const { options: { prefix }, connection: { client }, context: { clock } } = open;
  const doing = "list the queues";
  if (client.topics === undefined) {
    throw new BabelQueueError("unsupported", `Cannot ${doing}: the given client has no topics()`);
  }
  const asking = whenReady(clock, () => client.topics!()).catch((error) => {
    throw connectionError(doing, error);
  });
  for (const topic of await firstOf(asking, signal)) {
    // The topics of Kafka and of its tools begin with an underscore.
    const own = topic.startsWith(prefix) && topic !== prefix &&
      (prefix !== "" || !topic.startsWith("_"));
    if (own && workTopicOf(topic) === null) yield topic.slice(prefix.length);
  }
}

/**
 * Makes a transport from a URL, for the `bq` command. It takes the same URL as {@linkcode kafka}.
 *
 * @param url The URL.
 * @returns The transport, not yet connected.
 * @throws {BabelQueueError} `invalid_option`. The message never contains a password.
 * @internal Exported for the packages of this library.
 *
 * @example A transport for a tool
 * ```ts
 * import { transportFromUrl } from "@bq/kafka";
 * import assert from "node:assert/strict";
 *
 * const transport = transportFromUrl("kafka://localhost:9092?group=billing&tiers=5000,60000");
 * assert.equal(transport.name, "kafka");
 * await transport.close();
 * ```
 */
export function transportFromUrl(url: string): KafkaTransport {
  return kafka(optionsOfUrl(url, {}).url);
}
