/**
 * The part of the kafkajs API that the transport uses. The types are structural, so that users can
 * pass in a client of any kafkajs version.
 *
 * @module
 */

import type { Buffer } from "node:buffer";
import type { IncomingRecord } from "../../client.ts";

/** A record in the form that a kafkajs producer takes. */
export interface KafkajsMessage {
  /** Chooses the partition. Null if the record has no key. */
  readonly key: Buffer | null;
  /** The record's body, or null if it has none. */
  readonly value: Buffer | null;
  /** Unix milliseconds, in decimal digits. */
  readonly timestamp: string;
  /** The headers by name. A repeated header is an array. */
  readonly headers: Record<string, Buffer | string | (Buffer | string)[]>;
  /** The partition, once it has been chosen. */
  partition?: number;
}

/** A record in the form that a kafkajs consumer returns. */
export interface KafkajsRecord {
  /** The record's offset in its partition, in decimal digits. */
  readonly offset: string;
  /** Null if the record has no key. */
  readonly key: Buffer | null;
  /** The record's body, or null if it has none. */
  readonly value: Buffer | null;
  /** Unix milliseconds, in decimal digits. */
  readonly timestamp: string;
  /** The headers by name. A repeated header is an array. */
  readonly headers?: Readonly<Record<string, unknown>>;
  /**
   * When the transport decodes a fetch itself, kafkajs gets only a placeholder message. This field
   * of the placeholder holds the decoded records.
   */
  readonly carried?: readonly IncomingRecord[];
}

/** Offsets to commit. */
export interface KafkajsOffsets {
  /** The offsets, grouped by topic and partition. */
  topics: {
    topic: string;
    partitions: { partition: number; offset: string; metadata?: string | null }[];
  }[];
}

/** The argument of `eachBatch` in kafkajs. */
export interface KafkajsBatchPayload {
  /** The records of one partition. */
  readonly batch: {
    readonly topic: string;
    readonly partition: number;
    readonly messages: readonly KafkajsRecord[];
    lastOffset(): string;
  };
  /** Marks an offset as processed, so that fetching continues after it. */
  resolveOffset(offset: string): void;
  /** Commits these offsets once, in the current generation of the group. */
  commitOffsetsIfNecessary(offsets: KafkajsOffsets): Promise<void>;
}

/** The result of `kafka.producer()`. */
export interface KafkajsProducer {
  /** Connects to the cluster. It must finish before `send` is called. */
  connect(): Promise<void>;
  /** Closes the producer's connections. */
  disconnect(): Promise<void>;
  /** Writes records to one topic. `acks: -1` waits for all in-sync replicas. */
  send(
    batch: { topic: string; acks: number; compression?: number; messages: KafkajsMessage[] },
  ): Promise<unknown>;
}

/** The result of `kafka.consumer()`. */
export interface KafkajsConsumer {
  /** Connects to the cluster, without joining the group. */
  connect(): Promise<void>;
  /** Leaves the group and disconnects. */
  disconnect(): Promise<void>;
  /** Selects the topics. With `fromBeginning`, a partition without a commit is read in full. */
  subscribe(topics: { topics: string[]; fromBeginning: boolean }): Promise<void>;
  /** Joins the group and begins to fetch. */
  run(options: {
    autoCommit: boolean;
    eachBatchAutoResolve: boolean;
    partitionsConsumedConcurrently: number;
    eachBatch(payload: KafkajsBatchPayload): Promise<void>;
  }): Promise<void>;
  /** Sets the offset from which a partition is fetched next. */
  seek(place: { topic: string; partition: number; offset: string }): void;
  /** Commits outside `eachBatch`, and retries on failure. */
  commitOffsets?(offsets: { topic: string; partition: number; offset: string }[]): Promise<void>;
  /** Stops fetching from the given partitions. */
  pause(topics: { topic: string; partitions: number[] }[]): void;
  /** Resumes fetching from the given partitions. */
  resume(topics: { topic: string; partitions: number[] }[]): void;
  /**
   * Adds a listener for an event such as `consumer.group_join`. Returns a function that removes it.
   */
  on(event: string, listener: (event: { payload: unknown }) => void): () => void;
}

/** The result of `kafka.admin()`. */
export interface KafkajsAdmin {
  /** Connects to the cluster. The transport calls it before every request. */
  connect(): Promise<void>;
  /** Closes the admin client's connections. */
  disconnect(): Promise<void>;
  /** Returns the partitions of the given topics, or of all topics. */
  fetchTopicMetadata(options?: { topics: string[] }): Promise<{
    topics: { name: string; partitions: { replicas?: readonly number[] }[] }[];
  }>;
  /** Lists the brokers. */
  describeCluster?(): Promise<{ brokers: readonly { nodeId: number }[] }>;
  /** Returns the offset range of each partition. */
  fetchTopicOffsets(
    topic: string,
  ): Promise<{ partition: number; low: string; high: string }[]>;
  /** Returns the committed offsets of a group. */
  fetchOffsets(options: { groupId: string; topics: string[] }): Promise<
    {
      topic: string;
      partitions: { partition: number; offset: string; metadata?: string | null }[];
    }[]
  >;
  /**
   * Returns the members of groups. Without this method, a worker cannot detect that another process
   * is already moving due retries back to their queue.
   */
  describeGroups?(
    groupIds: string[],
  ): Promise<
    {
      groups: {
        state?: string;
        members: { memberMetadata: Uint8Array; memberAssignment?: Uint8Array; clientId?: string }[];
      }[];
    }
  >;
  /** Returns the settings of topics. */
  describeConfigs(options: {
    includeSynonyms: boolean;
    resources: { type: number; name: string }[];
  }): Promise<
    {
      resources: {
        resourceName: string;
        configEntries: { configName: string; configValue: string }[];
      }[];
    }
  >;
  /** Creates topics. Resolves to false if they all exist already. */
  createTopics(options: {
    waitForLeaders: boolean;
    topics: {
      topic: string;
      numPartitions?: number;
      replicationFactor?: number;
      configEntries: { name: string; value: string }[];
    }[];
  }): Promise<boolean>;
}

/** A strategy that assigns partitions to the members of a group. */
export interface KafkajsAssigner {
  /** The name by which the members agree on a strategy, such as `range`. */
  readonly name: string;
  /** The version of the strategy's format. */
  readonly version: number;
  /** Distributes the partitions. Only the group's leader runs it. */
  assign(group: {
    members: { memberId: string; memberMetadata: Buffer }[];
  }): Promise<{ memberId: string; memberAssignment: Buffer }[]>;
  /** Returns the name and the encoded subscription that a member sends when it joins. */
  protocol(subscription: { topics: string[] }): { name: string; metadata: Buffer };
}

/** An instance of the kafkajs class `Kafka`. */
export interface KafkajsLike {
  /** Creates a producer. */
  producer(options: Record<string, unknown>): KafkajsProducer;
  /** Creates a consumer. */
  consumer(options: { groupId: string; [option: string]: unknown }): KafkajsConsumer;
  /** Creates an admin client. */
  admin(options?: Record<string, unknown>): KafkajsAdmin;
}
