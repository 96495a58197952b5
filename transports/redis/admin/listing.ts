/**
 * Lists the queues on a Redis server. Redis has no registry of queues, so this scans the keys and
 * infers each queue from a key's name and type. There are two storage _layouts_ to recognize:
 *
 * - `legacy`: the lists `<queue>` and, by default, `<queue>:processing`.
 * - `zset`: the list `<prefix><queue>`, the sorted sets `…:delayed` and `…:reserved`, and
 *   `…:notify`, a list of tokens that wake up idle workers.
 *
 * Other programs keep lists too, so a key counts only if its contents look like messages.
 *
 * An empty queue has no keys, so it is not listed. In `zset`, neither is a queue whose name ends in
 * `:notify` while it has only ready messages.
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

/** The number of keys that one `SCAN` call examines. */
const SCAN_COUNT = "5000";
/** Matches a Laravel key prefix: everything up to and including the first `queues:`. */
const LARAVEL_PREFIX = /^.*?queues:(?=.)/s;

type KeyType = "list" | "zset";

export interface StoredQueue {
  readonly queue: string;
  /** The zset prefix, or `""` if the key does not reveal it. Undefined in the legacy layout. */
  readonly prefix: string | undefined;
  /** True if the queue is in the layout, and under the prefix, that this transport uses. */
  readonly own: boolean;
}

/**
 * Yields each queue that has at least one message, without duplicates.
 *
 * @param scope `own` lists only the configured layout and prefix. `all` includes the others too.
 * @param onScan Called after each `SCAN` call.
 */
export async function* storedQueues(
  connection: BrokerConnection,
  options: ResolvedOptions,
  scope: "own" | "all",
  signal: AbortSignal | undefined,
  onScan?: () => void,
): AsyncGenerator<StoredQueue> {
  if (scope === "own") await assertNotSingleClusterNode(connection);
  const yieldedQueues = new Set<string>();
  const prefix = scope === "own" && options.layout === "zset" ? options.prefix : "";
  for (const types of planScanPasses(options, scope)) {
    for await (const keys of scanKeys(connection, prefix, types, signal)) {
      onScan?.();
      const queuesPerKey = await Promise.all(keys.map(async (key) => {
        for (const type of types) {
          const storedQueue = await inferQueue(connection, options, key, type);
          if (storedQueue === undefined || (scope === "own" && !storedQueue.own)) continue;
          if (await holdsMessages(connection, key, type)) return [storedQueue];
        }
        return [];
      }));
      for (const storedQueue of queuesPerKey.flat()) {
        const queueId = JSON.stringify(storedQueue);
        if (!yieldedQueues.has(queueId)) yield storedQueue;
        yieldedQueues.add(queueId);
      }
    }
  }
}

/**
 * Returns the key types to look for in each pass over the keys. `SCAN` can filter by only one type,
 * and without that filter it returns every key that matches the prefix. So both types share a pass
 * only if the prefix is specific to queues.
 */
function planScanPasses({ layout, prefix }: ResolvedOptions, scope: "own" | "all"): KeyType[][] {
  if (scope === "own" && layout === "legacy") return [["list"]];
  if (scope === "own" && prefix.endsWith("queues:")) return [["zset", "list"]];
  return [["list"], ["zset"]];
}

/**
 * Throws if the client is connected to just one node of a larger cluster, where `SCAN` would
 * succeed but miss the other nodes' keys. Does nothing if the ACL forbids `INFO` or `CLUSTER INFO`.
 */
async function assertNotSingleClusterNode(connection: BrokerConnection): Promise<void> {
  const [server, ...otherServers] = await connection.servers();
  if (server === undefined || otherServers.length > 0) return;
  const info = await server.call(["INFO", "cluster"]).then(replyText, () => "");
  if (!/^cluster_enabled:1/m.test(info)) return;
  const clusterInfo = await server.call(["CLUSTER", "INFO"]).then(replyText, () => "");
  if (!(Number(/^cluster_size:(\d+)/m.exec(clusterInfo)?.[1]) > 1)) return;
  throw new BabelQueueError(
    "invalid_option",
    "Cannot list the queues: the server is one node of a Redis Cluster; " +
      "set the option 'cluster' (cluster=1 in the URL)",
  );
}

