/**
 * Recognises the user's client by its shape and picks its adapter.
 *
 * @module
 */

import { BabelQueueError } from "@bq/core/transport";
import type { RedisArgument, RedisClient, RedisReply } from "../client.ts";
import { BunClients, type BunRedisLike } from "./bun_redis.ts";
import { denoRedisClient, type DenoRedisLike } from "./deno_redis.ts";
import { ioredisClient, type IoredisLike } from "./ioredis.ts";
import { nodeRedisClient, type NodeRedisLike } from "./node_redis.ts";

/** A client that `redis({ client })` takes. */
export type RedisClientLike =
  | RedisClient
  | IoredisLike
  | NodeRedisLike
  | DenoRedisLike
  | BunRedisLike;

/** The user's client, or the source of duplicates of it. */
export type AdaptedClient = RedisClient | BunClients;

/**
 * Adapts a client.
 *
 * @throws {BabelQueueError} `invalid_option` when the client cannot give replies as bytes, or is none.
 */
export function adapted(client: unknown): AdaptedClient {
  if (typeof client !== "object" || client === null) refuse("it must be a Redis client");
  const has = (name: string): boolean =>
    typeof (client as Record<string, unknown>)[name] === "function";
  if (has("callBuffer")) return ioredisClient(client as IoredisLike);
  if (has("withTypeMapping")) return nodeRedisClient(client as NodeRedisLike);
  // node-redis 4 has sendCommand() too, but no close().
  if (has("sendCommand") && has("close")) return denoRedisClient(client as DenoRedisLike);
  if (has("sendCommand")) {
    refuse("this version of node-redis turns replies into text; version 5 or newer is needed");
  }
  if (has("send") && has("duplicate")) {
    return new BunClients(client as BunRedisLike);
  }
  if (has("call")) return client as RedisClient;
  refuse("it has neither callBuffer(), sendCommand() nor call()");
}

/** Tells a client from a URL and from options. */
export function isClient(value: unknown): value is RedisClientLike {
  return ["call", "callBuffer", "sendCommand", "send"].some((method) =>
    typeof Object(value)[method] === "function"
  );
}

function refuse(why: string): never {
  throw new BabelQueueError("invalid_option", `Cannot use option 'client': ${why}`);
}

/** Sends a command. A user's client may throw; this function always rejects instead. */
export function callClient(
  client: RedisClient,
  args: readonly RedisArgument[],
  key: string | undefined,
  source?: string,
): Promise<RedisReply> {
  try {
    return client.call(args, key, source);
  } catch (error) {
    return Promise.reject(error);
  }
}
