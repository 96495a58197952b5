/**
 * Implements the transport's `KafkaClient` on a kafkajs `Kafka`. This file connects, writes, and
 * queries topics and groups. `consumer.ts` consumes.
 *
 * A _cluster_ is the kafkajs object that holds the connections and cached metadata of one producer,
 * consumer or admin client. It is reached through undocumented members. If a `Kafka` does not have
 * them (`hasInternals` is false), the adapter falls back to the public API.
 *
 * A broker drops an idempotent producer's record as a duplicate if its sequence number was used
 * before, and kafkajs reuses numbers after a failed attempt. Three rules prevent that loss:
 *
 * 1. A topic has only one batch in flight (`#writeExclusively`).
 * 2. A record keeps its partition across attempts (`#assignPartition`).
 * 3. After a failed attempt, later writes use a new producer (`#retireWriter`).
 *
 * @module
 */

import { closedError, raceAbort, type SignalOptions } from "@bq/core/transport";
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
import type { KafkajsLike, KafkajsMessage, KafkajsProducer } from "./types.ts";
import {
  InDoubtError,
  NoLeaderError,
  NotYetError,
  PartialWriteError,
  provesNothingWritten,
  UnsentError,
} from "../../errors.ts";
import { LEADERLESS, Partitioner } from "../../records/partitions.ts";
import { COMPRESSIONS } from "../../records/codecs.ts";
import { ADMIN_RETRY, AdminPool, fetchCommits, fetchPartitionCount } from "./admin_pool.ts";
import type { PartitionMetadata } from "./cluster.ts";
import { KafkajsMember } from "./consumer.ts";
import {
  type ClassicGroup,
  type GroupMember,
  NOT_A_CLASSIC_GROUP,
  unassignedTopicsOf,
} from "../../groups/members.ts";
import {
  type ClusterHooks,
  hasInternals,
  type InnerCluster,
  knownPartitions,
  makeCluster,
  newProtocolMembers,
  UNTESTED_CLIENT_WARNING,
} from "./internals/mod.ts";
import { loadKafkajs, registerCodecs } from "./load.ts";
import { findUnconfirmed, messagesByTopic, type RecordWithMessage } from "./produce.ts";
import { kafkajsReader } from "./reader.ts";
import { Session } from "./session.ts";
import { connectWithDiagnosis, type OwnClientSetup } from "./wrong_port.ts";
import { replicationFactorOf } from "../replication.ts";

/** The kafkajs code for uncompressed records. */
const NO_COMPRESSION = 0;
/** The resource type of a topic in a `DescribeConfigs` request. */
const TOPIC_RESOURCE = 2;
const BROKER_RESOURCE = 4;
/** Metadata is refreshed every 30 s, so that new partitions come into use. */
const CLUSTER_OPTIONS = { allowAutoTopicCreation: false, metadataMaxAge: 30_000 };

/** A producer, with the state that decides when it can be disconnected. */
interface Writer {
  readonly producer: KafkajsProducer;
  /** Undefined if the internals of kafkajs cannot be reached. */
  readonly cluster: InnerCluster | undefined;
  readonly connected: Promise<void>;
  writesInFlight: number;
  /** True once the producer takes no new writes. It is disconnected when `writesInFlight` drops to 0. */
  isRetired: boolean;
}

