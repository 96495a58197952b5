/**
 * The assigners for kafkajs. Its own one has a name that no other client knows, and assigns only the leader's topics.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { KafkajsAssigner } from "./types.ts";
import { ASSIGNORS, topicsOf } from "../../groups/assignment.ts";
import { encodeCounts, reportedCounts } from "../../groups/partition_counts.ts";
import type { KafkajsCluster } from "./cluster.ts";

/** The client's encoders of what members and their leader tell each other. */
export type MemberFormats = typeof import("kafkajs").AssignerProtocol;

const FORMAT = { version: 0, userData: Buffer.alloc(0) };

/** Makes the assigners. They call `formats` only at a join, when the client's package is loaded. */
export function kafkajsAssigners(
  formats: () => MemberFormats,
): ((options: { cluster: KafkajsCluster }) => KafkajsAssigner)[] {
  return [...ASSIGNORS].map(([name, share]) => ({ cluster }) => ({
    name,
    version: 0,
    async assign({ members }) {
      const { MemberMetadata, MemberAssignment } = formats();
      const wanted = members.map(({ memberId, memberMetadata }) => {
        const { topics, userData } = MemberMetadata.decode(memberMetadata)!;
        return { memberId, topics, userData };
      });
      const counts = reportedCounts(wanted);
      for (const topic of topicsOf(wanted)) {
        // A topic that is gone or forbidden must not keep the whole group from being assigned.
        if (!counts.has(topic)) await cluster.addMultipleTargetTopics([topic]).catch(() => {});
        counts.set(topic, Math.max(counts.get(topic) ?? 0, knownCount(cluster, topic)));
      }
      return [...share(wanted, counts)].map(([memberId, assignment]) => ({
        memberId,
        memberAssignment: MemberAssignment.encode({ ...FORMAT, assignment }),
      }));
    },
    protocol: ({ topics }) => ({
      name,
      metadata: formats().MemberMetadata.encode({
        ...FORMAT,
        topics,
        userData: encodeCounts(topics, (topic) => knownCount(cluster, topic)),
      }),
    }),
  }));
}

/** Returns a topic's partition count in the cached metadata, or 0 if the topic is not in it. */
function knownCount(cluster: KafkajsCluster, topic: string): number {
  return cluster.findTopicPartitionMetadata(topic).length;
}
