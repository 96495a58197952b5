/**
 * Patches kafkajs's metadata handling, mainly so that a topic stays usable while some of its
 * partitions have no leader. `clusters.ts` applies the patches.
 *
 * @module
 */

import type { Buffer } from "node:buffer";
import { LEADERLESS } from "../../../records/partitions.ts";
import {
  type KafkajsCluster,
  leaderlessPartitions,
  type Metadata,
  type PartitionMetadata,
} from "../cluster.ts";
import { metadataWithIds } from "../newer_requests.ts";
import type { Broker, ClusterHooks, InnerCluster, Protocol } from "./shapes.ts";
import { supportsVersion, withNewerRequest, withProtocol } from "./requests.ts";

/** LEADER_NOT_AVAILABLE, REPLICA_NOT_AVAILABLE, LISTENER_NOT_FOUND. */
const LEADER_ERROR_CODES: ReadonlySet<number> = new Set([5, 9, 72]);
/** How long metadata is cached if it has a partition without a leader. */
const LEADERLESS_MAX_AGE_MS = 2_000;

/**
 * Expires metadata early if a partition has no leader, because kafkajs would not see a new leader
 * until the cache expires. Also reports each refresh to the `onMetadataRefreshed` hook.
 */
export function refreshLeaderlessSooner({ brokerPool }: InnerCluster, hooks: ClusterHooks): void {
  const refresh = brokerPool.refreshMetadata.bind(brokerPool);
  brokerPool.refreshMetadata = async (topics) => {
    await refresh(topics);
    const metadata = brokerPool.metadata?.topicMetadata ?? [];
    const hasLeaderless = metadata.some((topic) => leaderlessPartitions(topic).length > 0);
    if (hasLeaderless && brokerPool.metadataExpireAt !== null) {
      const shortenByMs = (brokerPool.metadataMaxAge ?? 0) - LEADERLESS_MAX_AGE_MS;
      brokerPool.metadataExpireAt -= Math.max(0, shortenByMs);
    }
    hooks.onMetadataRefreshed?.(metadata);
  };
}

/** Omits leaderless partitions from offset queries, which would otherwise fail as a whole. */
export function skipLeaderless(cluster: KafkajsCluster): void {
  const findLeaders = cluster.findLeaderForPartitions.bind(cluster);
  cluster.findLeaderForPartitions = (topic, partitions) => {
    // The result maps node ids to partitions. Drop the entry for "no leader".
    const { [`${LEADERLESS}`]: _, ...partitionsByLeader } = findLeaders(topic, partitions);
    return partitionsByLeader;
  };
  const fetchOffsets = cluster.fetchTopicsOffset.bind(cluster);
  cluster.fetchTopicsOffset = async (topics) => {
    const offsets = await fetchOffsets(topics);
    // A topic with no leader at all is now missing from the result, which kafkajs does not expect.
    const missing = topics.filter(({ topic }) => !offsets.some((entry) => entry.topic === topic));
    return [...offsets, ...missing.map(({ topic }) => ({ topic, partitions: [] }))];
  };
}

/**
 * Patches a broker's `Metadata` requests:
 *
 * - Given no topics, kafkajs requests them all. The patch requests none unless `allTopics` is set.
 * - kafkajs rejects a response in which any partition has no leader. The patch accepts it.
 * - With `topicIds`, the patch sends a newer request version that returns topic ids, provided that
 *   the node supports that version.
 */
export function patchMetadata(broker: Broker, { allTopics, topicIds }: ClusterHooks): void {
  const { metadata } = broker;
  broker.metadata = (topics = []) => {
    const wantsNoTopics = topics.length === 0 && !allTopics;
    const idRequest = topicIds && topics.length > 0 ? metadataWithIds(topics) : undefined;
    const patchProtocol = (protocol: Protocol): Protocol =>
      patchMetadataProtocol(
        idRequest && supportsVersion(broker, idRequest)
          ? withNewerRequest(protocol, idRequest)
          : protocol,
        wantsNoTopics,
      );
    return metadata.call(withProtocol(broker, patchProtocol), topics);
  };
}

/** Clears the response's leader errors. With `wantsNoTopics`, also makes the request list none. */
function patchMetadataProtocol({ request, response }: Protocol, wantsNoTopics: boolean): Protocol {
  const encode = async (): Promise<{ readonly buffer: Buffer }> => {
    const encoded = await request.encode();
    // The request starts with the topic count. A null list means every topic, and 0 means none.
    if (wantsNoTopics) encoded.buffer.writeInt32BE(0, 0);
    return encoded;
  };
  const clearLeaderError = (partition: PartitionMetadata): PartitionMetadata =>
    LEADER_ERROR_CODES.has(partition.partitionErrorCode)
      ? { ...partition, partitionErrorCode: 0 }
      : partition;
  const parse = (data: Metadata): Promise<Metadata> =>
    response.parse({
      ...data,
      topicMetadata: data.topicMetadata.map((topic) => ({
        ...topic,
        partitionMetadata: topic.partitionMetadata.map(clearLeaderError),
      })),
    });
  return { request: { ...request, encode }, response: { ...response, parse } };
}
