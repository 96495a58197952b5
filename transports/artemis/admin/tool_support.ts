/**
 * What a tool must know of Artemis: the brokers, and the consumers of a queue.
 *
 * @module
 */

import type { Clock, ToolSupport } from "@bq/core/transport";
import { isMissing } from "./admin.ts";
import type { BrokerConnection } from "../connection.ts";
import { manage } from "../connecting/management.ts";
import type { Topics } from "../connecting/topics.ts";
import type { ResolvedOptions } from "../options.ts";

/** Makes the answers for tools. `open` returns the parts of the open transport. */
export function toolSupport(
  { client, target, others }: ResolvedOptions,
  open: () => {
    readonly connection: BrokerConnection;
    readonly topics: Topics;
    readonly context: { readonly clock: Clock };
  },
): ToolSupport {
  const hosts = [target, ...others].map(({ host, port }) => `${host}:${port}`).join(",");
  return {
    location: () => ({ host: client === undefined ? hosts : null, settings: {} }),
    async useOf(queue) {
      const { connection, context: { clock }, topics } = open();
      // A plan asks about its targets, and may then write to them.
      topics.watch(queue);
      const doing = `inspect '${queue}'`;
      if (await isMissing(connection, clock, doing, queue)) return { exists: false, consumers: 0 };
      const question = {
        resource: `queue.${queue.split("::").at(-1)}`,
        attribute: "consumerCount",
      };
      const { values: [count] } = await manage(connection, clock, doing, [question]);
      return { exists: true, consumers: typeof count === "number" ? count : null };
    },
  };
}
