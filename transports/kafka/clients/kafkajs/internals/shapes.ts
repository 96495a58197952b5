/**
 * The undocumented members of kafkajs that the patches use, and the hooks that they call.
 *
 * @module
 */

import type { Buffer } from "node:buffer";
import type { Socket } from "node:net";
import type { IncomingRecord, PartitionOffset, ReadRecords } from "../../../client.ts";
import type { KafkajsMessage } from "../types.ts";
import type { RawRecords } from "../../../records/batches.ts";
import type { KafkajsBroker, KafkajsCluster, Metadata, TopicMetadata } from "../cluster.ts";

export interface Protocol {
  readonly request: { readonly apiVersion: number; encode(): Promise<{ readonly buffer: Buffer }> };
  readonly response: {
    decode(answer: Buffer): Promise<FetchAnswer>;
    parse(data: Metadata): Promise<Metadata>;
  };
}

export interface FetchRequest {
  readonly topics: readonly {
    readonly topic: string;
    readonly partitions: readonly { readonly partition: number; readonly fetchOffset: string }[];
  }[];
}

export interface FetchAnswer {
  readonly responses: readonly {
    readonly topicName: string;
    readonly partitions: readonly {
      readonly partition: number;
      abortedTransactions: unknown;
      messages: { readonly offset: string; readonly carried?: readonly IncomingRecord[] }[];
    }[];
  }[];
}

interface ProduceRequest {
  readonly topicData: readonly {
    readonly partitions: readonly {
      readonly partition: number;
      readonly messages: readonly KafkajsMessage[];
    }[];
  }[];
}

export interface ProduceAnswer {
  readonly topics: readonly {
    readonly partitions: readonly { readonly partition: number; readonly errorCode: number }[];
  }[];
}

/** The requests of one connection. */
export interface RequestQueue {
  readonly pending: readonly unknown[];
  readonly inflight: ReadonlyMap<
    number,
    { readonly sentAt: number; readonly requestTimeout: number; timeoutRequest(): void }
  >;
  readonly requestTimeout: number;
  readonly enforceRequestTimeout: boolean;
  isConnected(): boolean;
  /** Clears its timers. */
  destroy(): void;
  scheduleCheckPendingRequests?(): void;
  scheduleRequestTimeoutCheck(): void;
}

export type Lookup = (apiKey: number, definition: unknown) => (request: FetchRequest) => Protocol;

export interface Broker extends KafkajsBroker {
  lookupRequest: Lookup;
  /** The versions of each request that the node speaks. */
  readonly versions?: Readonly<Record<number, { minVersion: number; maxVersion: number }>> | null;
  describeGroups(request: { groupIds: string[] }): Promise<unknown>;
  joinGroup(request: unknown): Promise<unknown>;
  offsetCommit(request: object): Promise<unknown>;
  produce(request: ProduceRequest): Promise<unknown>;
  /** Each connect waits for it with a timer. A release ends one wait. */
  readonly lock?: { release(): unknown };
  readonly connectionPool?: { readonly pool?: readonly Connection[] };
}

export interface Connection {
  readonly socket?: Socket;
  readonly requestQueue?: RequestQueue;
  connect: unknown;
}

/** Work that the client tries again; `bail` ends that. */
export type Retried<T> = (
  bail: (error?: Error) => void,
  count: number,
  waitMs: number,
) => Promise<T>;

export type Retrier = <T>(work: Retried<T>) => Promise<T>;

/** A cluster with its undocumented members. */
export interface InnerCluster extends KafkajsCluster {
  /** All clusters of a `Kafka` share this map. */
  committedOffsetsByGroup: Map<string, unknown>;
  retry?: Record<string, unknown>;
  retrier: Retrier;
  readonly brokerPool: {
    retrier: Retrier;
    createBroker(options: unknown): Broker;
    refreshMetadata(topics: readonly string[]): Promise<unknown>;
    /** Asks one node after the other; null when all have failed. */
    withBroker?(ask: (node: unknown) => Promise<unknown>): Promise<unknown>;
    readonly brokers: Readonly<Record<string, Broker>>;
    readonly seedBroker?: Broker;
    readonly metadata: Metadata | null;
    metadataExpireAt: number | null;
    readonly metadataMaxAge?: number;
  };
}

/** Hooks on every cluster that a `Kafka` makes. */
export interface ClusterHooks {
  /** True lets a question without topics ask for every topic, instead of for none. */
  readonly allTopics?: boolean;
  /** True when offsets of partitions without a leader are left out instead of failing. */
  readonly skipLeaderless?: boolean;
  /** The metadata of topics has arrived. */
  refreshed?(topics: readonly TopicMetadata[]): void;
  /** Reads the fetched batches of a partition in the place of the client. */
  read?(from: PartitionOffset, raw: RawRecords): ReadRecords;
  /** True when the metadata is to have the ids of its topics, where the broker has them. */
  readonly topicIds?: boolean;
  /** Deals with a fetch outside the log in the place of the client, which would start at the beginning. */
  outOfRange?(place: PartitionOffset): Promise<void>;
  /** Sees each message of a failed write to one topic, unless the node has refused its partition. */
  mayBeStored?(message: KafkajsMessage): void;
  /** The retention time of every commit. */
  readonly offsetRetentionMs?: number | undefined;
  /** A socket has connected. */
  connected?(socket: Socket): void;
  /** A request on a socket has timed out. */
  timedOut?(socket: Socket, sentAtMs: number): void;
  /** It was made. */
  made?(cluster: InnerCluster): void;
}
