/**
 * Plugs the standard `range` and `roundrobin` assignors into kafkajs. Its built-in assigner has a
 * name that no other client knows, and assigns only the topics that the group's leader reads.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { KafkajsAssigner } from "./types.ts";
import { ASSIGNORS, subscribedTopics } from "../../groups/assignment.ts";
import { encodeCounts, reportedCounts } from "../../groups/partition_counts.ts";
import type { KafkajsCluster } from "./cluster.ts";

/** The kafkajs codecs for the subscriptions and assignments that a group's members exchange. */
// @ts-ignore: the client is optional, so its types may be missing
export type MemberFormats = typeof import("kafkajs").AssignerProtocol;

const DEFAULT_FIELDS = { version: 0, userData: Buffer.alloc(0) };

/**
 * Creates the consumer option `partitionAssigners`. kafkajs is loaded lazily, so its codecs are
 * passed as a getter. `getFormats` is called only during a join, when the package has loaded.
 */
export function kafkajsAssigners(
  getFormats: () => MemberFormats,
): ((options: { cluster: KafkajsCluster }) => KafkajsAssigner)[] {
  return [...ASSIGNORS].map(([name, assignPartitions]) => ({ cluster }) => ({
    name,
    version: 0,
    async assign({ members }) {
      const { MemberMetadata, MemberAssignment } = getFormats();
      const subscriptions = members.map(({ memberId, memberMetadata }) => {
        const { topics, userData } = MemberMetadata.decode(memberMetadata)!;
        return { memberId, topics, userData };
      });
      // This runs on the group's leader, which may not be allowed to see the other members' topics.
      // So each member reports its topics' partition counts in `userData` (see `protocol` below).
      const counts = reportedCounts(subscriptions);
      for (const topic of subscribedTopics(subscriptions)) {
        // A deleted or forbidden topic must not fail the assignment of the whole group.
        if (!counts.has(topic)) await cluster.addMultipleTargetTopics([topic]).catch(() => {});
        counts.set(topic, Math.max(counts.get(topic) ?? 0, cachedCount(cluster, topic)));
      }
      return [...assignPartitions(subscriptions, counts)].map(([memberId, assignment]) => ({
        memberId,
        memberAssignment: MemberAssignment.encode({ ...DEFAULT_FIELDS, assignment }),
      }));
    },
    protocol: ({ topics }) => ({
      name,
      metadata: getFormats().MemberMetadata.encode({
        ...DEFAULT_FIELDS,
        topics,
        userData: encodeCounts(topics, (topic) => cachedCount(cluster, topic)),
      }),
    }),
  }));
}

/** Returns a topic's partition count in the cached metadata, or 0 if the topic is not in it. */
function cachedCount(cluster: KafkajsCluster, topic: string): number {
  return cluster.findTopicPartitionMetadata(topic).length;
}
