/**
 * The interface `KafkaClient`, which the transport uses. It is structural, so that any client can be adapted.
 *
 * @module
 */

import type { Clock, SignalOptions, TlsOptions } from "@bq/core/transport";
import type { Compression } from "./records/codecs.ts";

/** Default timeout of a request, in milliseconds: above the 20 s of Event Hubs, below the 30 s of a publish. */
export const REQUEST_TIMEOUT_MS: number = 25_000;

/** The name that a client gives the broker, unless the user sets one. */
export const CLIENT_ID: string = "babelqueue";

/**
 * The headers of a record, in order. A name may repeat, and a value may be absent. Values that are
 * read from a topic are bytes; strings are written as UTF-8.
 */
export type RecordHeaders = readonly (readonly [name: string, value: Uint8Array | string | null])[];

/** A record to be written. */
export interface OutgoingRecord {
  /** Topic, with its prefix. */
  readonly topic: string;
  /** The value; null for a record without a value. */
  readonly value: Uint8Array | null;
  /** The key; null and empty are different. */
  readonly key: Uint8Array | null;
  /** The headers. */
  readonly headers: RecordHeaders;
  /** The creation time, in Unix milliseconds. A topic with `LogAppendTime` replaces it. */
  readonly timestampMs: number;
}

/** A record as it was read. */
export interface IncomingRecord extends OutgoingRecord {
  /** Number of its partition. */
  readonly partition: number;
  /** Its offset in the partition. */
  readonly offset: bigint;
}

/** A partition of a topic. */
export interface TopicPartition {
  /** The topic. */
  readonly topic: string;
  /** Number of the partition. */
  readonly partition: number;
}

/** A partition and an offset in it. */
export interface PartitionOffset extends TopicPartition {
  /** The offset of the next record. */
  readonly offset: bigint;
}

/** A commit of one partition. */
export interface PartitionCommit extends PartitionOffset {
  /** The commit metadata, which the broker stores with the offset. */
  readonly metadata?: string;
}

/** The callbacks of a consumer. They return immediately and never throw. */
export interface ConsumerEvents {
  /**
   * Called before the member joins the group. The member waits for the promise; until then it keeps
   * its partitions and can commit.
   */
  joining?(): Promise<void>;
  /**
   * Called when the member has joined or rejoined the group, with all the partitions that it owns
   * from then on. A new member id means that it was out of the group in between.
   *
   * @returns The offsets at which to resume the partitions that the member already owned. The
   *   others start at the group's committed offset.
   */
  assigned(
    memberId: string,
    partitions: readonly TopicPartition[],
  ): readonly PartitionOffset[];
  /**
   * Called when the fetched offset is not in the log. The next records may have lower offsets, and
   * are new.
   */
  outOfRange?(partition: TopicPartition): void;
  /**
   * Called instead of `outOfRange` by a consumer that knows the offset and the range of the log.
   *
   * @returns The offset at which the consumer must go on.
   */
  outside?(place: PartitionOffset, range: PartitionRange): bigint;
  /**
   * Called with the id of a topic after a check of its metadata.
   *
   * @returns True when the topic was created again. The consumer must then go on at offset 0 of its partitions.
   */
  identified?(topic: string, id: string): boolean;
  /**
   * Called with records of one partition, in order. `nextOffset` is the next offset to fetch. If
   * there are no records, the offsets before it have nothing to handle, as after an aborted
   * transaction.
   *
   * @returns Optionally a promise; the consumer must pause the partition until it resolves.
   */
  records(
    partition: TopicPartition,
    records: readonly IncomingRecord[],
    nextOffset: bigint,
  ): Promise<void> | undefined;
  /**
   * Called after a check of a topic's metadata. `leaderless` lists the partitions that have no
   * leader.
   */
  looked?(topic: string, leaderless: readonly number[]): void;
  /**
   * Called when a record batch cannot be decoded. Its partition stops before that batch and is
   * retried periodically; the other partitions continue. `message` gives the batch, the cause and
   * the remedy.
   */
  undecodable?(place: PartitionOffset, message: string): void;
  /**
   * Called with the error when the member could not read the offsets at which its partitions begin,
   * and without one when it has them. Receives fail while such an error lasts.
   */
  located?(error?: Error): void;
  /** Called when the consumer has failed and left the group. No callback follows. */
  failed(error: Error): void;
}

