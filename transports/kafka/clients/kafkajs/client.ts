/**
 * The adapter for a `Kafka` of `kafkajs`: connecting, writing, topics.
 *
 * @module
 */

import { closedError, firstOf, type SignalOptions } from "@bq/core/transport";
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
import { AdminPool, commitsOf, partitionsOf, RETRY } from "./admin.ts";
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
  UNTESTED,
} from "./internals/mod.ts";
import { loadKafkajs, registerCodecs } from "./load.ts";
import { byTopic, unanswered, type Written } from "./produce.ts";
import { kafkajsReader } from "./reader.ts";
import { Session } from "./session.ts";
import { diagnosing, type OwnSetup } from "./wrong_port.ts";

/** The client's number for records as they are. */
const NO_COMPRESSION = 0;
/** Number of the resource type "topic". */
const TOPIC = 2;
/** A cluster asks for the partitions of its topics again every 30 s, and new ones are used from then on. */
const CLUSTER = { allowAutoTopicCreation: false, metadataMaxAge: 30_000 };

/** A producer, and how many batches are under way on it. */
interface Writer {
  readonly producer: KafkajsProducer;
  /** Its cluster, where that can be reached. */
  readonly cluster: InnerCluster | undefined;
  readonly connected: Promise<void>;
  sending: number;
  retired: boolean;
}

/** The adapter. */
export class Kafkajs implements KafkaClient {
  readonly #kafka: KafkajsLike;
  /** Opens a reader without a group, where the client is built as expected. */
  readonly reader?: () => Promise<KafkaReader>;
  readonly warning?: string;
  /** The `Kafka` that makes the producers. */
  #publisher!: KafkajsLike;
  #session!: Session;
  /** Cluster of the last producer. */
  #made: InnerCluster | undefined;
  readonly #idempotent: boolean;
  readonly #own: OwnSetup | undefined;
  readonly #partitioner: Partitioner = new Partitioner();
  readonly #admins: AdminPool;
  readonly #closing: Set<Promise<void>> = new Set();
  /** The end of the last write to each topic that has one under way. */
  readonly #writes: Map<string, Promise<unknown>> = new Map();
  /** The messages of failed tries that a broker may have stored. */
  readonly #inDoubt: WeakSet<KafkajsMessage> = new WeakSet();
  readonly #silenceListeners: Set<(cause: Error) => void> = new Set();
  #codecs: Promise<void> | undefined;
  #closed = false;
  #writer: Writer | undefined;
  /** The partitions of the topic that was written to last, as known. */
  #placed: Placed = { partitions: [], leaderless: new Set() };

  constructor(kafka: KafkajsLike, idempotent: boolean, own?: OwnSetup) {
    this.#own = own;
    this.#kafka = kafka;
    this.#idempotent = idempotent;
    this.#admins = new AdminPool(kafka);
    this.#begin();
    if (hasInternals(kafka)) this.reader = () => this.#read();
    else this.warning = UNTESTED;
  }

