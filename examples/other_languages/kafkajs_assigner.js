/**
 * Lets kafkajs consumers, such as those of the official Node SDK, share a consumer group with this
 * library's workers. Create them with `kafka.consumer({ groupId, partitionAssigners })`.
 *
 * @module
 */

import kafkajs from "kafkajs";

const { MemberMetadata, MemberAssignment } = kafkajs.AssignerProtocol;

const range = ({ cluster }) => ({
  name: "range",
  version: 0,
  protocol: ({ topics }) => ({
    name: "range",
    metadata: MemberMetadata.encode({ version: 0, topics }),
  }),
  async assign({ members }) {
    const all = members.map(({ memberId, memberMetadata }) => ({
      memberId,
      topics: MemberMetadata.decode(memberMetadata).topics,
      assignment: {},
    })).sort((a, b) => a.memberId < b.memberId ? -1 : 1);
    // The leader assigns the topics of every member, not only its own.
    for (const topic of new Set(all.flatMap(({ topics }) => topics))) {
      // A deleted topic must not stop the others.
      await cluster.addTargetTopic(topic).catch(() => {});
      const count = cluster.findTopicPartitionMetadata(topic).length;
      const readers = all.filter(({ topics }) => topics.includes(topic));
      for (let partition = 0; partition < count; partition++) {
        const at = Math.floor(partition * readers.length / count);
        (readers[at].assignment[topic] ??= []).push(partition);
      }
    }
    return all.map(({ memberId, assignment }) => ({
      memberId,
      memberAssignment: MemberAssignment.encode({ version: 0, assignment }),
    }));
  },
});

const { roundRobin } = kafkajs.PartitionAssigners;
/** Includes `roundRobin`, so that new and old instances can share the group during a rollout. */
export const partitionAssigners = [range, roundRobin];