/** The kafkajs adapter. On a user's own `Kafka`, it can connect again after `close`. */
export class Kafkajs implements KafkaClient {
  readonly #kafka: KafkajsLike;
  /** Opens a reader that joins no group. Absent if the internals of kafkajs cannot be reached. */
  readonly reader?: () => Promise<KafkaReader>;
  readonly warning?: string;
  /** `#kafka` with the hooks that producers need. */
  #producerFactory!: KafkajsLike;
  /** The lifetime from `connect` to `close`. Ending it stops all connections and retries. */
  #session!: Session;
  /** `producer()` does not return its cluster, so the `onCreated` hook stores it here meanwhile. */
  #newestCluster: InnerCluster | undefined;
  readonly #isIdempotent: boolean;
  /** The sockets and login of a `Kafka` that the transport created. Undefined for a user's own. */
  readonly #ownClientSetup: OwnClientSetup | undefined;
  readonly #partitioner: Partitioner = new Partitioner();
  readonly #admins: AdminPool;
  readonly #disconnects: Set<Promise<void>> = new Set();
  /** For each topic with pending writes, a promise that resolves when the last one has finished. */
  readonly #lastWriteByTopic: Map<string, Promise<unknown>> = new Map();
  /** The messages that a broker may have stored during a failed attempt. */
  readonly #inDoubt: WeakSet<KafkajsMessage> = new WeakSet();
  readonly #silenceListeners: Set<(cause: Error) => void> = new Set();
  #codecsRegistered: Promise<void> | undefined;
  #isClosed = false;
  /** Takes new writes. Undefined until a write needs it, and again after it is retired. */
  #currentWriter: Writer | undefined;
  /** Caches the leaderless partitions of the metadata that `#assignPartition` saw last. */
  #leaderlessCache: LeaderlessCache = { partitions: [], leaderless: new Set() };

  constructor(kafka: KafkajsLike, idempotent: boolean, ownClientSetup?: OwnClientSetup) {
    this.#ownClientSetup = ownClientSetup;
    this.#kafka = kafka;
    this.#isIdempotent = idempotent;
    this.#admins = new AdminPool(kafka);
    this.#startSession();
    if (hasInternals(kafka)) this.reader = () => this.#openReader();
    else this.warning = UNTESTED_CLIENT_WARNING;
  }

