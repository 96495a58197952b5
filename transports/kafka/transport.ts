/**
 * The `Transport` of Kafka, which ties client, publisher, subscriptions and re-injection together.
 *
 * @module
 */

import {
  BabelQueueError,
  cannotOpen,
  type Capabilities,
  type DiagnoseOptions,
  type Finding,
  notOpen,
  type Outgoing,
  type Peeked,
  type PeekOptions,
  type PublishDelay,
  type PublishOutcome,
  type QueueSize,
  type SettlementPolicy,
  type SignalOptions,
  type SubscribeOptions,
  type Subscription,
  type Transport,
  type TransportContext,
  unlessAborted,
  watchCredentials,
  withDeprecatedCalls,
} from "@bq/core/transport";
import { currentOptions } from "./compat.ts";
import { assertTopic, findFaults, sizeOf, type TopicFinding, unread } from "./admin.ts";
import type {
  ConsumerEvents,
  IncomingRecord,
  KafkaClient,
  KafkaConsumer,
  KafkaReader,
} from "./client.ts";
import { adapted, BrokerConnection } from "./connection.ts";
import { diagnose } from "./diagnose.ts";
import { connectionError, whenReady } from "./errors.ts";
import { publishRecord, relatedTopic, topicOf } from "./message.ts";
import {
  type KafkaOptions,
  type ResolvedOptions,
  resolveOptions,
  writeOptions,
} from "./options.ts";
import { peekAt, positionOf } from "./peek.ts";
import { kafkaPolicy } from "./policy.ts";
import { CONFIRMED, outcomeOf, Publisher } from "./publisher.ts";
import { RecordDelivery } from "./record_delivery.ts";
import { SnapshotEnds } from "./snapshot_ends.ts";
import { KafkaSubscription } from "./subscription.ts";
import { retryTopic, workTopicOf } from "./tiers/choose_tier.ts";
import { Reinjections } from "./tiers/reinjector.ts";

/** The transport made by {@linkcode kafka}: it can count its queues and check their topics. */
export interface KafkaTransport extends Transport {
  /**
   * Counts a queue: what the group has not committed yet, and what waits on the tiers. In flight are
   * the records that this transport has not settled. Records that a transaction left behind count.
   */
  size(queue: string): Promise<QueueSize>;
  /**
   * Shows what the group has not committed yet, then what waits on the tiers, without joining a group:
   * of a work topic, a tier's topic or a dead-letter topic. A client of your own without a `reader`
   * has no such thing.
   *
   * @param queue Name of the queue.
   * @param options `max`: most messages to look at.
   */
  peek?(queue: string, options?: PeekOptions): AsyncIterable<Peeked>;
  /**
   * Looks for topics of queues that are missing or badly set.
   *
   * @param queues Names of the queues.
   * @returns The faults; empty when there is none.
   */
  check(...queues: readonly string[]): Promise<TopicFinding[]>;
}

/**
 * Makes a transport on Kafka.
 *
 * @param options A URL, or {@linkcode KafkaOptions}.
 * @returns The transport, to be handed to {@linkcode BabelQueue}.
 * @throws {BabelQueueError} `invalid_option`, naming option, value and bound.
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
export function kafka(options: string | KafkaOptions = {}): KafkaTransport {
  return withDeprecatedCalls(new OnKafka(resolveOptions(currentOptions(options))));
}

/** The parts of an open transport. */
interface Open {
  readonly context: TransportContext;
  readonly connection: BrokerConnection;
  readonly client: KafkaClient;
  readonly publisher: Publisher;
}

class OnKafka implements KafkaTransport {
  readonly name: string = "kafka";
  readonly capabilities: Capabilities;
  readonly policy: SettlementPolicy;
  readonly peek?: (queue: string, options?: PeekOptions) => AsyncIterable<Peeked>;
  readonly #options: ResolvedOptions;
  readonly #subscriptions: Set<KafkaSubscription> = new Set();
  readonly #checked: Set<string> = new Set();
  #reinjections: Reinjections | undefined;
  #opened: Open | undefined;
  #opening = false;
  #closed = false;

  constructor(options: ResolvedOptions) {
    this.#options = options;
    const given = options.client === undefined ? undefined : adapted(options.client);
    const { tiersMs } = options;
    this.policy = kafkaPolicy({ tiers: tiersMs.length > 0, tiersMs });
    const publishDelay: PublishDelay = tiersMs.length > 0
      ? { kind: "tiers", tiersMs }
      : { kind: "none", why: "no message can be delayed without 'retryTiersMs'" };
    this.capabilities = Object.freeze({
      headers: true,
      publishDelay,
      order: "key",
      keys: true,
      nativeCount: false,
      versionGate: true,
      leases: false,
      peek: given === undefined || given.reader !== undefined,
      size: true,
    });
    if (this.capabilities.peek) this.peek = (queue, options) => this.#peek(queue, options);
  }

