/**
 * Lets kafkajs work on a topic of which some partitions have no leader.
 *
 * @module
 */

import type { Buffer } from "node:buffer";
import { LEADERLESS } from "../../../records/partitions.ts";
import {
  type KafkajsCluster,
  leaderlessOf,
  type Metadata,
  type PartitionMetadata,
} from "../cluster.ts";
import { metadataWithIds } from "../newer_requests.ts";
import type { Broker, ClusterHooks, InnerCluster, Protocol } from "./shapes.ts";
import { speaks, withNewerRequest, withProtocol } from "./requests.ts";

/** LEADER_NOT_AVAILABLE, REPLICA_NOT_AVAILABLE, LISTENER_NOT_FOUND. */
const ABOUT_A_LEADER: ReadonlySet<number> = new Set([5, 9, 72]);
/** Age at which a partition without a leader is asked for again, in milliseconds. */
const LEADERLESS_MAX_AGE_MS = 2_000;

/**
 * The client would not see a new leader until its metadata expires. So metadata with a partition that has no leader
 * expires early. Each refresh is also reported to the hook `refreshed`.
 */
export function refreshLeaderlessSooner({ brokerPool }: InnerCluster, hooks: ClusterHooks): void {
  const refresh = brokerPool.refreshMetadata.bind(brokerPool);
  brokerPool.refreshMetadata = async (topics) => {
    await refresh(topics);
    const metadata = brokerPool.metadata?.topicMetadata ?? [];
    const hasLeaderless = metadata.some((topic) => leaderlessOf(topic).length > 0);
    if (hasLeaderless && brokerPool.metadataExpireAt !== null) {
      const sooner = (brokerPool.metadataMaxAge ?? 0) - LEADERLESS_MAX_AGE_MS;
      brokerPool.metadataExpireAt -= Math.max(0, sooner);
    }
    hooks.refreshed?.(metadata);
  };
}

/** When one partition has no leader, the client fails to list the offsets of all. So such partitions are left out. */
export function skipLeaderless(cluster: KafkajsCluster): void {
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

/**
 * Without topics, the client asks for the metadata of all, and it fails for any partition without a leader. So its
 * request and the answer are corrected. For the ids of topics, a newer request is sent if the node speaks it.
 */
export function patchMetadata(broker: Broker, { allTopics, topicIds }: ClusterHooks): void {
  const { metadata } = broker;
  broker.metadata = (topics = []) => {
    const asksForNone = topics.length === 0 && !allTopics;
    const newer = topicIds && topics.length > 0 ? metadataWithIds(topics) : undefined;
    const change = (one: Protocol): Protocol =>
      tolerantOfLeaderless(
        newer && speaks(broker, newer) ? withNewerRequest(one, newer) : one,
        asksForNone,
      );
    return metadata.call(withProtocol(broker, change), topics);
  };
}

/** Hides the errors about leaders in an answer with metadata, so that the client accepts the rest. */
function tolerantOfLeaderless({ request, response }: Protocol, asksForNone: boolean): Protocol {
  const encode = async (): Promise<{ readonly buffer: Buffer }> => {
    const encoded = await request.encode();
    // The list is first. No list at all asks for every topic of the cluster, an empty one for none.
    if (asksForNone) encoded.buffer.writeInt32BE(0, 0);
    return encoded;
  };
  const withoutError = (partition: PartitionMetadata): PartitionMetadata =>
    ABOUT_A_LEADER.has(partition.partitionErrorCode)
      ? { ...partition, partitionErrorCode: 0 }
      : partition;
  const parse = (data: Metadata): Promise<Metadata> =>
    response.parse({
      ...data,
      topicMetadata: data.topicMetadata.map((topic) => ({
        ...topic,
        partitionMetadata: topic.partitionMetadata.map(withoutError),
      })),
    });
  return { request: { ...request, encode }, response: { ...response, parse } };
}
