/**
 * Describes a Kafka transport to operator tools such as the CLI: its brokers, its consumer group,
 * and who reads a topic. `ToolSupport` documents each member.
 *
 * @module
 */

import type { ToolSupport } from "@bq/core/transport";
import { unreadRanges } from "../groups/unread.ts";
import type { KafkaClient } from "../client.ts";
import { topicOf } from "../message.ts";
import type { ResolvedOptions } from "../options.ts";
import { copyForHeaderOf } from "../tiers/copy_for.ts";

/**
 * Creates the transport's `forTools`.
 *
 * @param isDefaultGroup True if no option names the group.
 * @param client Returns the client. It may be called only while the transport is open.
 */
export function toolSupport(
  options: ResolvedOptions,
  isDefaultGroup: boolean,
  client: () => KafkaClient,
): ToolSupport {
  const { prefix, groupId, clientOptions: { brokers } } = options;
  const exists = async (topic: string): Promise<boolean> =>
    (await client().partitions([topic])).has(topic);
  return {
    location: () => ({
      host: options.client === undefined && Array.isArray(brokers) ? brokers.join(",") : null,
      settings: { ...(prefix !== "" && { prefix }), group: groupId },
    }),
    groups: {
      noun: "group",
      own: groupId,
      isAssumed: isDefaultGroup,
      // A `copyFor` header is `<topic>/<group>`, so an empty group yields the common prefix.
      markStartOf: (queue) => copyForHeaderOf({ topic: prefix + queue, groupId: "" }),
      async passedBy(group, queue) {
        const committed = await client().committed(group, topicOf(prefix, queue));
        return (id) => {
          // The id of a peeked message is `<topic>:<partition>:<offset>`.
          const [, partition, offset] = id.split(":");
          return BigInt(offset!) < (committed.get(Number(partition)) ?? 0n);
        };
      },
    },
    async useOf(queue, group = groupId) {
      const topic = topicOf(prefix, queue);
      if (!await exists(topic)) return { exists: false, consumers: 0 };
      const members = await client().members?.(group);
      // Each member is a list of topics. The lists are empty while the group rebalances.
      const isCountKnown = members?.every((topics) => topics.length > 0);
      const readers = members?.filter((topics) => topics.includes(topic));
      return { exists: true, consumers: isCountKnown ? readers!.length : null };
    },
    // Reports each topic that has records, all of which this group has already read, because the
    // user may have chosen the wrong group.
    async elsewhere(queues) {
      const sentences: string[] = [];
      // A group that the user named and that has members is most likely the workers' group.
      if (!isDefaultGroup && (await client().members?.(groupId))?.length) return sentences;
      for (const topic of queues.map((queue) => topicOf(prefix, queue))) {
        if (!await exists(topic)) continue;
        const ranges = await client().ranges(topic);
        if (ranges.every(({ low, high }) => low === high)) continue;
        if ((await unreadRanges(client(), groupId, topic)).length > 0) continue;
        sentences.push(
          `The group '${groupId}' has read '${topic}' to its end. Another group has its own ` +
            "offsets.",
        );
      }
      return sentences;
    },
  };
}