/** Settings of a consumer. */
export interface ConsumerSetup {
  /** The consumer group. */
  readonly groupId: string;
  /** Topics, with their prefix. */
  readonly topics: readonly string[];
  /** Time without a heartbeat after which the broker reassigns the partitions. */
  readonly sessionTimeoutMs: number;
  /** Time that the broker gives the members to join again. */
  readonly rebalanceTimeoutMs: number;
  /** Interval of the heartbeats. */
  readonly heartbeatIntervalMs: number;
  /** Maximum time that the broker waits for records before it answers a fetch. */
  readonly maxWaitMs: number;
  /** Maximum bytes that one fetch returns for one partition. */
  readonly maxBytesPerPartition: number;
  /**
   * How long the broker keeps the offsets that this member commits; the broker's default if absent.
   * It is set on dead-letter topics, where removed records come back if the offset expires. Only
   * versions 2 to 4 of the request `OffsetCommit` can carry it.
   */
  readonly offsetRetentionMs?: number | undefined;
  /** The clock. */
  readonly clock: Clock;
  /** The consumer's callbacks. */
  readonly events: ConsumerEvents;
}

/** A member of a consumer group. It never commits automatically. */
export interface KafkaConsumer {
  /** Joins the group; resolves once {@linkcode ConsumerEvents.assigned} was called. */
  start(): Promise<void>;
  /**
   * Commits offsets with the member id and generation at the time of the call, never with later
   * ones. Rejects if the group has rebalanced since.
   */
  commit(offsets: readonly PartitionCommit[]): Promise<void>;
  /** Leaves the group and disconnects. */
  stop(): Promise<void>;
}

/** The range of offsets in a partition. */
export interface PartitionRange {
  /** Number of the partition. */
  readonly partition: number;
  /** Offset of its first record. */
  readonly low: bigint;
  /** Offset that its next record will have. */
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
  /** Its name, with its prefix. */
  readonly topic: string;
  /** Number of partitions; the broker's default when it is absent. */
  readonly partitions?: number;
  /** Number of replicas; the broker's default when it is absent. */
  readonly replicas?: number;
  /** Settings of the topic, for instance `retention.ms`. */
  readonly configs: Readonly<Record<string, string>>;
}

/** Options of a write. */
export interface WriteOptions {
  /** Compression of the records; none when it is absent. */
  readonly compression?: Compression;
}

