/**
 * Reports to operator tools, such as a redrive, the broker's hosts, whether a queue exists, and how
 * many consumers it has.
 *
 * @module
 */

import type { ToolSupport } from "@bq/core/transport";
import { isMissing } from "./admin.ts";
import type { Management } from "../connecting/management.ts";
import type { Topics } from "../connecting/topics.ts";
import type { ResolvedOptions } from "../options.ts";

/** Creates the `ToolSupport`. If the user supplies a `client`, its host is unknown, and so null. */
export function toolSupport(
  { client, target, backupHosts: otherTargets }: ResolvedOptions,
  getOpenTransport: () => { readonly management: Management; readonly topics: Topics },
): ToolSupport {
  const hosts = [target, ...otherTargets].map(({ host, port }) => `${host}:${port}`).join(",");
  return {
    location: () => ({ host: client === undefined ? hosts : null, settings: {} }),
    async useOf(queue) {
      const { management, topics } = getOpenTransport();
      // A tool inspects its target queues while it plans, and may then publish to them. A target
      // may be a multicast address, which a link would alter, so have the publisher check it first.
      topics.watch(queue);
      const action = `inspect '${queue}'`;
      if (await isMissing(management, action, queue)) return { exists: false, consumers: 0 };
      const query = {
        resource: `queue.${queue.split("::").at(-1)}`,
        attribute: "consumerCount",
      };
      const { values: [count] } = await management.queryAll(action, [query]);
      return { exists: true, consumers: typeof count === "number" ? count : null };
    },
  };
}
