/**
 * Publishes to Redis over HTTP, in the format of Upstash and serverless-redis-http, and keeps timers
 * and jobs there. It needs only `fetch`, so it runs on platforms without TCP.
 *
 * @module
 */

export { redisHttp } from "./transport.ts";
export { redisHttpCompanion, type RedisHttpCompanionOptions } from "./companion.ts";
export type { RedisHttpCredentials, RedisHttpOptions } from "./options.ts";
