/**
 * Publishes to Redis, and stores timers and jobs there, through the HTTP API of Upstash and
 * serverless-redis-http. It needs only `fetch`, so it runs on platforms without TCP.
 *
 * Use named imports. A dynamic `import()` of this module also bundles the companion, which makes a
 * `publishOnce` bundle about four times as large.
 *
 * @module
 */

export { redisHttp } from "./transport.ts";
export { redisHttpCompanion, type RedisHttpCompanionOptions } from "./companion.ts";
export type { RedisHttpCredentials, RedisHttpOptions } from "./options.ts";