  async open(context: TransportContext, options: SignalOptions = {}): Promise<void> {
    if (this.#closed || this.#opened !== undefined || this.#opening) {
      throw cannotOpen("Kafka", this.#closed);
    }
    options.signal?.throwIfAborted();
    this.#opening = true;
    let connection: BrokerConnection | undefined;
    try {
      const credentials = watchCredentials(this.#options.credentials, context);
      connection = await BrokerConnection.create({ ...this.#options, credentials }, context);
      await connection.open(options.signal);
      if (this.#closed) throw cannotOpen("Kafka", true);
      const { client } = connection;
      const publisher = new Publisher(client, context.clock, writeOptions(this.#options));
      this.#opened = { context, connection, client, publisher };
      if (this.#options.tiersMs.length > 0) {
        const setup = { broker: this.#options, connection, publisher, context };
        this.#reinjections = new Reinjections(setup, this.#options.reinject);
      }
    } catch (error) {
      // The retries of the client would keep the process alive.
      void connection?.close({ signal: AbortSignal.abort() }).catch(() => {});
      throw error;
    } finally {
      this.#opening = false;
    }
  }

  async publish(
    queue: string,
    messages: readonly Outgoing[],
    options: SignalOptions = {},
  ): Promise<readonly PublishOutcome[]> {
    const { context: { clock }, connection, publisher } = this.#use(`publish to '${queue}'`);
    const { tiersMs } = this.#options;
    const place = { topic: this.#topic(queue), tiersMs, nowMs: clock.now() };
    options.signal?.throwIfAborted();
    if (tiersMs.length > 0 && messages.some(({ delayMs = 0 }) => delayMs > 0)) {
      relatedTopic(queue, retryTopic(place.topic, tiersMs.length));
    }
    const records = messages.map((message) =>
      publishRecord(message, message.from && RecordDelivery.recordOf(message.from, this), place)
    );
    const continues = messages.every(({ from }) => from !== undefined);
    const results = await Promise.allSettled(publisher.write(records, options.signal, continues));
    return results.map((result, index) => {
      if (result.status === "fulfilled") return CONFIRMED;
      const outcome = outcomeOf(queue, records[index]!, result.reason);
      if (outcome.status === "uncertain") void connection.probe(outcome.error);
      return outcome;
    });
  }

  async subscribe(queue: string, options: SubscribeOptions): Promise<Subscription> {
    const { context, connection, client, publisher } = this.#use(`subscribe to '${queue}'`);
    const { groupId, tiersMs } = this.#options;
    const topic = this.#topic(queue);
    // A name that is too long with a tier behind it would only be met by the first retry.
    if (tiersMs.length > 0) relatedTopic(queue, retryTopic(topic, tiersMs.length));
    await assertTopic(client, queue, topic, context.clock);
    const ends = options.snapshot
      ? new SnapshotEnds(await unread(client, groupId, topic, queue, context.clock))
      : undefined;
    // A snapshot is read by a tool, which retries nothing.
    const reinjections = options.snapshot ? undefined : this.#reinjections;
    const subscription = new KafkaSubscription({
      connection,
      queue,
      topic,
      groupId,
      tiersMs,
      settings: this.#options,
      publisher,
      context,
      options,
      ends,
      owner: this,
      look: () => unread(client, groupId, topic, queue, context.clock, { skipLeaderless: !ends }),
      topicOf: (name) => this.#topic(name),
      consumer: (events) => this.#consumer(topic, events, client, context),
      onClose: async (closed) => {
        if (this.#subscriptions.delete(closed) && !options.snapshot) {
          await reinjections?.release(queue);
        }
      },
    });
    try {
      await subscription.start();
      this.#use(`subscribe to '${queue}'`);
    } catch (error) {
      await subscription.close();
      throw connectionError(`subscribe to '${queue}' in the group '${groupId}'`, error);
    }
    this.#subscriptions.add(subscription);
    // A snapshot reads a dead-letter topic, which has no retry tiers.
    if (options.snapshot) return subscription;
    reinjections?.acquire(queue);
    this.#warn(queue, client, context);
    return subscription;
  }

  async size(queue: string): Promise<QueueSize> {
    const { client, context: { clock } } = this.#use(`count '${queue}'`);
    const inFlight = (await this.#flushed(queue)).reduce((sum, one) => sum + one.inFlight, 0);
    const topic = this.#topic(queue);
    try {
      return await whenReady(clock, () => sizeOf(client, this.#options, topic, inFlight));
    } catch (error) {
      throw connectionError(`count '${queue}'`, error);
    }
  }

  async *#peek(queue: string, { max = 100, after }: PeekOptions = {}): AsyncIterable<Peeked> {
    const { client, context: { clock } } = this.#use(`peek at '${queue}'`);
    const topic = this.#topic(queue);
    const from = positionOf(queue, after);
    if (max <= 0) return;
    await this.#flushed(queue);
    let reader: KafkaReader | undefined;
    try {
      reader = await whenReady(clock, () => client.reader!());
      const inFlight = (record: IncomingRecord): boolean =>
        [...this.#subscriptions].some((one) => one.works(record));
      let seen = 0;
      for await (
        const peeked of peekAt(
          { client, reader, options: this.#options, clock, inFlight },
          topic,
          from,
        )
      ) {
        yield peeked;
        if (++seen >= max) return;
      }
    } catch (error) {
      throw connectionError(`peek at '${queue}'`, error);
    } finally {
      await reader?.close().catch(() => {});
    }
  }

  /** The subscriptions of a queue, once they have committed what is settled. */
  async #flushed(queue: string): Promise<KafkaSubscription[]> {
    const subscriptions = [...this.#subscriptions].filter((one) => one.queue === queue);
    await Promise.all(subscriptions.map((one) => one.flush()));
    return subscriptions;
  }

  async check(...queues: readonly string[]): Promise<TopicFinding[]> {
    const { client } = this.#use("check topics");
    const { tiersMs: retryTiersMs, prefix } = this.#options;
    return await findFaults(client, queues, { retryTiersMs, prefix });
  }

  async *queues({ signal }: SignalOptions = {}): AsyncIterable<string> {
    const doing = "list the queues";
    const { client, context: { clock } } = this.#use(doing);
    if (client.topics === undefined) {
      throw new BabelQueueError("unsupported", `Cannot ${doing}: the given client has no topics()`);
    }
    const asking = whenReady(clock, () => client.topics!()).catch((error) => {
      throw connectionError(doing, error);
    });
    const { prefix } = this.#options;
    for (const topic of await unlessAborted(asking, signal)) {
      // The topics of Kafka and of its tools begin with an underscore.
      const own = topic.startsWith(prefix) && topic !== prefix &&
        (prefix !== "" || !topic.startsWith("_"));
      if (own && workTopicOf(topic) === null) yield topic.slice(prefix.length);
    }
  }

  async diagnose(options: DiagnoseOptions): Promise<readonly Finding[]> {
    return await diagnose(this.#use("check topics").client, this.#options, options);
  }

  async close(options: SignalOptions = {}): Promise<void> {
    const opened = this.#opened;
    this.#closed = true;
    this.#opened = undefined;
    await Promise.allSettled([...this.#subscriptions].map((one) => one.close(options)));
    await this.#reinjections?.close(options.signal);
    if (opened === undefined) return;
    const { connection, publisher } = opened;
    await unlessAborted(publisher.drained(), options.signal, () => {});
    publisher.end();
    await connection.close(options);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #use(verb: string): Open {
    if (this.#opened !== undefined) return this.#opened;
    throw notOpen(verb, "Kafka", this.#closed);
  }

  #topic(queue: string): string {
    return topicOf(this.#options.prefix, queue);
  }

  #consumer(
    topic: string,
    events: ConsumerEvents,
    client: KafkaClient,
    { clock }: TransportContext,
  ): KafkaConsumer {
    return client.consumer({ ...this.#options, topics: [topic], clock, events });
  }

  /** Says once what is wrong with the topics of a queue that is worked on. Contract: K45. */
  #warn(queue: string, client: KafkaClient, context: TransportContext): void {
    const { tiersMs: retryTiersMs, prefix } = this.#options;
    if (this.#checked.has(queue)) return;
    this.#checked.add(queue);
    findFaults(client, [queue], { retryTiersMs, prefix, deadLetter: false }).then(
      (findings) => {
        for (const { message } of findings) {
          context.emit({ type: "warning", code: "topic", message });
        }
      },
      // A worker without the right to read settings still works.
      () => {},
    );
  }
}
