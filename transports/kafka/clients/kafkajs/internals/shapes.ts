/**
 * Types for the undocumented kafkajs members that the patches use, and for the patches' hooks.
 *
 * @module
 */

import type { Buffer } from "node:buffer";
import type { Socket } from "node:net";
import type { IncomingRecord, PartitionOffset, ReadRecords } from "../../../client.ts";
import type { KafkajsMessage } from "../types.ts";
import type { RawRecords } from "../../../records/batches.ts";
import type { KafkajsBroker, KafkajsCluster, Metadata, TopicMetadata } from "../cluster.ts";

/**
 * The codec of one call. `decode` turns bytes into data, and `parse` throws the errors in the data.
 * Every kind of request uses this interface, although its types name only `Fetch` and `Metadata`.
 */
export interface Protocol {
  readonly request: { readonly apiVersion: number; encode(): Promise<{ readonly buffer: Buffer }> };
  readonly response: {
    decode(bytes: Buffer): Promise<FetchResponse>;
    parse(data: Metadata): Promise<Metadata>;
  };
}

export interface FetchRequest {
  readonly topics: readonly {
    readonly topic: string;
    readonly partitions: readonly { readonly partition: number; readonly fetchOffset: string }[];
  }[];
}

export interface FetchResponse {
  /** The throttle time in milliseconds, up to version 7 of the request. */
  readonly throttleTime?: number;
  /** The throttle time in later versions. kafkajs delays the connection's next request by it. */
  readonly clientSideThrottleTime?: number;
  readonly responses: readonly {
    readonly topicName: string;
    readonly partitions: readonly {
      readonly partition: number;
      abortedTransactions: unknown;
      /** `carried` holds the real records behind a fake message. See `fetches.ts`. */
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

export interface ProduceResponse {
  readonly topics: readonly {
    readonly partitions: readonly { readonly partition: number; readonly errorCode: number }[];
  }[];
}

/** A connection's requests: `pending` ones are unsent, and `inflight` ones await a response. */
export interface RequestQueue {
  readonly pending: readonly unknown[];
  readonly inflight: ReadonlyMap<
    number,
    { readonly sentAt: number; readonly requestTimeout: number; timeoutRequest(): void }
  >;
  readonly requestTimeout: number;
  readonly enforceRequestTimeout: boolean;
  isConnected(): boolean;
  /** Clears the queue's timers. */
  destroy(): void;
  scheduleCheckPendingRequests?(): void;
  scheduleRequestTimeoutCheck(): void;
}

/** Picks a version of a request, and returns a factory for its {@linkcode Protocol}. */
export type Lookup = (apiKey: number, definition: unknown) => (request: FetchRequest) => Protocol;

export interface Broker extends KafkajsBroker {
  lookupRequest: Lookup;
  /** The request versions that the node supports, by API key. */
  readonly versions?: Readonly<Record<number, { minVersion: number; maxVersion: number }>> | null;
  describeGroups(request: { groupIds: string[] }): Promise<unknown>;
  joinGroup(request: unknown): Promise<unknown>;
  offsetCommit(request: object): Promise<unknown>;
  produce(request: ProduceRequest): Promise<unknown>;
  /** Each `connect` waits for this lock, with a timer. A release lets one waiter proceed. */
  readonly lock?: { release(): unknown };
  readonly connectionPool?: { readonly pool?: readonly Connection[] };
}

export interface Connection {
  readonly socket?: Socket;
  readonly requestQueue?: RequestQueue;
  connect: unknown;
}

/** One attempt of a retried operation. `bail` stops the retries; `waitMs` is the next backoff. */
export type RetryAttempt<T> = (
  bail: (error?: Error) => void,
  retryCount: number,
  waitMs: number,
) => Promise<T>;

export type Retrier = <T>(attempt: RetryAttempt<T>) => Promise<T>;

/** A cluster with its undocumented members. */
export interface InnerCluster extends KafkajsCluster {
  /** By default, all clusters of a `Kafka` share this map. */
  committedOffsetsByGroup: Map<string, unknown>;
  retry?: Record<string, unknown>;
  retrier: Retrier;
  readonly brokerPool: {
    retrier: Retrier;
    createBroker(options: unknown): Broker;
    refreshMetadata(topics: readonly string[]): Promise<unknown>;
    /** Tries a request on each node until it succeeds. Returns null if it failed on all. */
    withBroker?(request: (node: unknown) => Promise<unknown>): Promise<unknown>;
    readonly brokers: Readonly<Record<string, Broker>>;
    readonly seedBroker?: Broker;
    readonly metadata: Metadata | null;
    metadataExpireAt: number | null;
    readonly metadataMaxAge?: number;
  };
}

/** Options and callbacks for the clusters that a patched `Kafka` creates. */
export interface ClusterHooks {
  /** If true, a metadata request without topics returns every topic, instead of none. */
  readonly allTopics?: boolean;
  /** If true, offset queries omit partitions that have no leader, instead of failing. */
  readonly skipLeaderless?: boolean;
  onMetadataRefreshed?(topics: readonly TopicMetadata[]): void;
  /** Decodes a partition's fetched batches, in place of kafkajs. */
  read?(from: PartitionOffset, raw: RawRecords): ReadRecords;
  /** If true, metadata includes topic ids, provided that the broker has them. */
  readonly topicIds?: boolean;
  /** Handles a fetch offset outside the log. kafkajs would restart at the log's beginning. */
  outOfRange?(position: PartitionOffset): Promise<void>;
  /** Called for each message of a failed single-topic write, unless its partition was refused. */
  mayBeStored?(message: KafkajsMessage): void;
  /** The retention time to send with every commit. */
  readonly offsetRetentionMs?: number | undefined;
  connected?(socket: Socket): void;
  /** Called when a request on a socket has timed out. `sentAtMs` is a Unix time. */
  timedOut?(socket: Socket, sentAtMs: number): void;
  /** Called with each new cluster, after it has been patched. */
  onCreated?(cluster: InnerCluster): void;
}