  async connect(): Promise<void> {
    this.#closed = false;
    if (this.#session.over) this.#begin();
    this.#admins.open();
    // A new connection shows that a broker answers now. The first write starts the producer, which needs rights.
    const answered = hasInternals(this.#kafka)
      ? this.#onCluster({}, (one) => one.refreshMetadata())
      : this.#admins.askFresh(async (admin) => void await admin.describeCluster?.());
    await (this.#own ? diagnosing(this.#own, answered) : answered);
  }

  onSilence(listener: (cause: Error) => void): () => void {
    this.#silenceListeners.add(listener);
    return () => void this.#silenceListeners.delete(listener);
  }

  /** Asks a question on connections of its own. */
  async #onCluster<T>(hooks: ClusterHooks, ask: (cluster: InnerCluster) => Promise<T>): Promise<T> {
    const cluster = makeCluster(this.#session.kafka(this.#kafka, hooks), CLUSTER);
    try {
      await cluster.connect();
      return await ask(cluster);
    } finally {
      await cluster.disconnect();
    }
  }

  #begin(): void {
    const session = this.#session = new Session((cause) => {
      for (const listener of this.#silenceListeners) listener(cause);
    }, this.#own?.sockets);
    this.#publisher = session.kafka(this.#kafka, {
      made: (cluster) => this.#made = cluster,
      mayBeStored: (message) => this.#inDoubt.add(message),
    });
    const asking = session.kafka(this.#kafka, { skipLeaderless: true });
    this.#admins.open(asking, session.retry(RETRY));
  }

  async send(
    records: readonly OutgoingRecord[],
    { compression }: WriteOptions = {},
  ): Promise<void> {
    if (compression !== undefined) await (this.#codecs ??= registerCodecs());
    const number = compression === undefined ? NO_COMPRESSION : COMPRESSIONS[compression];
    const left = new Map<OutgoingRecord, unknown>();
    for (const [topic, all] of byTopic(records)) {
      await this.#inTurn(
        topic,
        (writer) => this.#send(writer, { topic, compression: number }, all, left),
      );
    }
    if (left.size > 0) throw new PartialWriteError(left);
  }

  consumer(setup: ConsumerSetup): KafkaConsumer {
    return new KafkajsMember(this.#kafka, setup, this.#session);
  }

  async #read(): Promise<KafkaReader> {
    if (this.#closed) throw closedError("read from Kafka", "the client is closed");
    return await kafkajsReader((hooks) =>
      makeCluster(this.#session.kafka(this.#kafka, hooks), CLUSTER)
    );
  }

  async topics(): Promise<readonly string[]> {
    if (this.#closed) throw closedError("list the topics", "the client is closed");
    if (!hasInternals(this.#kafka)) {
      const { topics } = await this.#admins.askFresh((admin) => admin.fetchTopicMetadata());
      return topics.map(({ name }) => name);
    }
    const { topicMetadata } = await this.#onCluster({ allTopics: true }, (one) => one.metadata());
    return topicMetadata.map(({ topic }) => topic);
  }

  partitions(topics: readonly string[]): Promise<ReadonlyMap<string, number>> {
    return this.#admins.ask(async (admin) => {
      const found = new Map<string, number>();
      for (const topic of new Set(topics)) {
        const count = await partitionsOf(admin, topic);
        if (count !== undefined) found.set(topic, count);
      }
      return found;
    });
  }

  ranges(
    topic: string,
    { skipLeaderless = false }: RangeOptions = {},
  ): Promise<readonly PartitionRange[]> {
    return this.#admins.ask(async (admin) => {
      const found = (await admin.fetchTopicOffsets(topic)).map(({ partition, low, high }) => ({
        partition,
        low: BigInt(low),
        high: BigInt(high),
      }));
      if (skipLeaderless) return found;
      const there = await partitionsOf(admin, topic) ?? 0;
      for (let partition = 0; found.length < there && partition < there; partition++) {
        if (found.some((one) => one.partition === partition)) continue;
        throw new NotYetError(
          `Cannot inspect partition ${partition} of '${topic}': it has no leader`,
        );
      }
      return found;
    });
  }

  async committed(groupId: string, topic: string): Promise<ReadonlyMap<number, bigint>> {
    const commits = await this.#admins.ask((admin) => commitsOf(admin, groupId, topic));
    return new Map(commits.map(({ partition, offset }) => [partition, offset]));
  }

  commits(groupId: string, topic: string): Promise<readonly PartitionCommit[]> {
    // The topic may have got more partitions.
    return this.#admins.askFresh((admin) => commitsOf(admin, groupId, topic));
  }

  async members(groupId: string): Promise<readonly (readonly string[])[]> {
    return (await this.#describe(groupId)).map(({ topics }) => topics);
  }

  async clientIds(groupId: string): Promise<readonly string[]> {
    return (await this.#describe(groupId)).flatMap(({ clientId }) => clientId ?? []);
  }

  async unassignedTopics(groupId: string): Promise<readonly string[] | undefined> {
    return unassignedTopicsOf(await this.#describeClassic(groupId));
  }

  async #describe(groupId: string): Promise<readonly GroupMember[]> {
    const { state, members } = await this.#describeClassic(groupId);
    if (state === NOT_A_CLASSIC_GROUP && hasInternals(this.#kafka)) {
      return await this.#onCluster({}, async (cluster) => {
        await cluster.refreshMetadata();
        return await newProtocolMembers(cluster, groupId);
      });
    }
    return members.map(({ clientId, subscribed }) => ({ clientId, topics: subscribed }));
  }

  async #describeClassic(groupId: string): Promise<ClassicGroup> {
    const { MemberMetadata, MemberAssignment } = (await loadKafkajs()).AssignerProtocol;
    const answer = await this.#admins.ask(async (admin) => await admin.describeGroups?.([groupId]));
    const { state, members = [] } = answer?.groups[0] ?? {};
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
    return this.#admins.askFresh(async (admin) => {
      const { resources } = await admin.describeConfigs({
        includeSynonyms: false,
        resources: topics.map((name) => ({ type: TOPIC, name })),
      });
      return new Map(resources.map(({ resourceName, configEntries }) => [
        resourceName,
        new Map(configEntries.map(({ configName, configValue }) => [configName, configValue])),
      ]));
    });
  }

  async createTopics(topics: readonly NewTopic[]): Promise<void> {
    await this.#admins.askFresh((admin) =>
      admin.createTopics({
        // The client waits for leaders, but not for a broker that has not heard of the topic.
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
    this.#closed = true;
    const writer = this.#writer;
    this.#writer = undefined;
    if (writer !== undefined) this.#end(writer.producer);
    const ended = Promise.allSettled([this.#admins.close(signal), ...this.#closing]);
    await firstOf(ended, signal, () => {});
    this.#session.end();
  }

  /**
   * Runs one write to a topic at a time. Between two tries of a batch, kafkajs gives its sequence numbers
   * to the next one, which the broker would drop as a duplicate.
   */
  async #inTurn(topic: string, write: (writer: Writer) => Promise<void>): Promise<void> {
    const before = this.#writes.get(topic);
    const { promise: ended, resolve } = Promise.withResolvers<void>();
    this.#writes.set(topic, ended);
    let writer: Writer | undefined;
    try {
      if (before !== undefined) await before;
      writer = this.#writing();
      writer.sending++;
      await writer.connected;
      await write(writer);
    } finally {
      if (writer && --writer.sending === 0 && writer.retired) this.#end(writer.producer);
      if (this.#writes.get(topic) === ended) this.#writes.delete(topic);
      resolve();
    }
  }

  /** One request for each leader, so that one that is gone fails no record of another. */
  async #send(
    writer: Writer,
    { topic, compression }: { readonly topic: string; readonly compression: number },
    all: readonly Written[],
    left: Map<OutgoingRecord, unknown>,
  ): Promise<void> {
    const { producer, cluster } = writer;
    const shares = cluster === undefined ? [all] : await this.#shares(cluster, topic, all, left);
    const sent = await Promise.allSettled(shares.map((share) => {
      const messages = share.map(({ message }) => message);
      return producer.send({ topic, acks: -1, compression, messages });
    }));
    sent.forEach((result, index) => {
      const share = shares[index]!;
      const failed = result.status === "rejected"
        ? this.#rejected(share, result.reason)
        : unanswered(share, result.value);
      if (failed.length === 0) return;
      this.#retire(writer);
      const [, first] = failed[0]!;
      if (failed.length === all.length && failed.every(([, error]) => error === first)) throw first;
      for (const [record, error] of failed) left.set(record, error);
    });
  }

  /** Gives each record of a rejected request its error. A refusal says nothing about an earlier try. */
  #rejected(share: readonly Written[], error: unknown): (readonly [OutgoingRecord, unknown])[] {
    const doubt = provesNothingWritten(error) ? new InDoubtError(error) : error;
    return share.map(({ record, message }) => [record, this.#inDoubt.has(message) ? doubt : error]);
  }

  /** Records by the node that leads their partition; `left` takes those that no node does. */
  async #shares(
    cluster: InnerCluster,
    topic: string,
    all: readonly Written[],
    left: Map<OutgoingRecord, unknown>,
  ): Promise<(readonly Written[])[]> {
    for (let look = 1;; look++) {
      const known = knownPartitions(cluster, topic);
      const leaders = new Set(known.map(({ leader }) => leader));
      if (leaders.size < 2 && !leaders.has(LEADERLESS)) return [all];
      const shares = new Map<number, Written[]>();
      const without = new Map<OutgoingRecord, unknown>();
      for (const written of all) {
        try {
          const partition = this.#place(topic, written.message, known);
          const leader = known.find(({ partitionId }) => partitionId === partition)!.leader;
          const share = shares.get(leader);
          if (share === undefined) shares.set(leader, [written]);
          else share.push(written);
        } catch (error) {
          without.set(written.record, error);
        }
      }
      // What is known may be old by now.
      if (without.size > 0 && look === 1) {
        await cluster.refreshMetadata().catch(() => {});
        continue;
      }
      for (const [record, error] of without) left.set(record, error);
      return [...shares.values()];
    }
  }

  /**
   * A record keeps its partition. The broker may have it there, and would drop the next record that gets
   * its sequence number as a duplicate.
   *
   * @param mayBeWritten True when kafkajs tries the record again.
   * @throws {NoLeaderError} when its partition has no leader.
   */
  #place(
    topic: string,
    message: KafkajsMessage,
    partitions: readonly PartitionMetadata[],
    mayBeWritten = false,
  ): number {
    if (this.#placed.partitions !== partitions) {
      this.#placed = {
        partitions,
        leaderless: new Set(
          partitions.filter(({ leader }) => leader === LEADERLESS).map((one) => one.partitionId),
        ),
      };
    }
    const { leaderless } = this.#placed;
    const led = (partition: number): boolean => !leaderless.has(partition);
    const partition = message.partition ??= this.#partitioner.pick(
      topic,
      message.key,
      partitions.length,
      led,
    );
    if (!led(partition)) throw new NoLeaderError("write to", { topic, partition }, mayBeWritten);
    return partition;
  }

  #writing(): Writer {
    // A retry under way may end here after the close, and would connect again.
    if (this.#closed) throw closedError("write to Kafka", "the client is closed");
    if (this.#writer !== undefined) return this.#writer;
    this.#made = undefined;
    const tried = new WeakSet<KafkajsMessage>();
    const producer = this.#publisher.producer({
      idempotent: this.#idempotent,
      ...CLUSTER,
      retry: this.#session.retry(),
      createPartitioner: () => ({ topic, message, partitionMetadata }: Place) => {
        const mayBeWritten = tried.has(message);
        if (mayBeWritten) this.#retire(writer);
        if (mayBeWritten && writer.cluster === undefined) this.#inDoubt.add(message);
        if (mayBeWritten && partitionMetadata.every(({ leader }) => leader === LEADERLESS)) {
          throw new LeaderLostError(`topic '${topic}' has no leader`);
        }
        tried.add(message);
        return this.#place(topic, message, partitionMetadata, mayBeWritten);
      },
    });
    const connected = producer.connect().catch((error) => Promise.reject(new UnsentError(error)));
    const writer: Writer = { producer, cluster: this.#made, connected, sending: 0, retired: false };
    connected.catch(() => {
      if (this.#writer === writer) this.#writer = undefined;
      this.#end(producer);
    });
    return this.#writer = writer;
  }

  /**
   * Lets later writes use a new producer. After a failed try, even one whose retry succeeds, its sequence
   * numbers may not be the broker's any more.
   */
  #retire(writer: Writer): void {
    writer.retired = true;
    if (this.#writer === writer) this.#writer = undefined;
  }

  #end(producer: KafkajsProducer): void {
    const ended = producer.disconnect().catch(() => {}).finally(() => this.#closing.delete(ended));
    this.#closing.add(ended);
  }
}

/**
 * A topic lost all its leaders during a write. By this name kafkajs loads the metadata and tries again with
 * the same producer, so the broker recognises records that it has written already.
 */
class LeaderLostError extends Error {
  override readonly name: string = "KafkaJSMetadataNotLoaded";
}

interface Place {
  readonly topic: string;
  readonly message: KafkajsMessage;
  readonly partitionMetadata: readonly PartitionMetadata[];
}

interface Placed {
  readonly partitions: readonly PartitionMetadata[];
  readonly leaderless: ReadonlySet<number>;
}