/** The part of a Kafka client that the transport uses. */
export interface KafkaClient {
  /** A limitation of this client. The transport emits it as the warning `setting` when it opens. */
  readonly warning?: string;
  /**
   * Connects and waits for a broker's answer, which needs no ACL. After a failure the transport
   * calls it again, as a probe.
   */
  connect(): Promise<void>;
  /**
   * Adds a listener that is called when the client drops a connection that has stopped responding.
   * Returns a function that removes the listener.
   */
  onSilence?(listener: (cause: Error) => void): () => void;
  /**
   * Writes records with `acks=all`, in order within a partition. The transport sends one batch per
   * topic at a time. After a rejection any of the records may have been written, unless the error
   * says that the broker refused them, or lists those that were not written.
   *
   * @param options Options of the write.
   */
  send(records: readonly OutgoingRecord[], options?: WriteOptions): Promise<void>;
  /** Creates a consumer in a group, without starting it. */
  consumer(setup: ConsumerSetup): KafkaConsumer;
  /** Opens a reader that joins no group. Without this method the transport has no `peek`. */
  reader?(): Promise<KafkaReader>;
  /**
   * Lists all topics that the user may see. Without this method the transport cannot list queues.
   */
  topics?(): Promise<readonly string[]>;
  /** Returns the partition count of each topic. Topics that do not exist are left out. */
  partitions(topics: readonly string[]): Promise<ReadonlyMap<string, number>>;
  /**
   * Returns the offset range of each partition of a topic. Rejects if a partition has no leader,
   * unless `skipLeaderless` is set.
   */
  ranges(topic: string, options?: RangeOptions): Promise<readonly PartitionRange[]>;
  /** Returns a group's committed offsets on a topic. Partitions without a commit are left out. */
  committed(groupId: string, topic: string): Promise<ReadonlyMap<number, bigint>>;
  /**
   * Returns a group's commits on a topic, with their metadata. A client with this method must also
   * write the metadata when it commits. Without it a worker cannot count crashes, or record for the
   * next owner which records above the committed offset are settled.
   */
  commits?(groupId: string, topic: string): Promise<readonly PartitionCommit[]>;
  /**
   * Returns the topics of each member of a group; a member's list is empty while the group
   * rebalances.
   */
  members?(groupId: string): Promise<readonly (readonly string[])[]>;
  /**
   * Returns the client id of each member of a group. Without it a worker cannot detect other SDKs
   * in its group.
   */
  clientIds?(groupId: string): Promise<readonly string[]>;
  /**
   * Returns the topics that a member of a group subscribes to and of which no member has a
   * partition, or `undefined` while the group rebalances. Without this method a member cannot
   * report that the group's leader has left it out.
   */
  unassignedTopics?(groupId: string): Promise<readonly string[] | undefined>;
  /** Reads the settings of topics that exist. */
  configs(topics: readonly string[]): Promise<ReadonlyMap<string, ReadonlyMap<string, string>>>;
  /**
   * Creates the topics that do not exist yet. Some brokers may learn of them only after it
   * resolves.
   */
  createTopics(topics: readonly NewTopic[]): Promise<void>;
  /**
   * Disconnects; nothing is sent until {@linkcode connect} is called again.
   *
   * @param options `signal` stops the wait.
   */
  close(options?: SignalOptions): Promise<void>;
}

/**
 * Options of kafkajs, passed on unchanged. You can pass a `KafkaConfig` of kafkajs; that type is
 * not used here because it needs `@types/node`.
 */
export interface KafkaClientOptions {
  /** The brokers as `host:port`, instead of those of the URL. */
  readonly brokers?: readonly string[] | (() => string[] | Promise<string[]>);
  /** TLS: true, or its options. */
  readonly ssl?: boolean | TlsOptions;
  /** A login that `credentials` cannot express, for instance one with an `authenticationProvider`. */
  readonly sasl?: { readonly mechanism: string; readonly [option: string]: unknown };
  /**
   * Name of the client in the logs and quotas of the broker.
   *
   * @default {"babelqueue"}
   */
  readonly clientId?: string;
  /**
   * Timeout of one socket's connect, in milliseconds.
   *
   * @default {5000}
   */
  readonly connectionTimeout?: number;
  /** Timeout of a login, in milliseconds. */
  readonly authenticationTimeout?: number;
  /** How long before its SASL session expires the client logs in again, in milliseconds. */
  readonly reauthenticationThreshold?: number;
  /**
   * Timeout of a request, in milliseconds. If you do not set it, the client also drops a broker
   * that has not answered on any connection for 10 s.
   *
   * @default {25000}
   */
  readonly requestTimeout?: number;
  /** Retries of connects and of metadata requests; times in milliseconds. */
  readonly retry?: {
    readonly retries?: number;
    readonly initialRetryTime?: number;
    readonly maxRetryTime?: number;
    readonly multiplier?: number;
    readonly factor?: number;
  };
  /**
   * A `logLevel` of kafkajs.
   *
   * @default {0}
   */
  readonly logLevel?: number;
  /** Makes the function that writes the log of kafkajs. */
  logCreator?(level: number): (entry: never) => void;
  /** Opens a socket of `node:net` or `node:tls`, and calls `onConnect` when it is connected. */
  socketFactory?(options: { host: string; port: number; ssl: object; onConnect(): void }): unknown;
}
