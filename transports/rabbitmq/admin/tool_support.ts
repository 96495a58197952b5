/**
 * Reports the broker's nodes, the virtual host and a queue's consumer count to operator tools.
 *
 * @module
 */

import type { ToolSupport } from "@bq/core/transport";
import type { Queues } from "../publishing/queues.ts";
import { nodesOf, peerOf, type ResolvedOptions } from "../options.ts";

/** Creates the transport's `forTools`. `queues` returns the `Queues` of the open transport. */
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
      const state = await queues().describe(queue);
      // The broker does not count workers that poll with `basic.get`, so their number is unknown.
      const consumers = options.receive === "get" ? null : state?.consumers ?? null;
      return { exists: state !== undefined, consumers };
    },
  };
}
