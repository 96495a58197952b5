/**
 * What a tool must know of Redis: the server, the layout, and where else the messages of a queue can lie.
 *
 * @module
 */

import type { BrokerLocation, ToolSupport } from "@bq/core/transport";
import { replyText } from "../client.ts";
import type { BrokerConnection } from "../connection.ts";
import type { KeptLists } from "./kept_lists.ts";
import { hasTokens, type StoredQueue } from "./listing.ts";
import type { ResolvedOptions } from "../options.ts";

/** Makes the answers for tools. `open` returns the parts of the open transport. */
export function toolSupport(
  options: ResolvedOptions,
  open: () => { readonly connection: BrokerConnection; readonly lists: KeptLists },
): ToolSupport {
  return {
    location: () => locationOf(options),
    async elsewhere(queues, signal) {
      const sentences = new Set<string>();
      let isBare = true;
      for (const stored of await open().lists.queues("all", signal, true)) {
        isBare = false;
        // The dead letters of a queue are often all that it has.
        const wanted = queues.flatMap((queue) => [queue, `${queue}.dlq`]);
        for (const queue of wanted.length > 0 ? wanted : [stored.queue]) {
          const query = queryOf(stored, queue);
          if (query) {
            sentences.add(
              `'${queue}' has messages in another layout or under another prefix: use ${query}.`,
            );
          }
        }
      }
      return isBare ? await otherDatabases(open().connection, options) : [...sentences];
    },
    async settingsBehind(name, queue) {
      const prefix = name.slice(0, -queue.length);
      const isLegacy = options.layout === "legacy";
      if (!prefix.endsWith("queues:") && !(isLegacy && await hasTokens(open().connection, name))) {
        return undefined;
      }
      return `layout=zset&prefix=${isLegacy ? "" : options.prefix}${prefix}`;
    },
  };
}

/** The URL overrules the options of the client. */
function serverOf({ server, clientOptions }: ResolvedOptions): Readonly<Record<string, unknown>> {
  return { ...clientOptions, ...server };
}

function locationOf(options: ResolvedOptions): BrokerLocation {
  const { client, cluster, layout, prefix } = options;
  const ofLayout = { layout, ...(layout === "zset" && { prefix }) };
  if (client !== undefined) return { host: null, settings: ofLayout };
  const server = serverOf(options);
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
      ...ofLayout,
    },
  };
}

/** Returns the query of a URL under which a stored queue has this name, unless this transport finds it so. */
function queryOf(
  { queue: name, prefix: known, own }: StoredQueue,
  queue: string,
): string | undefined {
  const key = (known ?? "") + name;
  if ((own && name === queue) || !key.endsWith(queue)) return undefined;
  const prefix = key.slice(0, -queue.length);
  if (prefix === "" && known === undefined) return "layout=legacy";
  return prefix === known || prefix.endsWith(":") ? `layout=zset&prefix=${prefix}` : undefined;
}

async function otherDatabases(
  connection: BrokerConnection,
  options: ResolvedOptions,
): Promise<string[]> {
  const [server] = await connection.servers();
  if (options.client !== undefined || options.cluster !== undefined) return [];
  // A user without the right to ask has no use for this hint.
  const info = await server!.call(["INFO", "keyspace"]).then(replyText, () => "");
  const used = [...info.matchAll(/^db(\d+):/gm)].map(([, number]) => number);
  const { db = 0 } = serverOf(options);
  if (used.length === 0 || used.includes(`${db}`)) return [];
  return [`The database ${db} is empty; these databases have keys: ${used.join(", ")}.`];
}
