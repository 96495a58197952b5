/**
 * Types and helpers for the kafkajs `Cluster`, which holds the connections and cached metadata of
 * one producer, consumer or admin client. Members that kafkajs's own types do not declare are in
 * `internals/shapes.ts`.
 *
 * @module
 */

import type { PartitionRange, TopicPartition } from "../../client.ts";
import { LEADERLESS } from "../../records/partitions.ts";

export interface PartitionMetadata {
  /** 0 means no error. */
  readonly partitionErrorCode: number;
  readonly partitionId: number;
  /** The leader's node id, or -1 if there is no leader. */
  readonly leader: number;
}

export interface TopicMetadata {
  readonly topic: string;
  /** Present only in the response to `metadataWithIds` of `newer_requests.ts`. */
  readonly topicId?: string;
  readonly partitionMetadata: readonly PartitionMetadata[];
}

/** A broker's response to a `Metadata` request. */
export interface Metadata {
  readonly topicMetadata: readonly TopicMetadata[];
}

/** A client for one node of the cluster. */
export interface KafkajsBroker {
  connect(): Promise<void>;
  metadata(topics?: readonly string[]): Promise<Metadata>;
  fetch(request: object): Promise<unknown>;
}

/** One topic in the request or the response of `fetchTopicsOffset`. */
interface TopicOffsets {
  readonly topic: string;
  readonly partitions: readonly { readonly partition: number; readonly offset?: string }[];
  /** In a request: true queries the first offset of the log, and false its end offset. */
  readonly fromBeginning?: boolean;
}

/** The connections to the nodes, and the cached metadata. */
export interface KafkajsCluster {
  connect(): Promise<void>;
  disconnect(): Promise<void>;
  /** Loads the metadata of topics, unless the cluster already tracks them. */
  addMultipleTargetTopics(topics: readonly string[]): Promise<void>;
  metadata(): Promise<Metadata>;
  refreshMetadata(): Promise<void>;
  /** The nodes that a consumer fetches from. */
  getNodeIds(): readonly (number | string)[];
  /** Returns a topic's partitions from the cache. */
  findTopicPartitionMetadata(topic: string): readonly PartitionMetadata[];
  findBroker(node: { readonly nodeId: number | string }): Promise<KafkajsBroker>;
  findGroupCoordinator(group: { readonly groupId: string }): Promise<KafkajsBroker>;
  findLeaderForPartitions(topic: string, partitions: unknown): Record<string, readonly number[]>;
  fetchTopicsOffset(topics: readonly TopicOffsets[]): Promise<readonly TopicOffsets[]>;
}

/** Fetches a partition's offset range. Returns undefined while the partition has no leader. */
export async function fetchRange(
  cluster: KafkajsCluster,
  { topic, partition }: TopicPartition,
): Promise<PartitionRange | undefined> {
  const fetchOffset = async (fromBeginning: boolean): Promise<string | undefined> => {
    const request = { topic, partitions: [{ partition }], fromBeginning };
    return (await cluster.fetchTopicsOffset([request]))[0]?.partitions[0]?.offset;
  };
  const [low, high] = [await fetchOffset(true), await fetchOffset(false)];
  if (low === undefined || high === undefined) return undefined;
  return { partition, low: BigInt(low), high: BigInt(high) };
}

/** Returns the ids of a topic's partitions that have no leader, in ascending order. */
export function leaderlessPartitions({ partitionMetadata }: TopicMetadata): number[] {
  return partitionMetadata.filter(({ leader }) => leader === LEADERLESS)
    .map(({ partitionId }) => partitionId).sort((a, b) => a - b);
}
