/**
 * What a tool must know of Kafka: the brokers, the group, and who reads a topic.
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
 * Makes the answers for tools.
 *
 * @param isAssumed True when no option names the group.
 * @param client Returns the client of the open transport.
 */
export function toolSupport(
  options: ResolvedOptions,
  isAssumed: boolean,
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
      isAssumed,
      markStartOf: (queue) => copyForHeaderOf({ topic: prefix + queue, groupId: "" }),
      async passedBy(group, queue) {
        const committed = await client().committed(group, topicOf(prefix, queue));
        return (id) => {
          const [, partition, offset] = id.split(":");
          return BigInt(offset!) < (committed.get(Number(partition)) ?? 0n);
        };
      },
    },
    async useOf(queue, group = groupId) {
      const topic = topicOf(prefix, queue);
      if (!await exists(topic)) return { exists: false, consumers: 0 };
      const members = await client().members?.(group);
      // While the group rebalances, its members name no topic.
      const isKnown = members?.every((topics) => topics.length > 0);
      const readers = members?.filter((topics) => topics.includes(topic));
      return { exists: true, consumers: isKnown ? readers!.length : null };
    },
    async elsewhere(queues) {
      const sentences: string[] = [];
      // A group with members is most likely that of the workers.
      if (!isAssumed && (await client().members?.(groupId))?.length) return sentences;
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
