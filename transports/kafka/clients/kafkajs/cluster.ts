/**
 * Reaches what a `Kafka` of `kafkajs` works with below its producers, consumers and admin clients: one
 * `Cluster` for each. By itself it asks for all topics of the cluster and fails with any partition without
 * a leader, also of topics that are not its own. It is not part of the client's interface, of which 2.2.4
 * is the last version: an object that is built otherwise is used as it is.
 *
 * @module
 */

import type { Buffer } from "node:buffer";
import type { KafkajsLike } from "../../client.ts";
import { LEADERLESS } from "../../partitions.ts";

/** A partition in a broker's metadata. */
export interface PartitionMetadata {
  /** Not 0: an error. */
  readonly partitionErrorCode: number;
  /** Its number. */
  readonly partitionId: number;
  /** The node that leads it; -1 where none does. */
  readonly leader: number;
}

/** A topic in a broker's metadata. */
export interface TopicMetadata {
  /** Its name. */
  readonly topic: string;
  /** Its partitions. */
  readonly partitionMetadata: readonly PartitionMetadata[];
}

interface MetadataAnswer {
  readonly topicMetadata: readonly TopicMetadata[];
}

interface Protocol {
  readonly request: {
    encode(): Promise<{ readonly buffer: Buffer }>;
  };
  readonly response: { parse(data: MetadataAnswer): Promise<MetadataAnswer> };
}

type Lookup = (api: unknown, definition: unknown) => (options: unknown) => Protocol;

interface Socket {
  destroy(error: Error): void;
}

interface Connection {
  readonly socket?: Socket;
  connect(): Promise<unknown>;
}

/** One node. */
export interface KafkajsBroker {
  /** Its number. */
  readonly nodeId: number | null;
  lookupRequest: Lookup;
  connect(): Promise<void>;
  /** Each connect waits for it with a timer. A release ends one wait. */
  readonly lock?: { release(): unknown };
  metadata(topics?: readonly string[]): Promise<MetadataAnswer>;
  /** Reads records. */
  fetch(request: unknown): Promise<unknown>;
  readonly connectionPool?: {
    readonly host: string;
    readonly port: number;
    readonly pool?: readonly Connection[];
  };
}

/** Work that the client tries again; `bail` ends that. */
export type Retried<T> = (
  bail: (error?: Error) => void,
  count: number,
  waitMs: number,
) => Promise<T>;

type Retrier = <T>(work: Retried<T>) => Promise<T>;

interface Pool {
  retrier: Retrier;
  createBroker(options: unknown): KafkajsBroker;
  refreshMetadata(topics: readonly string[]): Promise<unknown>;
  readonly brokers: Readonly<Record<string, KafkajsBroker>>;
  readonly seedBroker?: KafkajsBroker;
  readonly metadata: MetadataAnswer | null;
  metadataExpireAt: number | null;
  readonly metadataMaxAge?: number;
}

interface TopicOffsets {
  readonly topic: string;
  readonly partitions: readonly { readonly partition: number; readonly offset?: string }[];
}

/** The cluster behind a producer, a consumer or an admin client. */
export interface KafkajsCluster {
  /** The committed offsets of each group. All clusters of a `Kafka` share this map. */
  committedOffsetsByGroup: Map<string, unknown>;
  /** Connects to one of the brokers. */
  connect(): Promise<void>;
  /** Disconnects from all. */
  disconnect(): Promise<void>;
  /** Loads what is said of topics, unless it is known. */
  addMultipleTargetTopics(topics: readonly string[]): Promise<void>;
  /** Asks for the topics; see {@linkcode ClusterHooks.allTopics}. */
  metadata(): Promise<MetadataAnswer>;
  /** Loads it again. */
  refreshMetadata(): Promise<void>;
  /** Loads it again when it is old. */
  refreshMetadataIfNecessary(): Promise<void>;
  /** The partitions of a topic, as they were loaded. */
  findTopicPartitionMetadata(topic: string): readonly PartitionMetadata[];
  /** A connection to a node. */
  findBroker(which: { readonly nodeId: number | string }): Promise<KafkajsBroker>;
  findLeaderForPartitions(topic: string, partitions: unknown): Record<string, readonly number[]>;
  fetchTopicsOffset(topics: readonly TopicOffsets[]): Promise<readonly TopicOffsets[]>;
  /** Retry options of the clients on it. */
  retry?: Record<string, unknown>;
  /** Its own retries. */
  retrier: Retrier;
  readonly brokerPool: Pool;
}

/** Hooks on every cluster that a `Kafka` makes. */
export interface ClusterHooks {
  /** True lets a question without topics ask for every topic, instead of for none. */
  readonly allTopics?: boolean;
  /** It was made. */
  made?(cluster: KafkajsCluster): void;
  /** The metadata of topics has arrived. */
  refreshed?(topics: readonly TopicMetadata[]): void;
  /** True when offsets of partitions without a leader are left out instead of failing. */
  readonly skipLeaderless?: boolean;
}

type MakeCluster = (options: unknown) => KafkajsCluster;

/** LEADER_NOT_AVAILABLE, REPLICA_NOT_AVAILABLE, LISTENER_NOT_FOUND. */
const ABOUT_A_LEADER: ReadonlySet<number> = new Set([5, 9, 72]);
/** Age at which a partition without a leader is asked for again, in milliseconds. */
const LEADERLESS_MAX_AGE_MS = 2_000;
const NAME_OF_MAKER = "private:Kafka:createCluster";
const NAME_OF_RETRY = "private:Kafka:clusterRetry";

