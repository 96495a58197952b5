/**
 * Publishes to Redis, and stores timers and jobs there, through the HTTP API of Upstash and
 * serverless-redis-http. It needs only `fetch`, so it runs on platforms without TCP.
 *
 * @module
 */

export { redisHttp } from "./transport.ts";
export { redisHttpCompanion, type RedisHttpCompanionOptions } from "./companion.ts";
export type { RedisHttpCredentials, RedisHttpOptions } from "./options.ts";