  async connect(): Promise<void> {
    this.#isClosed = false;
    if (this.#session.hasEnded) this.#startSession();
    this.#admins.open();
    // Only a new connection proves that a broker answers now. The producer needs permissions, so it
    // is not started until the first write.
    const probe = hasInternals(this.#kafka)
      ? this.#withTemporaryCluster({}, (cluster) => cluster.refreshMetadata())
      : this.#admins.runOnNewClient(async (admin) => void await admin.describeCluster?.());
    // `connectWithDiagnosis` fails early if the TLS or login options do not match the broker's port.
    await (this.#ownClientSetup ? connectWithDiagnosis(this.#ownClientSetup, probe) : probe);
  }

  onSilence(listener: (cause: Error) => void): () => void {
    this.#silenceListeners.add(listener);
    return () => void this.#silenceListeners.delete(listener);
  }

  async #withTemporaryCluster<T>(
    hooks: ClusterHooks,
    request: (cluster: InnerCluster) => Promise<T>,
  ): Promise<T> {
    const cluster = makeCluster(this.#session.withHooks(this.#kafka, hooks), CLUSTER_OPTIONS);
    try {
      await cluster.connect();
      return await request(cluster);
    } finally {
      await cluster.disconnect();
    }
  }

  #startSession(): void {
    const session = new Session((cause) => {
      for (const listener of this.#silenceListeners) listener(cause);
    }, this.#ownClientSetup?.sockets);
    this.#session = session;
    this.#producerFactory = session.withHooks(this.#kafka, {
      onCreated: (cluster) => this.#newestCluster = cluster,
      mayBeStored: (message) => this.#inDoubt.add(message),
    });
    const adminFactory = session.withHooks(this.#kafka, { skipLeaderless: true });
    this.#admins.open(adminFactory, session.retry(ADMIN_RETRY));
  }

  async send(
    records: readonly OutgoingRecord[],
    { compression }: WriteOptions = {},
  ): Promise<void> {
    if (compression !== undefined) {
      this.#codecsRegistered ??= registerCodecs();
      await this.#codecsRegistered;
    }
    const codec = compression === undefined ? NO_COMPRESSION : COMPRESSIONS[compression];
    const failures = new Map<OutgoingRecord, unknown>();
    for (const [topic, batch] of messagesByTopic(records)) {
      await this.#writeExclusively(
        topic,
        (writer) => this.#writeBatch(writer, { topic, compression: codec }, batch, failures),
      );
    }
    if (failures.size > 0) throw new PartialWriteError(failures);
  }

  consumer(setup: ConsumerSetup): KafkaConsumer {
    return new KafkajsMember(this.#kafka, setup, this.#session);
  }

  async #openReader(): Promise<KafkaReader> {
    if (this.#isClosed) throw closedError("read from Kafka", "the client is closed");
    return await kafkajsReader((hooks) =>
      makeCluster(this.#session.withHooks(this.#kafka, hooks), CLUSTER_OPTIONS)
    );
  }

  async topics(): Promise<readonly string[]> {
    if (this.#isClosed) throw closedError("list the topics", "the client is closed");
    if (!hasInternals(this.#kafka)) {
      const { topics } = await this.#admins.runOnNewClient((admin) => admin.fetchTopicMetadata());
      return topics.map(({ name }) => name);
    }
    const { topicMetadata } = await this.#withTemporaryCluster(
      { allTopics: true },
      (cluster) => cluster.metadata(),
    );
    return topicMetadata.map(({ topic }) => topic);
  }

  partitions(topics: readonly string[]): Promise<ReadonlyMap<string, number>> {
    return this.#admins.run(async (admin) => {
      const counts = new Map<string, number>();
      for (const topic of new Set(topics)) {
        const count = await fetchPartitionCount(admin, topic);
        if (count !== undefined) counts.set(topic, count);
      }
      return counts;
    });
  }

  async replicas(topic: string): Promise<number | undefined> {
    const { topics } = await this.#admins.run((admin) =>
      admin.fetchTopicMetadata({ topics: [topic] })
    );
    return replicationFactorOf(topics.find(({ name }) => name === topic)?.partitions ?? []);
  }

  ranges(
    topic: string,
    { skipLeaderless = false }: RangeOptions = {},
  ): Promise<readonly PartitionRange[]> {
    return this.#admins.run(async (admin) => {
      const ranges = (await admin.fetchTopicOffsets(topic)).map(({ partition, low, high }) => ({
        partition,
        low: BigInt(low),
        high: BigInt(high),
      }));
      if (skipLeaderless) return ranges;
      // The admin clients are patched to omit leaderless partitions, so a gap reveals one.
      const count = await fetchPartitionCount(admin, topic) ?? 0;
      for (let partition = 0; ranges.length < count && partition < count; partition++) {
        if (ranges.some((range) => range.partition === partition)) continue;
        throw new NotYetError(
          `Cannot inspect partition ${partition} of '${topic}': it has no leader`,
        );
      }
      return ranges;
    });
  }

  async committed(groupId: string, topic: string): Promise<ReadonlyMap<number, bigint>> {
    const commits = await this.#admins.run((admin) => fetchCommits(admin, groupId, topic));
    return new Map(commits.map(({ partition, offset }) => [partition, offset]));
  }