/** The function with which the client makes a cluster; undefined when it is built in another way. */
export function clusterMaker(kafka: KafkajsLike): MakeCluster | undefined {
  const key = makerOf(kafka);
  const make = key === undefined ? undefined : (kafka as unknown as Record<symbol, unknown>)[key];
  return typeof make === "function" ? make as MakeCluster : undefined;
}

/**
 * A `Kafka` whose clusters ask for their own topics alone and work on where partitions have no leader.
 *
 * @param kafka The `Kafka`; it is not changed.
 * @param hooks Hooks on its clusters.
 */
export function withClusters(kafka: KafkajsLike, hooks: ClusterHooks): KafkajsLike {
  const key = makerOf(kafka);
  const make = clusterMaker(kafka);
  if (key === undefined || make === undefined) return kafka;
  return Object.create(kafka, {
    [key]: {
      value: (options: unknown) => {
        const cluster = make(options);
        if (isUsable(cluster)) prepare(cluster, hooks);
        return cluster;
      },
    },
  }) as KafkajsLike;
}

/** The retry options that the user gave the client. */
export function userRetry(kafka: KafkajsLike): Record<string, unknown> {
  const key = symbolOf(kafka, NAME_OF_RETRY);
  const retry = key === undefined ? undefined : (kafka as unknown as Record<symbol, unknown>)[key];
  return typeof retry === "object" && retry !== null ? { ...retry } : {};
}

function makerOf(kafka: KafkajsLike): symbol | undefined {
  return symbolOf(kafka, NAME_OF_MAKER);
}

function symbolOf(kafka: object, name: string): symbol | undefined {
  for (
    let at: object | null = kafka;
    at !== null;
    at = Object.getPrototypeOf(at) as object | null
  ) {
    const key = Object.getOwnPropertySymbols(at).find(({ description }) => description === name);
    if (key !== undefined) return key;
  }
  return undefined;
}

function isUsable(cluster: Partial<KafkajsCluster>): boolean {
  const { brokerPool } = cluster;
  return typeof brokerPool?.createBroker === "function" &&
    typeof brokerPool.refreshMetadata === "function" &&
    typeof cluster.findLeaderForPartitions === "function" &&
    typeof cluster.fetchTopicsOffset === "function" &&
    typeof cluster.findTopicPartitionMetadata === "function";
}

function prepare(cluster: KafkajsCluster, hooks: ClusterHooks): void {
  const { brokerPool } = cluster;
  const createBroker = brokerPool.createBroker;
  brokerPool.createBroker = (options) => tolerant(createBroker(options), hooks);
  const refresh = brokerPool.refreshMetadata.bind(brokerPool);
  brokerPool.refreshMetadata = async (topics) => {
    await refresh(topics);
    const metadata = brokerPool.metadata?.topicMetadata ?? [];
    if (metadata.some(hasLeaderless) && brokerPool.metadataExpireAt !== null) {
      const sooner = (brokerPool.metadataMaxAge ?? 0) - LEADERLESS_MAX_AGE_MS;
      brokerPool.metadataExpireAt -= Math.max(0, sooner);
    }
    hooks.refreshed?.(metadata);
  };
  if (hooks.skipLeaderless) skipLeaderless(cluster);
  hooks.made?.(cluster);
}

/** Numbers of the partitions that no broker leads. */
export function leaderlessOf({ partitionMetadata }: TopicMetadata): number[] {
  return partitionMetadata.filter(({ leader }) => leader === LEADERLESS)
    .map(({ partitionId }) => partitionId).sort((a, b) => a - b);
}

function hasLeaderless({ partitionMetadata }: TopicMetadata): boolean {
  return partitionMetadata.some(({ leader }) => leader === LEADERLESS);
}

function skipLeaderless(cluster: KafkajsCluster): void {
  const find = cluster.findLeaderForPartitions.bind(cluster);
  cluster.findLeaderForPartitions = (topic, partitions) => {
    const { [`${LEADERLESS}`]: _, ...led } = find(topic, partitions);
    return led;
  };
  const offsets = cluster.fetchTopicsOffset.bind(cluster);
  cluster.fetchTopicsOffset = async (topics) => {
    const found = await offsets(topics);
    // A topic that is led nowhere is not in the answer, which the client does not expect.
    const absent = topics.filter(({ topic }) => !found.some((one) => one.topic === topic));
    return [...found, ...absent.map(({ topic }) => ({ topic, partitions: [] }))];
  };
}

function tolerant(broker: KafkajsBroker, { allTopics }: ClusterHooks): KafkajsBroker {
  const metadata = broker.metadata;
  broker.metadata = (topics = []) => {
    const lookupRequest: Lookup = (api, definition) => {
      const protocol = broker.lookupRequest(api, definition);
      return (options) => tolerantProtocol(protocol(options), topics.length === 0 && !allTopics);
    };
    return metadata.call(
      Object.create(broker, { lookupRequest: { value: lookupRequest } }),
      topics,
    );
  };
  return broker;
}

function tolerantProtocol({ request, response }: Protocol, none: boolean): Protocol {
  const { encode } = request;
  const { parse } = response;
  return {
    request: {
      ...request,
      async encode() {
        const encoded = await encode.call(request);
        // The list is first. No list at all asks for every topic of the cluster, an empty one for none.
        if (none) encoded.buffer.writeInt32BE(0, 0);
        return encoded;
      },
    },
    response: {
      ...response,
      parse: (data) =>
        parse.call(response, {
          ...data,
          topicMetadata: data.topicMetadata.map((topic) => ({
            ...topic,
            partitionMetadata: topic.partitionMetadata.map(withoutError),
          })),
        }),
    },
  };
}

function withoutError(partition: PartitionMetadata): PartitionMetadata {
  if (!ABOUT_A_LEADER.has(partition.partitionErrorCode)) return partition;
  return { ...partition, partitionErrorCode: 0 };
}
