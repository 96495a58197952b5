/**
 * Reports the broker's nodes, the virtual host and a queue's consumer count to operator tools.
 *
 * @module
 */

import type { ToolSupport } from "@bq/core/transport";
import type { Queues } from "../publishing/queues.ts";
import { formatNodeAddress, nodesOf, type ResolvedOptions } from "../options.ts";

/** Creates `forTools`. The location is unknown if the user supplied the connection (`client`). */
export function toolSupport(options: ResolvedOptions, getQueues: () => Queues): ToolSupport {
  return {
    location: (): ReturnType<ToolSupport["location"]> =>
      options.client === undefined
        ? {
          host: nodesOf(options).map(formatNodeAddress).join(","),
          settings: { vhost: options.url.path || "/" },
        }
        : { host: null, settings: {} },
    async useOf(queue) {
      const state = await getQueues().describe(queue);
      // The broker does not count workers that poll with `basic.get`, so their number is unknown.
      const consumers = options.receive === "get" ? null : state?.consumers ?? null;
      return { exists: state !== undefined, consumers };
    },
  };
}
