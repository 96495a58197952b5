/**
 * Creates a companion (the store for delayed messages and jobs) that reaches Redis over HTTP.
 *
 * @module
 */

import { type Companion, type CompanionOptions, defineCompanion } from "@bq/core/companion";
import { urlAndOptions } from "@bq/core/transport";
import { checkKeyPrefix, KEY_PREFIX } from "../companion/keys.ts";
import { type RedisHttpOptions, resolveHttpOptions } from "./options.ts";
import { HttpCompanionStore } from "./store.ts";

/**
 * Options of {@linkcode redisHttpCompanion}. They include the options of `redisHttp`, so you can
 * pass the same object to both. The transport's `layout` and `prefix` decide where a message goes.
 */
export interface RedisHttpCompanionOptions extends RedisHttpOptions, CompanionOptions {
  /**
   * The prefix of every key. It must match the workers' `redisCompanion`. The default matches
   * `companion: true`.
   *
   * @default {"bq:companion"}
   */
  readonly keyPrefix?: string;
}

/**
 * Creates a companion on Redis over HTTP, for delays and jobs on a platform without TCP.
 *
 * It uses the same data as `redisCompanion`. Workers send its delayed messages to the queue when
 * they are due, so the workers need `companion: true`. If only other SDKs consume the queue, run
 * `bq timers run` instead.
 *
 * The server must run Lua scripts with `cjson`, and respond in Base64 when asked to. The token
 * needs `EVAL` and the permissions of `redisCompanion`. Only workers remove expired jobs, and only
 * they warn about eviction, a wrong clock or a store that two brokers share.
 *
 * On a new client, a delayed publish or `jobs.status` takes one request. A debounce, `jobs.publish`
 * or `jobs.cancel` takes two, `jobs.publish` with a `messageId` takes three, and `bq.cancel` takes
 * four.
 *
 * Each call retries 429 responses with backoff, and times out after five seconds. A failed call
 * throws, so `undefined` from `jobs.status` always means that the job is unknown.
 *
 * - If throttling persists, a delayed publish fails with `publish_failed`, and every other call
 *   with `ConnectionError`.
 * - After an error page or a missing response, a delayed publish, or a job with a `messageId` or
 *   parts, throws `PublishUncertainError`. Retry such a job with the same `messageId`. Every other
 *   call throws `ConnectionError`.
 * - A job without a `messageId` or parts is sent as an ordinary message once its status is stored.
 *   That step can also throw `PublishUncertainError`.
 *
 * @param server The URL and the token, as for `redisHttp`.
 * @returns The value for the `companion` option.
 * @throws {BabelQueueError} `invalid_option` for an invalid option.
 *
 * @example Delay a message from an edge function
 * ```ts ignore
 * import { BabelQueue } from "@bq/core";
 * import { redisHttp, redisHttpCompanion } from "@bq/redis/http";
 *
 * const server = { url: "https://example.upstash.io", credentials: { token: "secret" } };
 * const bq = new BabelQueue(redisHttp(server), { companion: redisHttpCompanion(server) });
 * await bq.publish("urn:babel:orders:remind", { order_id: 1042 }, { delayMs: 86_400_000 });
 * await bq.close();
 * ```
 */
export function redisHttpCompanion(server: RedisHttpCompanionOptions): Companion {
  const userOptions = urlAndOptions<RedisHttpCompanionOptions>(server, undefined);
  // `name` needs no check here, because `defineCompanion` validates it.
  const options = resolveHttpOptions(userOptions, { keyPrefix: checkKeyPrefix, name: () => {} });
  const { name, keyPrefix = KEY_PREFIX } = userOptions;
  return defineCompanion(
    new HttpCompanionStore(options, keyPrefix),
    name === undefined ? {} : { name },
  );
}
