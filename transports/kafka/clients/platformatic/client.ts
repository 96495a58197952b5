/**
 * Implements `KafkaClient` on `@platformatic/kafka`: connecting, writing, and querying topics and
 * groups. `consumer.ts` has the group member, and `internals.ts` the patches to the library.
 *
 * @module
 */

import {
  closedError,
  raceAbort,
  refuseOption,
  type SignalOptions,
  systemClock,
  type TlsOptions,
  withTimeout,
} from "@bq/core/transport";
// @ts-ignore: the client is optional, so its types may be missing
import type { Admin, ClusterMetadata, Producer } from "@platformatic/kafka";
import { Buffer } from "node:buffer";
import type {
  ConsumerSetup,
  KafkaClient,
  KafkaConsumer,
  KafkaReader,
  NewTopic,
  OutgoingRecord,
  PartitionCommit,
  PartitionRange,
  RangeOptions,
  WriteOptions,
} from "../../client.ts";
import { CLIENT_ID, REQUEST_TIMEOUT_MS } from "../../client.ts";
import {
  InDoubtError,
  isExistingTopic,
  isUnknownTopic,
  NoLeaderError,
  NotYetError,
  PartialWriteError,
  provesNothingWritten,
} from "../../errors.ts";
import { keyOf, LEADERLESS, Partitioner } from "../../records/partitions.ts";
import { EARLIEST, LATEST, PlatformaticMember } from "./consumer.ts";
import {
  type ClassicGroup,
  type GroupMember,
  NOT_A_CLASSIC_GROUP,
  unassignedTopicsOf,
} from "../../groups/members.ts";
import {
  ClientTracker,
  enableRawFetches,
  failAtDeletedTopics,
  followLeaders,
  load,
  newProtocolMembers,
  openReader,
  watchWrites,
  writtenPartitions,
} from "./internals.ts";
import type { ResourceConfigs, TopicCommits, TopicOffsets } from "./responses.ts";
import { replicationFactorOf } from "../replication.ts";

/**
 * Options for {@linkcode platformaticClient}. They are passed to `@platformatic/kafka` unchanged,
 * for example `sasl`, `tls` and `connectTimeout`.
 */
export interface PlatformaticOptions {
  /** The brokers, as `host:port`. */
  readonly bootstrapBrokers: readonly string[];
  /**
   * Uses an idempotent producer, so that the broker drops a batch that is sent twice.
   *
   * @default {true}
   */
  readonly idempotent?: boolean;
  /** The TLS options. Pass `{}` to enable TLS with the defaults. */
  readonly tls?: TlsOptions;
  /** Any other option of `@platformatic/kafka`. */
  readonly [option: string]: unknown;
}

const TOPIC_RESOURCE_TYPE = 2;
const BROKER_RESOURCE_TYPE = 4;
/** The library requires a group id for every consumer. Readers never join this group. */
const READER_GROUP_ID = "babelqueue-reader";
/** The library's default for `requestTimeout`. */
const LIBRARY_REQUEST_TIMEOUT_MS = 30_000;
/** A write's timeout, as a multiple of the request timeout. */
const WRITE_TIMEOUT_FACTOR = 3;

/**
 * Creates a client that uses `@platformatic/kafka`. The transport owns it and closes it.
 *
 * @param options The options for `@platformatic/kafka`.
 * @returns The value for the option `client`.
 *
 * @example Use `@platformatic/kafka` instead of kafkajs
 * ```ts ignore
 * import { kafka, platformaticClient } from "@bq/kafka";
 *
 * const client = platformaticClient({ bootstrapBrokers: ["localhost:9092"] });
 * const bq = new BabelQueue(kafka({ client }), { queue: "orders" });
 * ```
 */
export function platformaticClient(options: PlatformaticOptions): KafkaClient {
  return new Platformatic(options);
}

/**
 * Creates its producer and admin client on first use. If a call to the producer fails or a write
 * times out, the producer is _retired_: it is closed, and the next write creates a new producer.
 */
