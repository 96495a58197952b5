/**
 * Defines `KafkaClient`, the interface between the transport and a Kafka client library. The
 * adapters in `clients/` implement it for kafkajs and `@platformatic/kafka`. The interface is
 * structural, so users can adapt any other library.
 *
 * @module
 */

import type { Clock, SignalOptions, TlsOptions } from "@bq/core/transport";
import type { Compression } from "./records/codecs.ts";

/**
 * The default request timeout. Azure Event Hubs needs more than 20 s, and a request should time out
 * before the whole publish does, after 30 s.
 */
export const REQUEST_TIMEOUT_MS: number = 25_000;

/** The client id that is sent to the broker, unless the user sets another. */
export const CLIENT_ID: string = "babelqueue";

/**
 * The headers of a record, in order. A name may repeat, and a value may be absent. Values that are
 * read from a topic are bytes; strings are written as UTF-8.
 */
export type RecordHeaders = readonly (readonly [name: string, value: Uint8Array | string | null])[];

/** A record to be written. */
export interface OutgoingRecord {
  /** The topic's full name, including the prefix. */
  readonly topic: string;
  /** The value, or null if the record has none. */
  readonly value: Uint8Array | null;
  /** The key, or null if the record has none. An empty key is different from null. */
  readonly key: Uint8Array | null;
  /** The headers in wire order, including any with a repeated name. */
  readonly headers: RecordHeaders;
  /** The creation time, in Unix milliseconds. A topic with `LogAppendTime` replaces it. */
  readonly timestampMs: number;
}

/** A record that was read from a topic. */
export interface IncomingRecord extends OutgoingRecord {
  /** The index of the record's partition, starting at 0. */
  readonly partition: number;
  /** The record's offset in the partition. */
  readonly offset: bigint;
}

/** A partition of a topic. */
export interface TopicPartition {
  /** The topic's full name, including the prefix. */
  readonly topic: string;
  /** The partition's index, starting at 0. */
  readonly partition: number;
}

/** A partition and an offset in it. */
export interface PartitionOffset extends TopicPartition {
  /** The offset of the next record to read. In a commit, it is where the group resumes. */
  readonly offset: bigint;
}

/** An offset commit for one partition. */
export interface PartitionCommit extends PartitionOffset {
  /** The commit metadata, which the broker stores with the offset. */
  readonly metadata?: string;
}

/**
 * The callbacks through which a consumer reports to the transport. They return immediately and
 * never throw. A _member_ is a consumer in its consumer group.
 */
export interface ConsumerEvents {
  /**
   * Called before the member joins the group. The member must wait for the returned promise, and
   * meanwhile keeps its partitions and can still commit.
   */
  joining?(): Promise<void>;
  /**
   * Called when the member has joined or rejoined the group, with all the partitions that it owns
   * from then on. A changed `memberId` means that it was out of the group since the previous call.
   *
   * @returns The offsets at which to resume the partitions that the member already owned. Newly
   *   assigned partitions start at the group's committed offset.
   */
  assigned(
    memberId: string,
    partitions: readonly TopicPartition[],
  ): readonly PartitionOffset[];
  /**
   * Called when a fetch requested an offset that is not in the partition's log. The next records
   * may then have lower offsets, and are treated as new records rather than duplicates.
   */
  outOfRange?(partition: TopicPartition): void;
  /**
   * Called instead of `outOfRange` if the consumer knows both the requested offset (`place`) and
   * the range of offsets that the log contains.
   *
   * @returns The offset at which the consumer must resume.
   */
  outside?(place: PartitionOffset, range: PartitionRange): bigint;
  /**
   * Called with a topic's id after the consumer has checked the topic's metadata.
   *
   * @returns True if the topic was deleted and recreated. The consumer must then resume each of the
   *   topic's partitions at offset 0.
   */
  identified?(topic: string, id: string): boolean;
  /**
   * Called with the fetched records of one partition, in order. `nextOffset` is the next offset to
   * fetch. `records` is empty if the offsets before `nextOffset` contain nothing to handle, for
   * example because they belong to an aborted transaction.
   *
   * @returns Optionally a promise; the consumer must pause the partition until it resolves.
   */
  records(
    partition: TopicPartition,
    records: readonly IncomingRecord[],
    nextOffset: bigint,
  ): Promise<void> | undefined;
  /**
   * Called after the consumer has checked a topic's metadata. `leaderless` lists the partitions
   * that have no leader.
   */
  looked?(topic: string, leaderless: readonly number[]): void;
  /**
   * Called when a record batch cannot be decoded. Its partition stops before that batch and is
   * retried periodically; the other partitions continue. `message` gives the batch, the cause and
   * the remedy.
   */
  undecodable?(place: PartitionOffset, message: string): void;
  /**
   * Called after the member has tried to read the starting offsets of its partitions: with the
   * error if that failed, and without an argument if it succeeded. If the error persists for a few
   * seconds, receives fail until the offsets can be read.
   */
  located?(error?: Error): void;
  /** Called when the consumer has failed and left the group. No callback follows. */
  failed(error: Error): void;
}