/** Yields the keys from each `SCAN` call on each server, without the client's `keyPrefix`. */
async function* scanKeys(
  connection: BrokerConnection,
  prefix: string,
  types: readonly KeyType[],
  signal: AbortSignal | undefined,
): AsyncGenerator<string[]> {
  const { keyPrefix } = connection;
  const pattern = `${(keyPrefix + prefix).replace(/[\\*?[\]]/g, "\\$&")}*`;
  const typeFilter = types.length === 1 ? ["TYPE", ...types] : [];
  for (const server of await connection.servers()) {
    let cursor = "0";
    do {
      signal?.throwIfAborted();
      const command = ["SCAN", cursor, "MATCH", pattern, "COUNT", SCAN_COUNT, ...typeFilter];
      const [nextCursor, keys] = await server.call(command) as [RedisReply, readonly RedisReply[]];
      cursor = replyText(nextCursor);
      yield keys.map((key) => replyText(key).slice(keyPrefix.length));
    } while (cursor !== "0");
  }
}

/** Infers which queue a key would belong to, without checking that the key holds messages. */
async function inferQueue(
  connection: BrokerConnection,
  { layout, prefix, processingSuffix }: ResolvedOptions,
  key: string,
  type: KeyType,
): Promise<StoredQueue | undefined> {
  const readyKey = type === "list" ? key : /^(.+):(?:delayed|reserved)$/s.exec(key)?.[1];
  if (readyKey === undefined) return undefined;
  // Where token lists are expected, skip them unread. Elsewhere, a queue may have such a name, and
  // `holdsMessages` tells the two apart.
  if (key.endsWith(":notify") && (layout === "zset" || LARAVEL_PREFIX.test(key))) return undefined;
  if (layout === "zset" && readyKey.startsWith(prefix) && readyKey !== prefix) {
    return { queue: readyKey.slice(prefix.length), prefix, own: true };
  }
  // Only the zset layout has sorted sets of messages, or wake-up tokens. The check above did not
  // match, so the queue belongs to another configuration.
  if (type === "zset" || await hasWakeUpTokens(connection, key)) {
    const laravelPrefix = LARAVEL_PREFIX.exec(readyKey)?.[0] ?? "";
    return { queue: readyKey.slice(laravelPrefix.length), prefix: laravelPrefix, own: false };
  }
  const name = key.endsWith(processingSuffix) ? key.slice(0, -processingSuffix.length) : key;
  return name === "" ? undefined : { queue: name, prefix: undefined, own: layout === "legacy" };
}

/** Returns true if a ready list has a list of wake-up tokens, which only the zset layout keeps. */
export async function hasWakeUpTokens(
  connection: BrokerConnection,
  readyKey: string,
): Promise<boolean> {
  const tokensKey = `${readyKey}:notify`;
  // The key may instead belong to a queue with that name. Every token is `1`.
  const [first] = await connection.call(["LRANGE", tokensKey, "0", "0"], tokensKey)
    .catch(emptyIfUnreadable) as RedisReply[];
  return first !== undefined && replyText(first) === "1";
}

/**
 * Returns true if a key's first or last element looks like a message envelope. A dead-letter queue
 * is recognized by its `.dlq` suffix instead, and only has to be non-empty, because a poison
 * message can consist of any bytes.
 */
export async function holdsMessages(
  connection: BrokerConnection,
  key: string,
  type: string,
): Promise<boolean> {
  for (const index of ["0", "-1"]) {
    const command = [type === "list" ? "LRANGE" : "ZRANGE", key, index, index];
    const [element] = await connection.call(command, key).catch(emptyIfUnreadable) as RedisReply[];
    if (element === undefined) return false;
    if (key.endsWith(".dlq") || looksLikeEnvelope(unframe(bytesOf(element)).body)) return true;
  }
  return false;
}

function looksLikeEnvelope(body: Uint8Array): boolean {
  const bytes = Buffer.from(body.buffer, body.byteOffset, body.length);
  const has = (name: string): boolean => bytes.includes(`"${name}"`);
  return has("dead_letter") ||
    ((has("job") || has("urn")) && has("data") && has("meta"));
}

/**
 * Treats an unreadable key as empty, and rethrows other errors. `SCAN` also returns keys that the
 * ACL forbids, and a key's type may have changed since the scan.
 */
function emptyIfUnreadable(error: Error): [] {
  if (isKeyRefused(error) || error.message.startsWith("WRONGTYPE")) return [];
  throw error;
}
