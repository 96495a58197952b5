/**
 * What a tool must know of Pulsar: the service, the subscription, and who reads a topic.
 *
 * @module
 */

import type { ToolSupport } from "@bq/core/transport";
import type { Admin } from "../clients/admin_api.ts";
import { markOf } from "../message.ts";
import type { ResolvedOptions } from "../options.ts";
import { withoutPartition } from "../policy.ts";
import { Topic } from "../connecting/topics.ts";

/** Returns the start of the marks of a queue's topic. */
export function markStartOf(queue: string, options: ResolvedOptions): string {
  return markOf({ topic: withoutPartition(Topic.of(queue, options).name), subscription: "" });
}

/**
 * Makes the answers for tools.
 *
 * @param isAssumed True when no option names the subscription.
 * @param admin Returns the HTTP interface of the open transport.
 */
export function toolSupport(
  options: ResolvedOptions,
  isAssumed: boolean,
  admin: () => Admin,
): ToolSupport {
  const { tenant, namespace, prefix, subscription, client, adminUrl } = options;
  const url = client === undefined ? options.serviceUrl ?? options.url : adminUrl;
  return {
    location: () => ({
      host: url?.replace(/^.*?\/\//, "") ?? null,
      settings: {
        namespace: `${tenant}/${namespace}`,
        ...(prefix !== "" && { prefix }),
        subscription,
      },
    }),
    groups: {
      noun: "subscription",
      own: subscription,
      isAssumed,
      markStartOf: (queue) => markStartOf(queue, options),
    },
    ...(adminUrl !== undefined && {
      async useOf(queue, group = subscription) {
        const readers = await admin().readers(Topic.of(queue, options));
        return { exists: readers !== undefined, consumers: readers?.get(group)?.consumers ?? 0 };
      },
      async elsewhere(queues) {
        const sentences: string[] = [];
        for (const queue of queues) {
          for (const [name, { backlog }] of await admin().readers(Topic.of(queue, options)) ?? []) {
            if (name === subscription || backlog === 0) continue;
            sentences.push(
              `'${queue}' has messages for another subscription: use subscription=${name}.`,
            );
          }
        }
        return sentences;
      },
    }),
  };
}
