/**
 * Detects which Redis library the user's client comes from, by the methods that it has, and wraps
 * the client in that library's adapter.
 *
 * @module
 */

import { BabelQueueError } from "@bq/core/transport";
import type { RedisArgument, RedisClient, RedisReply } from "../client.ts";
import { BunClients, type BunRedisLike } from "./bun_redis.ts";
import { denoRedisClient, type DenoRedisLike } from "./deno_redis.ts";
import { ioredisClient, type IoredisLike } from "./ioredis.ts";
import { nodeRedisClient, type NodeRedisLike } from "./node_redis.ts";

/** A client that can be passed to `redis({ client })`. */
export type RedisClientLike =
  | RedisClient
  | IoredisLike
  | NodeRedisLike
  | DenoRedisLike
  | BunRedisLike;

/** The user's client in its adapter or, for Bun, a factory that duplicates the client. */
export type AdaptedClient = RedisClient | BunClients;

/**
 * Wraps the user's client in the adapter for its library.
 *
 * @throws {BabelQueueError} `invalid_option` if it is not a Redis client, or cannot return bytes.
 */
export function adaptClient(client: unknown): AdaptedClient {
  if (typeof client !== "object" || client === null) refuse("it must be a Redis client");
  const hasMethod = (name: string): boolean =>
    typeof (client as Record<string, unknown>)[name] === "function";
  if (hasMethod("callBuffer")) return ioredisClient(client as IoredisLike);
  if (hasMethod("withTypeMapping")) return nodeRedisClient(client as NodeRedisLike);
  // The check for `close` tells `@db/redis` from node-redis 4, which also has `sendCommand`.
  if (hasMethod("sendCommand") && hasMethod("close")) {
    return denoRedisClient(client as DenoRedisLike);
  }
  if (hasMethod("sendCommand")) {
    refuse("this version of node-redis converts replies to text; use version 5 or newer");
  }
  if (hasMethod("send") && hasMethod("duplicate")) {
    return new BunClients(client as BunRedisLike);
  }
  if (hasMethod("call")) return client as RedisClient;
  refuse("the object has no callBuffer(), sendCommand() or call() method");
}

/** Distinguishes a client from a URL or an options object. */
export function isClient(value: unknown): value is RedisClientLike {
  return ["call", "callBuffer", "sendCommand", "send"].some((method) =>
    typeof Object(value)[method] === "function"
  );
}

function refuse(reason: string): never {
  throw new BabelQueueError("invalid_option", `Cannot use option 'client': ${reason}`);
}

/** Sends a command. If a user's client throws synchronously, the error becomes a rejection. */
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