/** Settings of a consumer. */
export interface ConsumerSetup {
  /** The id of the consumer group to join. */
  readonly groupId: string;
  /** The full names of the topics to subscribe to, including the prefix. */
  readonly topics: readonly string[];
  /** Time without a heartbeat after which the broker reassigns the partitions. */
  readonly sessionTimeoutMs: number;
  /** How long the broker waits for the members to rejoin during a rebalance. */
  readonly rebalanceTimeoutMs: number;
  /** The interval between heartbeats. */
  readonly heartbeatIntervalMs: number;
  /** Maximum time that the broker waits for records before it answers a fetch. */
  readonly maxWaitMs: number;
  /** Maximum bytes that one fetch returns for one partition. */
  readonly maxBytesPerPartition: number;
  /**
   * How long the broker keeps the offsets that this member commits; the broker's default if absent.
   * It is set for dead-letter topics. Removing a dead letter only commits past it, so removed
   * records would reappear if the offset expired. Only versions 2 to 4 of the `OffsetCommit`
   * request can carry this value.
   */
  readonly offsetRetentionMs?: number | undefined;
  /** The clock for the consumer's waits and timeouts. */
  readonly clock: Clock;
  /** The callbacks to which the consumer reports assignments, records and failures. */
  readonly events: ConsumerEvents;
}

/** A member of a consumer group. It never commits automatically. */
export interface KafkaConsumer {
  /** Joins the group. Resolves after {@linkcode ConsumerEvents.assigned} has been called. */
  start(): Promise<void>;
  /**
   * Commits offsets, using the member id and generation that are current at the time of the call,
   * and never those of a later join. Rejects if the group has rebalanced in the meantime.
   */
  commit(offsets: readonly PartitionCommit[]): Promise<void>;
  /** Leaves the group and disconnects. */
  stop(): Promise<void>;
}

/** The range of offsets in a partition. */
export interface PartitionRange {
  /** The partition's index, starting at 0. */
  readonly partition: number;
  /** The offset of the partition's first record. */
  readonly low: bigint;
  /** The offset that the next record written to the partition will get. */
  readonly high: bigint;
}

/** Options of {@linkcode KafkaClient.ranges}. */
export interface RangeOptions {
  /**
   * Leaves out partitions that have no leader.
   *
   * @default {false}
   */
  readonly skipLeaderless?: boolean;
}

/** The result of {@linkcode KafkaReader.read}. */
export interface ReadRecords {
  /** The records, in order. */
  readonly records: readonly IncomingRecord[];
  /** The next offset to read. It equals the start offset if nothing can be read there. */
  readonly next: bigint;
  /** True if the broker withheld the records because the client has exceeded its read quota. */
  readonly throttled?: boolean;
}

/** Reads partitions without joining a group. */
export interface KafkaReader {
  /**
   * Reads the records that one fetch returns, starting at an offset.
   *
   * @param from The partition and the start offset.
   * @param maxBytes The approximate size limit, in bytes.
   */
  read(from: PartitionOffset, maxBytes: number): Promise<ReadRecords>;
  /** Disconnects. */
  close(): Promise<void>;
}

/** A topic to create. */
export interface NewTopic {
  /** The topic's full name, including the prefix. */
  readonly topic: string;
  /** The number of partitions. If absent, the broker's default applies. */
  readonly partitions?: number;
  /** The replication factor. If absent, the broker's default applies. */
  readonly replicas?: number;
  /** The topic's settings, such as `retention.ms`. */
  readonly configs: Readonly<Record<string, string>>;
}

/** Options of a write. */
export interface WriteOptions {
  /** The compression codec. If absent, the records are not compressed. */
  readonly compression?: Compression;
}