  commits(groupId: string, topic: string): Promise<readonly PartitionCommit[]> {
    // A reused client could miss partitions that were added after it cached the topic's metadata.
    return this.#admins.runOnNewClient((admin) => fetchCommits(admin, groupId, topic));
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

  async #describeMembers(groupId: string): Promise<readonly GroupMember[]> {
    const { state, members } = await this.#describeClassicGroup(groupId);
    // `DescribeGroups` knows only the classic group protocol. It shows a group that uses the newer
    // protocol of KIP-848 as dead and without members, so query that group with the newer request.
    if (state === NOT_A_CLASSIC_GROUP && hasInternals(this.#kafka)) {
      return await this.#withTemporaryCluster({}, async (cluster) => {
        await cluster.refreshMetadata();
        return await newProtocolMembers(cluster, groupId);
      });
    }
    return members.map(({ clientId, subscribed }) => ({ clientId, topics: subscribed }));
  }

  async #describeClassicGroup(groupId: string): Promise<ClassicGroup> {
    const { MemberMetadata, MemberAssignment } = (await loadKafkajs()).AssignerProtocol;
    const result = await this.#admins.run(async (admin) => await admin.describeGroups?.([groupId]));
    const { state, members = [] } = result?.groups[0] ?? {};
    return {
      state,
      members: members.map(({ clientId, memberMetadata, memberAssignment = [] }) => {
        const { assignment = {} } = MemberAssignment.decode(Buffer.from(memberAssignment)) ?? {};
        return {
          clientId,
          subscribed: memberMetadata.length === 0
            ? []
            : MemberMetadata.decode(Buffer.from(memberMetadata))!.topics,
          assigned: Object.keys(assignment).filter((topic) => assignment[topic]!.length > 0),
        };
      }),
    };
  }

  configs(topics: readonly string[]): Promise<ReadonlyMap<string, ReadonlyMap<string, string>>> {
    return this.#admins.runOnNewClient(async (admin) => {
      const { resources } = await admin.describeConfigs({
        includeSynonyms: false,
        resources: topics.map((name) => ({ type: TOPIC_RESOURCE, name })),
      });
      return new Map(resources.map(({ resourceName, configEntries }) => [
        resourceName,
        new Map(configEntries.map(({ configName, configValue }) => [configName, configValue])),
      ]));
    });
  }

  async brokerIds(): Promise<readonly number[]> {
    const cluster = await this.#admins.runOnNewClient(async (admin) =>
      await admin.describeCluster?.()
    );
    return cluster?.brokers.map(({ nodeId }) => nodeId) ?? [];
  }

  brokerSetting(brokerId: number, name: string): Promise<string | undefined> {
    return this.#admins.runOnNewClient(async (admin) => {
      const { resources } = await admin.describeConfigs({
        includeSynonyms: false,
        resources: [{ type: BROKER_RESOURCE, name: `${brokerId}` }],
      });
      return resources[0]?.configEntries.find(({ configName }) => configName === name)?.configValue;
    });
  }

  async createTopics(topics: readonly NewTopic[]): Promise<void> {
    await this.#admins.runOnNewClient((admin) =>
      admin.createTopics({
        // kafkajs would wait for leaders, but not for a broker that does not know the topic yet.
        waitForLeaders: false,
        topics: topics.map(({ topic, partitions, replicas, configs }) => ({
          topic,
          ...(partitions === undefined ? {} : { numPartitions: partitions }),
          ...(replicas === undefined ? {} : { replicationFactor: replicas }),
          configEntries: Object.entries(configs).map(([name, value]) => ({ name, value })),
        })),
      })
    );
  }

  async close({ signal }: SignalOptions = {}): Promise<void> {
    this.#isClosed = true;
    const writer = this.#currentWriter;
    this.#currentWriter = undefined;
    if (writer !== undefined) this.#disconnect(writer.producer);
    const disconnected = Promise.allSettled([this.#admins.close(signal), ...this.#disconnects]);
    await raceAbort(disconnected, signal, () => {});
    this.#session.end();
  }

  /**
   * Runs `write` after the topic's earlier writes have finished. Between two attempts of a batch,
   * kafkajs would give its sequence numbers to the next batch, which the broker would then drop.
   */
  async #writeExclusively(topic: string, write: (writer: Writer) => Promise<void>): Promise<void> {
    const previous = this.#lastWriteByTopic.get(topic);
    const { promise: finished, resolve } = Promise.withResolvers<void>();
    this.#lastWriteByTopic.set(topic, finished);
    let writer: Writer | undefined;
    try {
      if (previous !== undefined) await previous;
      writer = this.#getOrCreateWriter();
      writer.writesInFlight++;
      await writer.connected;
      await write(writer);
    } finally {
      if (writer !== undefined) {
        writer.writesInFlight--;
        if (writer.writesInFlight === 0 && writer.isRetired) this.#disconnect(writer.producer);
      }
      if (this.#lastWriteByTopic.get(topic) === finished) this.#lastWriteByTopic.delete(topic);
      resolve();
    }
  }

  /**
   * Writes one topic's batch, with one request per leader so that a leader that is down fails only
   * its own records. If one request fails the whole batch with one error, throws that error.
   * Otherwise, adds each failed record to `failures`.
   */
  async #writeBatch(
    writer: Writer,
    { topic, compression }: { readonly topic: string; readonly compression: number },
    batch: readonly RecordWithMessage[],
    failures: Map<OutgoingRecord, unknown>,
  ): Promise<void> {
    const { producer, cluster } = writer;
    const requestBatches = cluster === undefined
      ? [batch]
      : await this.#groupByLeader(cluster, topic, batch, failures);
    const results = await Promise.allSettled(requestBatches.map((requestBatch) => {
      const messages = requestBatch.map(({ message }) => message);
      // `acks: -1` waits for all in-sync replicas.
      return producer.send({ topic, acks: -1, compression, messages });
    }));
    results.forEach((result, index) => {
      const requestBatch = requestBatches[index]!;
      // Even a `send` that resolves may have skipped a partition. `findUnconfirmed` finds those records.
      const failed = result.status === "rejected"
        ? this.#attachErrors(requestBatch, result.reason)
        : findUnconfirmed(requestBatch, result.value);
      if (failed.length === 0) return;
      this.#retireWriter(writer);
      const [, cause] = failed[0]!;
      if (failed.length === batch.length && failed.every(([, error]) => error === cause)) {
        throw cause;
      }
      for (const [record, error] of failed) failures.set(record, error);
    });
  }

  /**
   * Pairs each record of a rejected request with its error. A refusal proves only that the last
   * attempt wrote nothing, so a record that an earlier attempt may have stored is in doubt.
   */
  #attachErrors(
    sent: readonly RecordWithMessage[],
    error: unknown,
  ): (readonly [OutgoingRecord, unknown])[] {
    const doubt = provesNothingWritten(error) ? new InDoubtError(error) : error;
    return sent.map(({ record, message }) => [record, this.#inDoubt.has(message) ? doubt : error]);
  }

  /** Groups records by their partition's leader. Records without a leader go to `failures`. */
  async #groupByLeader(
    cluster: InnerCluster,
    topic: string,
    batch: readonly RecordWithMessage[],
    failures: Map<OutgoingRecord, unknown>,
  ): Promise<(readonly RecordWithMessage[])[]> {
    for (let attempt = 1;; attempt++) {
      const partitions = knownPartitions(cluster, topic);
      const leaders = new Set(partitions.map(({ leader }) => leader));
      // There is nothing to split with a single leader, or before the metadata is loaded.
      if (leaders.size < 2 && !leaders.has(LEADERLESS)) return [batch];
      const batchesByLeader = new Map<number, RecordWithMessage[]>();
      const leaderlessFailures = new Map<OutgoingRecord, unknown>();
      for (const entry of batch) {
        try {
          const partition = this.#assignPartition(topic, entry.message, partitions);
          const leader = partitions.find(({ partitionId }) => partitionId === partition)!.leader;
          const leaderBatch = batchesByLeader.get(leader);
          if (leaderBatch === undefined) batchesByLeader.set(leader, [entry]);
          else leaderBatch.push(entry);
        } catch (error) {
          leaderlessFailures.set(entry.record, error);
        }
      }
      // The cached metadata may be stale, so refresh it once before failing any record.
      if (leaderlessFailures.size > 0 && attempt === 1) {
        await cluster.refreshMetadata().catch(() => {});
        continue;
      }
      for (const [record, error] of leaderlessFailures) failures.set(record, error);
      return [...batchesByLeader.values()];
    }
  }

  /**
   * Chooses a message's partition and stores it in the message, so that a retry uses the same one.
   * The broker may already have the record there. If the record moved, the next record would get
   * its sequence number and be dropped as a duplicate.
   *
   * @param mayBeWritten True if kafkajs is retrying the message.
   * @throws {NoLeaderError} when the partition has no leader.
   */
  #assignPartition(
    topic: string,
    message: KafkajsMessage,
    partitions: readonly PartitionMetadata[],
    mayBeWritten = false,
  ): number {
    if (this.#leaderlessCache.partitions !== partitions) {
      this.#leaderlessCache = {
        partitions,
        leaderless: new Set(
          partitions.filter(({ leader }) => leader === LEADERLESS).map((info) => info.partitionId),
        ),
      };
    }
    const { leaderless } = this.#leaderlessCache;
    const hasLeader = (partition: number): boolean => !leaderless.has(partition);
    message.partition ??= this.#partitioner.pick(topic, message.key, partitions.length, hasLeader);
    const { partition } = message;
    if (!hasLeader(partition)) {
      throw new NoLeaderError("write to", { topic, partition }, mayBeWritten);
    }
    return partition;
  }

  #getOrCreateWriter(): Writer {
    // A pending retry may get here after `close`, and a new producer would connect again.
    if (this.#isClosed) throw closedError("write to Kafka", "the client is closed");
    if (this.#currentWriter !== undefined) return this.#currentWriter;
    this.#newestCluster = undefined;
    const attemptedMessages = new WeakSet<KafkajsMessage>();
    const producer = this.#producerFactory.producer({
      idempotent: this.#isIdempotent,
      ...CLUSTER_OPTIONS,
      retry: this.#session.retry(),
      // kafkajs partitions each message on every attempt, so a repeated call reveals a retry.
      createPartitioner: () => ({ topic, message, partitionMetadata }: PartitionerArgs) => {
        const mayBeWritten = attemptedMessages.has(message);
        if (mayBeWritten) this.#retireWriter(writer);
        // Without the cluster's hooks, there is no way to tell what the failed attempt stored.
        if (mayBeWritten && writer.cluster === undefined) this.#inDoubt.add(message);
        if (mayBeWritten && partitionMetadata.every(({ leader }) => leader === LEADERLESS)) {
          throw new LeaderLostError(`topic '${topic}' has no leader`);
        }
        attemptedMessages.add(message);
        return this.#assignPartition(topic, message, partitionMetadata, mayBeWritten);
      },
    });
    const connected = producer.connect().catch((error) => Promise.reject(new UnsentError(error)));
    const writer: Writer = {
      producer,
      cluster: this.#newestCluster,
      connected,
      writesInFlight: 0,
      isRetired: false,
    };
    connected.catch(() => {
      if (this.#currentWriter === writer) this.#currentWriter = undefined;
      this.#disconnect(producer);
    });
    this.#currentWriter = writer;
    return writer;
  }

  /**
   * Makes later writes use a new producer. After a failed attempt, even if the retry succeeds, the
   * producer's sequence numbers may no longer match the broker's.
   */
  #retireWriter(writer: Writer): void {
    writer.isRetired = true;
    if (this.#currentWriter === writer) this.#currentWriter = undefined;
  }

  #disconnect(producer: KafkajsProducer): void {
    const done = producer.disconnect().catch(() => {}).finally(() =>
      this.#disconnects.delete(done)
    );
    this.#disconnects.add(done);
  }
}

/**
 * Thrown when a topic has lost all its leaders during a write. This `name` makes kafkajs reload the
 * metadata and retry on the same producer, so the broker recognises records that it already has.
 */
class LeaderLostError extends Error {
  override readonly name: string = "KafkaJSMetadataNotLoaded";
}

interface PartitionerArgs {
  readonly topic: string;
  readonly message: KafkajsMessage;
  readonly partitionMetadata: readonly PartitionMetadata[];
}

interface LeaderlessCache {
  readonly partitions: readonly PartitionMetadata[];
  readonly leaderless: ReadonlySet<number>;
}
