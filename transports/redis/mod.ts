/**
 * The Redis and Valkey transport for BabelQueue. It supports both storage layouts, `legacy` and
 * `zset`, and can safely share queues with Laravel and the Python SDK.
 *
 * @example A worker
 * ```ts ignore
 * import { BabelQueue } from "@bq/core";
 * import { redis } from "@bq/redis";
 *
 * const bq = new BabelQueue(redis("redis://localhost:6379/0"), { queue: "orders" });
 * bq.handle("urn:babel:orders:created", (order, ctx) => {
 *   console.log(`order ${order.order_id}, attempt ${ctx.attempt}`);
 * });
 * await bq.run({ concurrency: 50 });
 * ```
 *
 * @module
 */

export type { LayoutMove } from "./admin/other_layout.ts";
export { redis, type RedisTransport } from "./transport.ts";
export { redisCompanion, type RedisCompanionOptions } from "./companion/companion.ts";
export type { RedisClientOptions, RedisOptions } from "./options.ts";
export type { ConnectionListener, RedisArgument, RedisClient, RedisReply } from "./client.ts";
export type { RedisClientLike } from "./clients/adapt.ts";
export type { IoredisLike } from "./clients/ioredis.ts";
export type { NodeRedisCommandOptions, NodeRedisLike } from "./clients/node_redis.ts";
export type { BunRedisLike } from "./clients/bun_redis.ts";
export type { DenoRedisLike } from "./clients/deno_redis.ts";
