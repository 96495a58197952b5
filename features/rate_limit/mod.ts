/**
 * Redis and SQL stores that share a rate limit between processes.
 *
 * @example A hundred messages a second, across all workers
 * ```ts ignore
 * import { Redis } from "ioredis";
 * import { redisRateLimitStore } from "@bq/core/rate-limit";
 *
 * const store = redisRateLimitStore(new Redis());
 * await bq.run({ rateLimit: { max: 100, perMs: 1_000, store } });
 * ```
 *
 * @module
 */

export type { RedisCommand, RedisStoreClient } from "../idempotency/redis_client.ts";
export type {
  RateLimitGrant,
  RateLimitRequest,
  RateLimitStore,
} from "../../runtime/api/rate_limit_store.ts";
export { redisRateLimitStore, type RedisRateLimitStoreOptions } from "./redis_store.ts";
export {
  type SqlRateLimitStore,
  sqlRateLimitStore,
  type SqlRateLimitStoreOptions,
} from "./sql_store.ts";
export * from "../../internal/sql/mod.ts";
