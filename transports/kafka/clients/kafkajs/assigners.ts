/**
 * The assigners for kafkajs. Its own one has a name that no other client knows, and assigns only the leader's topics.
 *
 * @module
 */

import { Buffer } from "node:buffer";
import type { KafkajsAssigner } from "./types.ts";
import { ASSIGNORS, topicsOf } from "../../groups/assignment.ts";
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
      const wanted = members.map(({ memberId, memberMetadata }) => ({
        memberId,
        topics: MemberMetadata.decode(memberMetadata)!.topics,
      }));
      const counts = new Map<string, number>();
      for (const topic of topicsOf(wanted)) {
        // One topic that is gone must not keep the whole group from being assigned.
        await cluster.addMultipleTargetTopics([topic]).catch(() => {});
        counts.set(topic, cluster.findTopicPartitionMetadata(topic).length);
      }
      return [...share(wanted, counts)].map(([memberId, assignment]) => ({
        memberId,
        memberAssignment: MemberAssignment.encode({ ...FORMAT, assignment }),
      }));
    },
    protocol: ({ topics }) => ({
      name,
      metadata: formats().MemberMetadata.encode({ ...FORMAT, topics }),
    }),
  }));
}
