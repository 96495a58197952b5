/**
 * Describes a Pulsar transport to tools such as the `bq` command: its address, its subscription,
 * and which subscriptions read a topic.
 *
 * @module
 */

import type { ToolSupport } from "@bq/core/transport";
import type { Admin } from "../clients/admin_api.ts";
import { markOf } from "../message.ts";
import type { ResolvedOptions } from "../options.ts";
import { withoutPartition } from "../policy.ts";
import { Topic } from "../connecting/topics.ts";

/**
 * Returns `<topic>/`, the prefix of all _marks_ of a queue's topic. A mark restricts a retry copy
 * to one subscription (see `message.ts`).
 */
export function markStartOf(queue: string, options: ResolvedOptions): string {
  return markOf({ topic: withoutPartition(Topic.of(queue, options).name), subscription: "" });
}

/**
 * Creates the transport's `ToolSupport`.
 *
 * @param isAssumed True if the user named no subscription, so that the default is in use.
 * @param getAdmin Returns the admin API client of the open transport.
 */
export function toolSupport(
  options: ResolvedOptions,
  isAssumed: boolean,
  getAdmin: () => Admin,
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
        const subscriptions = await getAdmin().readers(Topic.of(queue, options));
        return {
          exists: subscriptions !== undefined,
          consumers: subscriptions?.get(group)?.consumers ?? 0,
        };
      },
      // Reports backlogs that the user would see only with another `subscription` option.
      async elsewhere(queues) {
        const hints: string[] = [];
        for (const queue of queues) {
          for (
            const [name, { backlog }] of await getAdmin().readers(Topic.of(queue, options)) ?? []
          ) {
            if (name === subscription || backlog === 0) continue;
            hints.push(
              `'${queue}' has messages for another subscription: use subscription=${name}.`,
            );
          }
        }
        return hints;
      },
    }),
  };
}
