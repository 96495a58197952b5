/**
 * Reports to operator tools, such as a redrive, the broker's hosts, whether a queue exists, and how
 * many consumers it has.
 *
 * @module
 */

import type { Clock, ToolSupport } from "@bq/core/transport";
import { isMissing } from "./admin.ts";
import type { BrokerConnection } from "../connection.ts";
import { queryAll } from "../connecting/management.ts";
import type { Topics } from "../connecting/topics.ts";
import type { ResolvedOptions } from "../options.ts";

/** Creates the transport's `ToolSupport`. `getOpenTransport` is called for each queue lookup. */
export function toolSupport(
  { client, target, others }: ResolvedOptions,
  getOpenTransport: () => {
    readonly connection: BrokerConnection;
    readonly topics: Topics;
    readonly context: { readonly clock: Clock };
  },
): ToolSupport {
  const hosts = [target, ...others].map(({ host, port }) => `${host}:${port}`).join(",");
  return {
    location: () => ({ host: client === undefined ? hosts : null, settings: {} }),
    async useOf(queue) {
      const { connection, context: { clock }, topics } = getOpenTransport();
      // A tool inspects its target queues while it plans an operation, and may then publish to
      // them. Have those publishes checked, in case a target is a multicast address.
      topics.watch(queue);
      const action = `inspect '${queue}'`;
      if (await isMissing(connection, clock, action, queue)) return { exists: false, consumers: 0 };
      const query = {
        resource: `queue.${queue.split("::").at(-1)}`,
        attribute: "consumerCount",
      };
      const { values: [count] } = await queryAll(connection, clock, action, [query]);
      return { exists: true, consumers: typeof count === "number" ? count : null };
    },
  };
}
