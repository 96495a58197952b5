/**
 * Describes a Kafka transport to operator tools such as the CLI: its brokers, its consumer group,
 * and who reads a topic. `ToolSupport` documents each member.
 *
 * @module
 */

import type { ToolSupport } from "@bq/core/transport";
import { unreadRanges } from "../groups/unread.ts";
import type { KafkaClient } from "../client.ts";
import { toTopicName } from "../message.ts";
import type { ResolvedOptions } from "../options.ts";
import { copyForHeaderOf } from "../tiers/copy_for.ts";

/**
 * Creates the transport's `forTools` member.
 *
 * @param isDefaultGroup True if the user did not set a group, so that the default is only a guess.
 * @param getClient Returns the client. It may be called only while the transport is open.
 */
export function toolSupport(
  options: ResolvedOptions,
  isDefaultGroup: boolean,
  getClient: () => KafkaClient,
): ToolSupport {
  const { prefix, groupId, clientOptions: { brokers } } = options;
  const topicExists = async (topic: string): Promise<boolean> =>
    (await getClient().partitions([topic])).has(topic);
  return {
    location: () => ({
      host: options.client === undefined && Array.isArray(brokers) ? brokers.join(",") : null,
      settings: { ...(prefix !== "" && { prefix }), group: groupId },
    }),
    groups: {
      noun: "group",
      own: groupId,
      isAssumed: isDefaultGroup,
      // A retry is addressed to one group by a header, `<topic>/<group>`. With an empty group, this
      // is the prefix that those headers share.
      markStartOf: (queue) => copyForHeaderOf({ topic: prefix + queue, groupId: "" }),
      // Returns a test for whether `group` has committed past a message.
      async passedBy(group, queue) {
        const committed = await getClient().committed(group, toTopicName(prefix, queue));
        return (id) => {
          // The id of a peeked message is `<topic>:<partition>:<offset>`.
          const [, partition, offset] = id.split(":");
          return BigInt(offset!) < (committed.get(Number(partition)) ?? 0n);
        };
      },
    },
    async useOf(queue, group = groupId) {
      const topic = toTopicName(prefix, queue);
      if (!await topicExists(topic)) return { exists: false, consumers: 0 };
      const members = await getClient().members?.(group);
      // Each member is listed as its subscribed topics, which are empty while the group rebalances.
      const isCountKnown = members?.every((topics) => topics.length > 0);
      const subscribers = members?.filter((topics) => topics.includes(topic));
      return { exists: true, consumers: isCountKnown ? subscribers!.length : null };
    },
    // Explains why a queue may look empty: its topic has records, but this group has read them all,
    // so the user may have chosen the wrong group.
    async elsewhere(queues) {
      const hints: string[] = [];
      // A group that the user named and that has members is most likely the workers' group.
      if (!isDefaultGroup && (await getClient().members?.(groupId))?.length) return hints;
      for (const topic of queues.map((queue) => toTopicName(prefix, queue))) {
        if (!await topicExists(topic)) continue;
        const ranges = await getClient().ranges(topic);
        if (ranges.every(({ low, high }) => low === high)) continue;
        if ((await unreadRanges(getClient(), groupId, topic)).length > 0) continue;
        hints.push(
          `The group '${groupId}' has read all of '${topic}'. Other groups have their own ` +
            "offsets, and may still have unread messages.",
        );
      }
      return hints;
    },
  };
}
