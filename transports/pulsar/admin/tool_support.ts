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
 * Returns `<topic>/`, the prefix of all _marks_ of a queue's topic. A mark is the message property
 * `<topic>/<subscription>` that restricts a retry copy to one subscription (see `message.ts`).
 */
export function markPrefixOf(queue: string, options: ResolvedOptions): string {
  return markOf({ topic: withoutPartition(Topic.of(queue, options).name), subscription: "" });
}

/**
 * Creates the transport's `ToolSupport`.
 *
 * @param isDefaultSubscription True if the user named no subscription.
 * @param getAdmin Returns the admin API client of the open transport.
 */
export function toolSupport(
  options: ResolvedOptions,
  isDefaultSubscription: boolean,
  getAdmin: () => Admin,
): ToolSupport {
  const { tenant, namespace, prefix, subscription, client, adminUrl } = options;
  const displayUrl = client === undefined ? options.serviceUrl ?? options.url : adminUrl;
  return {
    location: () => ({
      host: displayUrl?.replace(/^.*?\/\//, "") ?? null,
      settings: {
        namespace: `${tenant}/${namespace}`,
        ...(prefix !== "" && { prefix }),
        subscription,
      },
    }),
    // Tools call any set of consumers that share a queue a _group_. On Pulsar it is a subscription.
    groups: {
      noun: "subscription",
      own: subscription,
      isAssumed: isDefaultSubscription,
      markStartOf: (queue) => markPrefixOf(queue, options),
    },
    ...(adminUrl !== undefined && {
      async useOf(queue, group = subscription) {
        const subscriptions = await getAdmin().subscriptionCounts(Topic.of(queue, options));
        return {
          exists: subscriptions !== undefined,
          consumers: subscriptions?.get(group)?.consumers ?? 0,
        };
      },
      // Hints at messages that wait in other subscriptions, in case the user chose the wrong one.
      async elsewhere(queues) {
        const hints: string[] = [];
        for (const queue of queues) {
          for (
            const [name, { backlog }]
              of await getAdmin().subscriptionCounts(Topic.of(queue, options)) ?? []
          ) {
            if (name === subscription || backlog === 0) continue;
            hints.push(
              `'${queue}' has messages in another subscription. To select that subscription, set ` +
                `subscription=${name} in the CLI's broker URL, or set the option 'subscription'.`,
            );
          }
        }
        return hints;
      },
    }),
  };
}
