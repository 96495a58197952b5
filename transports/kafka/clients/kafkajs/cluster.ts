/**
 * The `Cluster` below each producer, consumer and admin client of kafkajs, as far as the client's types declare it.
 *
 * @module
 */

import { LEADERLESS } from "../../partitions.ts";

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
  readonly partitions: readonly object[];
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
  findLeaderForPartitions(topic: string, partitions: unknown): Record<string, readonly number[]>;
  fetchTopicsOffset(topics: readonly TopicOffsets[]): Promise<readonly TopicOffsets[]>;
}

/** Numbers of the partitions that no broker leads. */
export function leaderlessOf({ partitionMetadata }: TopicMetadata): number[] {
  return partitionMetadata.filter(({ leader }) => leader === LEADERLESS)
    .map(({ partitionId }) => partitionId).sort((a, b) => a - b);
}
