/**
 * The `Cluster` below each producer, consumer and admin client of kafkajs, as far as the client's types declare it.
 *
 * @module
 */

import type { PartitionRange, TopicPartition } from "../../client.ts";
import { LEADERLESS } from "../../records/partitions.ts";

/** A partition in a broker's metadata. */
export interface PartitionMetadata {
  /** An error unless it is 0. */
  readonly partitionErrorCode: number;
  readonly partitionId: number;
  /** The node that leads it; -1 where none does. */
  readonly leader: number;
}

/** A topic in a broker's metadata. */
export interface TopicMetadata {
  readonly topic: string;
  /** Absent unless the request was one of `newer_requests.ts`. */
  readonly topicId?: string;
  readonly partitionMetadata: readonly PartitionMetadata[];
}

/** A broker's metadata. */
export interface Metadata {
  readonly topicMetadata: readonly TopicMetadata[];
}

/** One node. */
export interface KafkajsBroker {
  connect(): Promise<void>;
  metadata(topics?: readonly string[]): Promise<Metadata>;
  fetch(request: object): Promise<unknown>;
}

interface TopicOffsets {
  readonly topic: string;
  readonly partitions: readonly { readonly partition: number; readonly offset?: string }[];
  /** In a request: the first offset instead of the next one. */
  readonly fromBeginning?: boolean;
}

/** The connections to the nodes, and their metadata. */
export interface KafkajsCluster {
  connect(): Promise<void>;
  disconnect(): Promise<void>;
  /** Loads the metadata of topics, unless it is known. */
  addMultipleTargetTopics(topics: readonly string[]): Promise<void>;
  metadata(): Promise<Metadata>;
  refreshMetadata(): Promise<void>;
  /** The nodes that a consumer fetches from. */
  getNodeIds(): readonly (number | string)[];
  /** The partitions of a topic, as they were loaded. */
  findTopicPartitionMetadata(topic: string): readonly PartitionMetadata[];
  findBroker(which: { readonly nodeId: number | string }): Promise<KafkajsBroker>;
  findGroupCoordinator(group: { readonly groupId: string }): Promise<KafkajsBroker>;
  findLeaderForPartitions(topic: string, partitions: unknown): Record<string, readonly number[]>;
  fetchTopicsOffset(topics: readonly TopicOffsets[]): Promise<readonly TopicOffsets[]>;
}

/** The offsets of a partition; undefined while it has no leader. */
export async function rangeOf(
  cluster: KafkajsCluster,
  { topic, partition }: TopicPartition,
): Promise<PartitionRange | undefined> {
  const at = async (fromBeginning: boolean): Promise<string | undefined> => {
    const asked = { topic, partitions: [{ partition }], fromBeginning };
    return (await cluster.fetchTopicsOffset([asked]))[0]?.partitions[0]?.offset;
  };
  const [low, high] = [await at(true), await at(false)];
  if (low === undefined || high === undefined) return undefined;
  return { partition, low: BigInt(low), high: BigInt(high) };
}

/** Numbers of the partitions that no broker leads. */
export function leaderlessOf({ partitionMetadata }: TopicMetadata): number[] {
  return partitionMetadata.filter(({ leader }) => leader === LEADERLESS)
    .map(({ partitionId }) => partitionId).sort((a, b) => a - b);
}
