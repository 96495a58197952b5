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
  /** The key. */
  readonly key: Buffer | null;
  /** The value. */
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
  /** Its offset, in decimal digits. */
  readonly offset: string;
  /** The key. */
  readonly key: Buffer | null;
  /** The value. */
  readonly value: Buffer | null;
  /** Unix milliseconds, in decimal digits. */
  readonly timestamp: string;
  /** The headers by name. A repeated header is an array. */
  readonly headers?: Readonly<Record<string, unknown>>;
  /** Set on a placeholder message that carries records which the transport has already decoded. */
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

/** A producer of kafkajs. */
export interface KafkajsProducer {
  /** Connects. */
  connect(): Promise<void>;
  /** Disconnects. */
  disconnect(): Promise<void>;
  /** Writes records. */
  send(
    batch: { topic: string; acks: number; compression?: number; messages: KafkajsMessage[] },
  ): Promise<unknown>;
}

/** A consumer of kafkajs. */
export interface KafkajsConsumer {
  /** Connects. */
  connect(): Promise<void>;
  /** Leaves the group and disconnects. */
  disconnect(): Promise<void>;
  /** Subscribes to topics. */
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
  /** Commits outside a batch. */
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

/** An admin client of kafkajs. */
export interface KafkajsAdmin {
  /** Connects. */
  connect(): Promise<void>;
  /** Disconnects. */
  disconnect(): Promise<void>;
  /** Returns the partitions of the given topics, or of all topics. */
  fetchTopicMetadata(options?: { topics: string[] }): Promise<{
    topics: { name: string; partitions: unknown[] }[];
  }>;
  /** Returns the brokers. */
  describeCluster?(): Promise<unknown>;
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
  /** Returns the members of groups. Without it the worker cannot detect another re-injector. */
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
  /** Creates topics. */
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