/** The part of a Kafka client that the transport uses. */
export interface KafkaClient {
  /**
   * Describes a limitation of this client. The transport emits the text as a `setting` warning when
   * it connects.
   */
  readonly warning?: string;
  /**
   * Connects and waits until a broker answers a request that needs no ACL. After a failure, the
   * transport calls this method again to check whether the cluster is reachable.
   */
  connect(): Promise<void>;
  /**
   * Adds a listener that is called when the client drops a connection that has stopped responding.
   * Returns a function that removes the listener.
   */
  onSilence?(listener: (cause: Error) => void): () => void;
  /**
   * Writes records with `acks=all`, in order within a partition. The transport sends one batch per
   * topic at a time. If the promise rejects, any of the records may have been written, unless the
   * error shows that the broker refused them, or lists the records that were not written.
   */
  send(records: readonly OutgoingRecord[], options?: WriteOptions): Promise<void>;
  /** Creates a consumer in a group, without starting it. */
  consumer(setup: ConsumerSetup): KafkaConsumer;
  /** Opens a reader that joins no group. Without it the transport cannot `peek` at a queue. */
  reader?(): Promise<KafkaReader>;
  /**
   * Lists all topics that the user may see. Without this method the transport cannot list queues.
   */
  topics?(): Promise<readonly string[]>;
  /** Returns the partition count of each topic. Topics that do not exist are left out. */
  partitions(topics: readonly string[]): Promise<ReadonlyMap<string, number>>;
  /**
   * Returns the replication factor of an existing topic. Without this method, a dead-letter topic
   * that a worker creates gets the broker's default.
   *
   * @internal
   */
  replicas?(topic: string): Promise<number | undefined>;
  /**
   * Returns the ids of the cluster's brokers. Without this method, `createTopics` leaves the number
   * of replicas to the broker.
   *
   * @internal
   */
  brokerIds?(): Promise<readonly number[]>;
  /**
   * Reads one of a broker's settings.
   *
   * @internal
   */
  brokerSetting?(brokerId: number, name: string): Promise<string | undefined>;
  /**
   * Returns the offset range of each partition of a topic. Rejects if a partition has no leader,
   * unless `skipLeaderless` is set.
   */
  ranges(topic: string, options?: RangeOptions): Promise<readonly PartitionRange[]>;
  /** Returns a group's committed offsets on a topic. Partitions without a commit are left out. */
  committed(groupId: string, topic: string): Promise<ReadonlyMap<number, bigint>>;
  /**
   * Returns a group's commits on a topic, with their metadata. A client with this method must also
   * write the metadata when it commits. Workers use the metadata to count crashes, and to list for
   * a partition's next owner the records that are already handled beyond the committed offset.
   * Without this method they can do neither.
   */
  commits?(groupId: string, topic: string): Promise<readonly PartitionCommit[]>;
  /**
   * Returns the subscribed topics of each member of a group. A member's list is empty while the
   * group rebalances.
   */
  members?(groupId: string): Promise<readonly (readonly string[])[]>;
  /**
   * Returns the client id of each member of a group. Without it a worker cannot detect other SDKs
   * in its group.
   */
  clientIds?(groupId: string): Promise<readonly string[]>;
  /**
   * Returns the topics that some member of a group subscribes to, but whose partitions are assigned
   * to no member. Returns `undefined` while the group rebalances. Without this method, a member
   * cannot report that the group's leader has left its topic unassigned.
   */
  unassignedTopics?(groupId: string): Promise<readonly string[] | undefined>;
  /** Reads the settings of topics that exist. */
  configs(topics: readonly string[]): Promise<ReadonlyMap<string, ReadonlyMap<string, string>>>;
  /**
   * Creates the topics that do not exist yet. Some brokers may learn of the new topics only after
   * the promise has resolved.
   */
  createTopics(topics: readonly NewTopic[]): Promise<void>;
  /**
   * Disconnects, and sends nothing until {@linkcode connect} is called again. Aborting `signal`
   * stops the wait for the disconnect.
   */
  close(options?: SignalOptions): Promise<void>;
}

/**
 * Options that are passed to kafkajs unchanged. You can pass a kafkajs `KafkaConfig`. That type is
 * not used here because it depends on `@types/node`.
 */
export interface KafkaClientOptions {
  /** The brokers, each as `host:port`. Overrides the hosts in the URL. */
  readonly brokers?: readonly string[] | (() => string[] | Promise<string[]>);
  /** `true` to enable TLS, or the TLS options. */
  readonly ssl?: boolean | TlsOptions;
  /** SASL settings that `credentials` cannot express, such as an `authenticationProvider`. */
  readonly sasl?: { readonly mechanism: string; readonly [option: string]: unknown };
  /**
   * The client's name in the broker's logs and quotas.
   *
   * @default {"babelqueue"}
   */
  readonly clientId?: string;
  /**
   * The timeout for connecting one socket, in milliseconds.
   *
   * @default {5000}
   */
  readonly connectionTimeout?: number;
  /** The timeout for authentication, in milliseconds. */
  readonly authenticationTimeout?: number;
  /** How long before its SASL session expires the client logs in again, in milliseconds. */
  readonly reauthenticationThreshold?: number;
  /**
   * The request timeout, in milliseconds. If you do not set it, the client also drops a broker
   * that has not answered on any connection for 10 s.
   *
   * @default {25000}
   */
  readonly requestTimeout?: number;
  /** How connection attempts and metadata requests are retried. Times are in milliseconds. */
  readonly retry?: {
    readonly retries?: number;
    readonly initialRetryTime?: number;
    readonly maxRetryTime?: number;
    readonly multiplier?: number;
    readonly factor?: number;
  };
  /**
   * A kafkajs `logLevel`.
   *
   * @default {0}
   */
  readonly logLevel?: number;
  /** Creates the function that writes kafkajs's log entries. */
  logCreator?(level: number): (entry: never) => void;
  /** Opens a `node:net` or `node:tls` socket, and calls `onConnect` once it is connected. */
  socketFactory?(options: { host: string; port: number; ssl: object; onConnect(): void }): unknown;
}
