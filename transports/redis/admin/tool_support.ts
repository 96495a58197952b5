/**
 * Implements `ToolSupport` for Redis, so that tools such as the CLI can show the server in use,
 * and point to messages that are stored in another key layout, prefix or database. There are two
 * layouts: `legacy` keys a queue by its bare name, and `zset` (Laravel's) adds a prefix.
 *
 * @module
 */

import type { BrokerLocation, ToolSupport } from "@bq/core/transport";
import { replyText } from "../client.ts";
import type { BrokerConnection } from "../connection.ts";
import type { QueueListCache } from "./kept_lists.ts";
import { hasWakeUpTokens, type StoredQueue } from "./listing.ts";
import type { ResolvedOptions } from "../options.ts";

/** @param getParts Returns the transport's connection and its cache of queue lists. */
export function toolSupport(
  options: ResolvedOptions,
  getParts: () => { readonly connection: BrokerConnection; readonly lists: QueueListCache },
): ToolSupport {
  return {
    location: () => describeLocation(options),
    async elsewhere(queues, signal) {
      const hints = new Set<string>();
      let hasNoQueues = true;
      // `true` allows a cached list of queues.
      for (const storedQueue of await getParts().lists.queues("all", signal, true)) {
        hasNoQueues = false;
        // Also search for the dead-letter queue, because it is often all that is left of a queue.
        const namesToFind = queues.flatMap((queue) => [queue, `${queue}.dlq`]);
        for (const queue of namesToFind.length > 0 ? namesToFind : [storedQueue.queue]) {
          const urlQuery = urlQueryToReach(storedQueue, queue);
          if (urlQuery) {
            hints.add(
              `'${queue}' has messages in another layout or under another prefix: ` +
                `use ${urlQuery} in the URL.`,
            );
          }
        }
      }
      return hasNoQueues ? await emptyDbHints(getParts().connection, options) : [...hints];
    },
    // Returns the URL query that makes the queue `storedName` reachable as `queue`, if any.
    async settingsBehind(storedName, queue) {
      const prefix = storedName.slice(0, -queue.length);
      const isLegacy = options.layout === "legacy";
      // The prefix belongs to the zset layout if it ends in Laravel's `queues:`. In the legacy
      // layout there is a second sign: the list has wake-up tokens, which only zset queues keep.
      if (
        !prefix.endsWith("queues:") &&
        !(isLegacy && await hasWakeUpTokens(getParts().connection, storedName))
      ) {
        return undefined;
      }
      return `layout=zset&prefix=${isLegacy ? "" : options.prefix}${prefix}`;
    },
  };
}

/** Merges the connection settings. The URL (`server`) takes precedence over `clientOptions`. */
function allSettings(
  { server, clientOptions }: ResolvedOptions,
): Readonly<Record<string, unknown>> {
  return { ...clientOptions, ...server };
}

/** Describes the server and the key layout. The host is null if the user passed in a client. */
function describeLocation(options: ResolvedOptions): BrokerLocation {
  const { client, cluster, layout, prefix } = options;
  const layoutSettings = { layout, ...(layout === "zset" && { prefix }) };
  if (client !== undefined) return { host: null, settings: layoutSettings };
  const server = allSettings(options);
  const { db = 0, keyPrefix, sentinels, name } = server;
  const nodes = (cluster ?? sentinels ?? [server]) as readonly Readonly<Record<string, unknown>>[];
  return {
    host: nodes.map(({ path, host = "localhost", port = 6379 }) => path ?? `${host}:${port}`).join(
      ",",
    ),
    settings: {
      ...(sentinels !== undefined && { master: `${name}` }),
      ...(cluster === undefined && { database: `${db}` }),
      ...(keyPrefix ? { keyPrefix: `${keyPrefix}` } : {}),
      ...layoutSettings,
    },
  };
}

/**
 * Returns the URL query with which a transport would find the stored queue under the name `queue`.
 * Returns undefined if no query would, or if this transport already does.
 */
function urlQueryToReach(
  { queue: storedName, prefix: storedPrefix, own }: StoredQueue,
  queue: string,
): string | undefined {
  const key = (storedPrefix ?? "") + storedName;
  if ((own && storedName === queue) || !key.endsWith(queue)) return undefined;
  const prefix = key.slice(0, -queue.length);
  if (prefix === "" && storedPrefix === undefined) return "layout=legacy";
  return prefix === storedPrefix || prefix.endsWith(":")
    ? `layout=zset&prefix=${prefix}`
    : undefined;
}

/** Returns a hint if the selected database is empty while others on the server have keys. */
async function emptyDbHints(
  connection: BrokerConnection,
  options: ResolvedOptions,
): Promise<string[]> {
  const [server] = await connection.servers();
  if (options.client !== undefined || options.cluster !== undefined) return [];
  // Skip the hint if the Redis user may not run `INFO`.
  const info = await server!.call(["INFO", "keyspace"]).then(replyText, () => "");
  const usedDbs = [...info.matchAll(/^db(\d+):/gm)].map(([, dbNumber]) => dbNumber);
  const { db = 0 } = allSettings(options);
  if (usedDbs.length === 0 || usedDbs.includes(`${db}`)) return [];
  return [`Database ${db} is empty; these databases have keys: ${usedDbs.join(", ")}.`];
}