class Platformatic implements KafkaClient {
  readonly #options: PlatformaticOptions;
  readonly #partitioner: Partitioner = new Partitioner();
  readonly #pendingCloses: Set<Promise<void>> = new Set();
  readonly #clients: ClientTracker = new ClientTracker();
  /** For each write in progress, the partitions that may have stored a failed attempt's records. */
  readonly #inDoubtByWrite: Set<Set<string>> = new Set();
  #isClosed = false;
  #producer: Promise<Producer> | undefined;
  #admin: Promise<Admin> | undefined;

  constructor(options: PlatformaticOptions) {
    this.#options = options;
  }

  async connect(): Promise<void> {
    this.#isClosed = false;
    await (await this.#getAdmin()).metadata({ topics: [], forceUpdate: true });
  }

  /** Writes with a timeout, because a write that never finishes would block its topic forever. */
  async send(records: readonly OutgoingRecord[], options: WriteOptions = {}): Promise<void> {
    if (this.#isClosed) throw closedError("write to Kafka", "the client is closed");
    this.#producer ??= this.#createProducer();
    const producerPromise = this.#producer;
    const producer = await producerPromise;
    const timeoutMs = WRITE_TIMEOUT_FACTOR *
      Number(this.#options["requestTimeout"] ?? LIBRARY_REQUEST_TIMEOUT_MS);
    const write = (): Promise<void> => this.#write(producerPromise, producer, records, options);
    await withTimeout(timeoutMs, systemClock, undefined, write, () => {
      this.#retire(producerPromise, producer);
      return new Error(`the client has not ended the write within ${timeoutMs} ms`);
    });
  }

  /** Writes records. Throws a `PartialWriteError` if the outcome may differ between them. */
  async #write(
    producerPromise: Promise<Producer>,
    producer: Producer,
    records: readonly OutgoingRecord[],
    { compression }: WriteOptions,
  ): Promise<void> {
    const failures = new Map<OutgoingRecord, unknown>();
    const inDoubtKeys = new Set<string>();
    this.#inDoubtByWrite.add(inDoubtKeys);
    try {
      const topics = [...new Set(records.map(({ topic }) => topic))];
      let batch = this.#prepareBatch(records, await producer.metadata({ topics }));
      if (batch.leaderless.size > 0) {
        // The cached metadata may predate a new leader.
        batch = this.#prepareBatch(records, await producer.metadata({ topics, forceUpdate: true }));
      }
      for (const [record, error] of batch.leaderless) failures.set(record, error);
      const codecOption = compression === undefined ? {} : { compression };
      if (batch.messages.length > 0) {
        // `acks: -1` waits for all in-sync replicas.
        await producer.send({ messages: batch.messages, acks: -1, ...codecOption } as never).catch(
          (error: unknown) => {
            // Even if the error reports a refusal, a record may have been stored: an earlier
            // attempt may have succeeded, or the refusal may concern another partition. Such
            // records get an `InDoubtError`.
            const storedKeys = writtenPartitions(error);
            const errorIfInDoubt = inDoubtKeys.size > 0 && provesNothingWritten(error)
              ? new InDoubtError(error)
              : error;
            // If every record failed in the same way, the plain error is enough.
            if (storedKeys.size === 0 && failures.size === 0 && errorIfInDoubt === error) {
              throw error;
            }
            batch.records.forEach((record, index) => {
              const key = keyOf(batch.messages[index]!);
              if (!storedKeys.has(key)) {
                failures.set(record, inDoubtKeys.has(key) ? errorIfInDoubt : error);
              }
            });
            // After a failure, the producer's sequence numbers may no longer match the broker's.
            this.#retire(producerPromise, producer);
          },
        );
      }
    } catch (error) {
      this.#retire(producerPromise, producer);
      throw error;
    } finally {
      this.#inDoubtByWrite.delete(inDoubtKeys);
    }
    if (failures.size > 0) throw new PartialWriteError(failures);
  }

  /** Closes `producer`. The promise identifies it, so that a newer producer is left in place. */
  #retire(producerPromise: Promise<Producer>, producer: Producer): void {
    if (this.#producer === producerPromise) this.#producer = undefined;
    this.#closeInBackground(producer);
  }

  /** Picks each record's partition, and converts the record to the library's message format. */
  #prepareBatch(records: readonly OutgoingRecord[], metadata: ClusterMetadata): PreparedBatch {
    const leaderless = new Map<OutgoingRecord, unknown>();
    const sendable: OutgoingRecord[] = [];
    const messages = records.flatMap((record) => {
      const { topic, key, value, headers, timestampMs } = record;
      const { partitions = [], partitionsCount = 1 } = metadata.topics.get(topic) ?? {};
      const hasLeader = (partition: number): boolean =>
        partitions[partition]?.leader !== LEADERLESS;
      const partition = this.#partitioner.pick(topic, key, partitionsCount, hasLeader);
      if (!hasLeader(partition)) {
        leaderless.set(record, new NoLeaderError("write to", { topic, partition }));
        return [];
      }
      sendable.push(record);
      return [{
        topic,
        partition,
        timestamp: BigInt(timestampMs),
        headers: new Map(headers.map(([name, text]) => [Buffer.from(name), toBuffer(text)])),
        // An omitted key or value is written as null, which differs from an empty one.
        ...(key === null ? {} : { key: toBuffer(key) }),
        ...(value === null ? {} : { value: toBuffer(value) }),
      }];
    });
    return { messages, records: sendable, leaderless };
  }

  consumer(setup: ConsumerSetup): KafkaConsumer {
    const { sessionTimeoutMs, rebalanceTimeoutMs } = setup;
    if (rebalanceTimeoutMs < sessionTimeoutMs) {
      const requirement =
        `at least sessionTimeoutMs (${sessionTimeoutMs}) when using @platformatic/kafka`;
      refuseOption("rebalanceTimeoutMs", rebalanceTimeoutMs, requirement);
    }
    return new PlatformaticMember(this.#sharedOptions(), setup, this.#clients);
  }

  async reader(): Promise<KafkaReader> {
    if (this.#isClosed) throw closedError("read from Kafka", "the client is closed");
    const module = await load();
    const options = { ...this.#sharedOptions(), groupId: READER_GROUP_ID, retries: 1 };
    const consumer = this.#clients.add(module, new module.Consumer(options as never));
    enableRawFetches(consumer, module);
    return await openReader(consumer, async () => {
      await consumer.close(true).catch(() => {});
      this.#clients.delete(consumer);
    });
  }

  async topics(): Promise<readonly string[]> {
    return await (await this.#getAdmin()).listTopics();
  }

  async partitions(topics: readonly string[]): Promise<ReadonlyMap<string, number>> {
    const admin = await this.#getAdmin();
    const counts = new Map<string, number>();
    // Query the topics one by one, because a combined request fails if any topic is missing.
    for (const topic of new Set(topics)) {
      const { length } = await this.#fetchPartitions(admin, topic);
      if (length > 0) counts.set(topic, length);
    }
    return counts;
  }

  async replicas(topic: string): Promise<number | undefined> {
    return replicationFactorOf(await this.#fetchPartitions(await this.#getAdmin(), topic));
  }

  async ranges(
    topic: string,
    { skipLeaderless = false }: RangeOptions = {},
  ): Promise<readonly PartitionRange[]> {
    const admin = await this.#getAdmin();
    const partitionInfos = await this.#fetchPartitions(admin, topic);
    const firstLeaderless = partitionInfos.findIndex(({ leader }) => leader === LEADERLESS);
    if (firstLeaderless !== -1 && !skipLeaderless) {
      throw new NotYetError(
        `Cannot inspect partition ${firstLeaderless} of '${topic}': it has no leader`,
      );
    }
    const ledPartitions = [...partitionInfos.keys()].filter((partition) =>
      partitionInfos[partition]!.leader !== LEADERLESS
    );
    if (ledPartitions.length === 0) return [];
    const fetchOffsetsAt = async (timestamp: bigint): Promise<Map<number, bigint>> => {
      const partitions = ledPartitions.map((partitionIndex) => ({ partitionIndex, timestamp }));
      const responses: readonly TopicOffsets[] = await admin.listOffsets({
        topics: [{ name: topic, partitions }],
      });
      // The result has one entry per node.
      return new Map(
        responses.flatMap(({ partitions }) =>
          partitions.map(({ partitionIndex, offset }) => [partitionIndex, offset] as const)
        ),
      );
    };
    const lows = await fetchOffsetsAt(EARLIEST);
    const highs = await fetchOffsetsAt(LATEST);
    return ledPartitions.map((partition) => {
      const first = lows.get(partition);
      const next = highs.get(partition);
      if (first !== undefined && next !== undefined) return { partition, low: first, high: next };
      throw new NotYetError(
        `Cannot inspect partition ${partition} of '${topic}': no broker returned its offsets`,
      );
    });
  }

  async committed(groupId: string, topic: string): Promise<ReadonlyMap<number, bigint>> {
    const commits = await this.commits(groupId, topic);
    return new Map(commits.map(({ partition, offset }) => [partition, offset]));
  }

  async commits(groupId: string, topic: string): Promise<readonly PartitionCommit[]> {
    const admin = await this.#getAdmin();
    const [group] = await admin.listConsumerGroupOffsets({ groups: [groupId] });
    const topics: readonly TopicCommits[] = group?.topics ?? [];
    const partitions = topics.find(({ name }) => name === topic)?.partitions ?? [];
    return partitions
      .filter(({ committedOffset }) => committedOffset >= 0n)
      .map(({ partitionIndex: partition, committedOffset: offset, metadata }) => ({
        topic,
        partition,
        offset,
        metadata: metadata ?? "",
      }));
  }

  async members(groupId: string): Promise<readonly (readonly string[])[]> {
    return (await this.#describeMembers(groupId)).map(({ topics }) => topics);
  }

  async clientIds(groupId: string): Promise<readonly string[]> {
    return (await this.#describeMembers(groupId)).flatMap(({ clientId }) => clientId ?? []);
  }

  async unassignedTopics(groupId: string): Promise<readonly string[] | undefined> {
    return unassignedTopicsOf(await this.#describeClassicGroup(groupId));
  }

  /** Describes a group's members, whether it uses the classic protocol or the KIP-848 protocol. */
  async #describeMembers(groupId: string): Promise<readonly GroupMember[]> {
    const { state, members } = await this.#describeClassicGroup(groupId);
    if (state === NOT_A_CLASSIC_GROUP) {
      return await newProtocolMembers(await this.#getAdmin(), groupId);
    }
    return members.map(({ clientId, subscribed }) => ({ clientId, topics: subscribed }));
  }

  async #describeClassicGroup(groupId: string): Promise<ClassicGroup> {
    const admin = await this.#getAdmin();
    const group = (await admin.describeGroups({ groups: [groupId] })).get(groupId);
    const members = [...group?.members.values() ?? []].map((
      { clientId, metadata, assignments },
    ) => ({
      clientId,
      subscribed: metadata?.topics ?? [],
      assigned: [...assignments?.values() ?? []]
        .filter(({ partitions }) => partitions.length > 0)
        .map(({ topic }) => topic),
    }));
    return { state: group?.state, members };
  }

  async configs(
    topics: readonly string[],
  ): Promise<ReadonlyMap<string, ReadonlyMap<string, string>>> {
    const admin = await this.#getAdmin();
    const resources = topics.map((resourceName) => ({
      resourceType: TOPIC_RESOURCE_TYPE,
      resourceName,
    }));
    const results: readonly ResourceConfigs[] = await admin.describeConfigs({ resources } as never);
    return new Map(results.map(({ resourceName, configs }) => [
      resourceName,
      new Map(configs.map(({ name, value }) => [name, value ?? ""])),
    ]));
  }

  async brokerIds(): Promise<readonly number[]> {
    const admin = await this.#getAdmin();
    return [...(await admin.metadata({ topics: [], forceUpdate: true })).brokers.keys()];
  }

  async brokerSetting(brokerId: number, name: string): Promise<string | undefined> {
    const admin = await this.#getAdmin();
    const resources = [{ resourceType: BROKER_RESOURCE_TYPE, resourceName: `${brokerId}` }];
    const [result]: readonly ResourceConfigs[] = await admin.describeConfigs(
      { resources } as never,
    );
    return result?.configs.find((setting) => setting.name === name)?.value ?? undefined;
  }

  async createTopics(topics: readonly NewTopic[]): Promise<void> {
    const admin = await this.#getAdmin();
    // -1 selects the broker's default.
    for (const { topic, partitions = -1, replicas = -1, configs } of topics) {
      await admin.createTopics({
        topics: [topic],
        partitions,
        replicas,
        configs: Object.entries(configs).map(([name, value]) => ({ name, value })),
      }).catch((error: unknown) => {
        // Another process may have created the topic since the caller found it missing.
        if (!isExistingTopic(error)) throw error;
      });
    }
  }

  async close({ signal }: SignalOptions = {}): Promise<void> {
    this.#isClosed = true;
    const producer = this.#producer;
    const admin = this.#admin;
    this.#producer = undefined;
    this.#admin = undefined;
    const closeGracefully = async (): Promise<void> => {
      for (const clientPromise of [producer, admin]) {
        const client = await clientPromise?.catch(() => undefined);
        if (client !== undefined) this.#closeInBackground(client);
      }
      await Promise.all(this.#pendingCloses);
    };
    await raceAbort(closeGracefully(), signal, () => {});
    this.#clients.destroy();
  }

  /** Fetches a topic's partitions, bypassing the cache. Returns `[]` if the topic is missing. */
  async #fetchPartitions(
    admin: Admin,
    topic: string,
  ): Promise<readonly { readonly leader: number; readonly replicas?: readonly number[] }[]> {
    try {
      const metadata = await admin.metadata({ topics: [topic], forceUpdate: true, retries: 0 });
      return metadata.topics.get(topic)?.partitions ?? [];
    } catch (error) {
      if (isUnknownTopic(error)) return [];
      throw error;
    }
  }

  #sharedOptions(): Record<string, unknown> {
    const { idempotent: _, ...options } = this.#options;
    return { clientId: CLIENT_ID, autocreateTopics: false, ...options };
  }

  async #createProducer(): Promise<Producer> {
    const module = await load();
    const idempotent = this.#options.idempotent ?? true;
    // `timeout` is how long the broker may take for a write. The library's default is 5 s.
    const options = { timeout: REQUEST_TIMEOUT_MS, ...this.#sharedOptions(), idempotent };
    const producer = new module.Producer(options as never);
    watchWrites(module, producer, (partition) => {
      // The hook cannot tell which write a request belongs to, so mark the partition in them all.
      for (const inDoubt of this.#inDoubtByWrite) inDoubt.add(keyOf(partition));
    });
    followLeaders(module, producer);
    failAtDeletedTopics(module, producer);
    return this.#clients.add(module, producer);
  }

  async #getAdmin(): Promise<Admin> {
    if (this.#isClosed) throw closedError("ask Kafka", "the client is closed");
    this.#admin ??= load().then((module) =>
      this.#clients.add(module, new module.Admin(this.#sharedOptions() as never))
    );
    return await this.#admin;
  }

  #closeInBackground(client: Producer | Admin): void {
    const closing = client.close().catch(() => {}).finally(() => {
      this.#pendingCloses.delete(closing);
      this.#clients.delete(client);
    });
    this.#pendingCloses.add(closing);
  }
}

interface PreparedBatch {
  readonly messages: readonly { readonly topic: string; readonly partition: number }[];
  /** The source record of each entry in `messages`, at the same index. */
  readonly records: readonly OutgoingRecord[];
  /** The records that cannot be sent because their partition has no leader, with their errors. */
  readonly leaderless: ReadonlyMap<OutgoingRecord, unknown>;
}

function toBuffer(bytes: Uint8Array | string | null): Buffer | null {
  if (bytes === null) return null;
  if (typeof bytes === "string") return Buffer.from(bytes);
  return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}
