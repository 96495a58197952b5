/**
 * What a tool must know of RabbitMQ: the nodes, the virtual host, and the consumers of a queue.
 *
 * @module
 */

import type { ToolSupport } from "@bq/core/transport";
import type { Queues } from "../publishing/queues.ts";
import { nodesOf, peerOf, type ResolvedOptions } from "../options.ts";

/** Makes the answers for tools. `queues` returns those of the open transport. */
export function toolSupport(options: ResolvedOptions, queues: () => Queues): ToolSupport {
  return {
    location: (): ReturnType<ToolSupport["location"]> =>
      options.client === undefined
        ? {
          host: nodesOf(options).map(peerOf).join(","),
          settings: { vhost: options.url.path || "/" },
        }
        : { host: null, settings: {} },
    async useOf(queue) {
      const found = await queues().describe(queue);
      // A worker that polls is not a consumer to the broker.
      const consumers = options.receive === "get" ? null : found?.consumers ?? null;
      return { exists: found !== undefined, consumers };
    },
  };
}
