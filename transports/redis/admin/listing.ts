/**
 * Finds the Redis queues with SCAN. A key counts only when it holds messages, so the lists of other programs do not.
 *
 * @module
 */

import { BabelQueueError } from "@bq/core/transport";
import { Buffer } from "node:buffer";
import { bytesOf, type RedisReply, replyText } from "../client.ts";
import type { BrokerConnection } from "../connection.ts";
import { isKeyRefused } from "../errors.ts";
import { unframe } from "../message.ts";
import type { ResolvedOptions } from "../options.ts";

/** Number of keys that one SCAN looks at. */
const SCAN_COUNT = "5000";
/** Any key prefix of Laravel. */
const LARAVEL = /^.*?queues:(?=.)/s;

type KeyType = "list" | "zset";

/** A queue, and the layout that it is stored in. */
export interface StoredQueue {
  readonly queue: string;
  /** The prefix of the zset layout, or "" when it cannot be told from the name. Undefined in the legacy layout. */
  readonly prefix: string | undefined;
  /** True when a transport with these options works on it. */
  readonly own: boolean;
}

/**
 * Yields each queue that has a message, once.
 *
 * @param wanted `all` includes the queues of the other layout and of other prefixes.
 */
export async function* storedQueues(
  connection: BrokerConnection,
  options: ResolvedOptions,
  wanted: "own" | "all",
  signal: AbortSignal | undefined,
  onScan?: () => void,
): AsyncGenerator<StoredQueue> {
  if (wanted === "own") await refuseLoneNode(connection);
  const seen = new Set<string>();
  const prefix = wanted === "own" && options.layout === "zset" ? options.prefix : "";
  for (const types of passesOf(options, wanted)) {
    for await (const keys of scan(connection, prefix, types, signal)) {
      onScan?.();
      const found = await Promise.all(keys.map(async (key) => {
        for (const type of types) {
          const stored = await queueOf(connection, options, key, type);
          if (stored === undefined || (wanted === "own" && !stored.own)) continue;
          if (await holdsMessages(connection, key, type)) return [stored];
        }
        return [];
      }));
      for (const stored of found.flat()) {
        const name = JSON.stringify(stored);
        if (!seen.has(name)) yield stored;
        seen.add(name);
      }
    }
  }
}

/**
 * Returns the types of key for each pass. SCAN filters by only one type, and without that filter it
 * would send the name of every key. So one pass serves both types only under a prefix for queues.
 */
function passesOf({ layout, prefix }: ResolvedOptions, wanted: "own" | "all"): KeyType[][] {
  if (wanted === "own" && layout === "legacy") return [["list"]];
  if (wanted === "own" && prefix.endsWith("queues:")) return [["zset", "list"]];
  return [["list"], ["zset"]];
}

/** SCAN on one node of a cluster succeeds, and misses the keys of the others. A user may lack the right to ask. */
async function refuseLoneNode(connection: BrokerConnection): Promise<void> {
  const [server, ...others] = await connection.servers();
  if (server === undefined || others.length > 0) return;
  const info = await server.call(["INFO", "cluster"]).then(replyText, () => "");
  if (!/^cluster_enabled:1/m.test(info)) return;
  const cluster = await server.call(["CLUSTER", "INFO"]).then(replyText, () => "");
  if (!(Number(/^cluster_size:(\d+)/m.exec(cluster)?.[1]) > 1)) return;
  throw new BabelQueueError(
    "invalid_option",
    "Cannot list the queues: the server is one node of a Redis Cluster, which needs the option 'cluster' (cluster=1 in the URL)",
  );
}

async function* scan(
  connection: BrokerConnection,
  prefix: string,
  types: readonly KeyType[],
  signal: AbortSignal | undefined,
): AsyncGenerator<string[]> {
  const { keyPrefix } = connection;
  const pattern = `${(keyPrefix + prefix).replace(/[\\*?[\]]/g, "\\$&")}*`;
  const ofType = types.length === 1 ? ["TYPE", ...types] : [];
  for (const server of await connection.servers()) {
    let cursor = "0";
    do {
      signal?.throwIfAborted();
      const command = ["SCAN", cursor, "MATCH", pattern, "COUNT", SCAN_COUNT, ...ofType];
      const [next, keys] = await server.call(command) as [RedisReply, readonly RedisReply[]];
      cursor = replyText(next);
      yield keys.map((key) => replyText(key).slice(keyPrefix.length));
    } while (cursor !== "0");
  }
}

/** The queue that a key would belong to, by its name. */
async function queueOf(
  connection: BrokerConnection,
  { layout, prefix, processingSuffix }: ResolvedOptions,
  key: string,
  type: KeyType,
): Promise<StoredQueue | undefined> {
  const ready = type === "list" ? key : /^(.+):(?:delayed|reserved)$/s.exec(key)?.[1];
  if (ready === undefined || key.endsWith(":notify")) return undefined;
  if (layout === "zset" && ready.startsWith(prefix) && ready !== prefix) {
    return { queue: ready.slice(prefix.length), prefix, own: true };
  }
  // Only the zset layout has sorted sets of messages, and wake-up tokens.
  if (type === "zset" || await hasTokens(connection, key)) {
    const laravel = LARAVEL.exec(ready)?.[0] ?? "";
    return { queue: ready.slice(laravel.length), prefix: laravel, own: false };
  }
  const name = key.endsWith(processingSuffix) ? key.slice(0, -processingSuffix.length) : key;
  return name === "" ? undefined : { queue: name, prefix: undefined, own: layout === "legacy" };
}

/** Checks for the wake-up tokens that only the zset layout keeps beside a list. */
export async function hasTokens(connection: BrokerConnection, ready: string): Promise<boolean> {
  const notify = `${ready}:notify`;
  return Number(await connection.call(["EXISTS", notify], notify).catch(unlessHidden)) === 1;
}

/** Looks at the first and the last element. A dead-letter queue counts by its name, because poison can be any bytes. */
export async function holdsMessages(
  connection: BrokerConnection,
  key: string,
  type: string,
): Promise<boolean> {
  for (const index of ["0", "-1"]) {
    const command = [type === "list" ? "LRANGE" : "ZRANGE", key, index, index];
    const [element] = await connection.call(command, key).catch(unlessHidden) as RedisReply[];
    if (element === undefined) return false;
    if (key.endsWith(".dlq") || isEnvelope(unframe(bytesOf(element)).body)) return true;
  }
  return false;
}

function isEnvelope(body: Uint8Array): boolean {
  const bytes = Buffer.from(body.buffer, body.byteOffset, body.length);
  const has = (name: string): boolean => bytes.includes(`"${name}"`);
  return has("dead_letter") || ((has("job") || has("urn")) && has("data") && has("meta"));
}

/** SCAN also names keys that the user may not read, and a key may have changed its type since. */
function unlessHidden(error: Error): [] {
  if (isKeyRefused(error) || error.message.startsWith("WRONGTYPE")) return [];
  throw error;
}
