/**
 * A companion on Redis over HTTP, and its options.
 *
 * @module
 */

import { type Companion, type CompanionOptions, defineCompanion } from "@bq/core/companion";
import { urlAndOptions } from "@bq/core/transport";
import { checkKeyPrefix, KEY_PREFIX } from "../companion/keys.ts";
import { type RedisHttpOptions, resolveHttpOptions } from "./options.ts";
import { HttpCompanionStore } from "./store.ts";

/**
 * Options of {@linkcode redisHttpCompanion}. They include those of `redisHttp`, so that one object serves both. The
 * transport's `layout` and `prefix` decide where a message goes.
 */
export interface RedisHttpCompanionOptions extends RedisHttpOptions, CompanionOptions {
  /**
   * The prefix of every key, as in the workers' `redisCompanion`. The default is that of `companion: true`.
   *
   * @default {"bq:companion"}
   */
  readonly keyPrefix?: string;
}

/**
 * Makes a companion on Redis over HTTP, for delays and jobs on a platform without TCP.
 *
 * It uses the same data as `redisCompanion`. The workers release its timers, so they need `companion: true`. A queue
 * that only other SDKs read needs `bq timers run`.
 *
 * @param server The address and the token, as for `redisHttp`.
 * @returns The value for the option `companion`.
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
  const given = urlAndOptions<RedisHttpCompanionOptions>(server, undefined);
  // `defineCompanion` checks the name.
  const options = resolveHttpOptions(given, { keyPrefix: checkKeyPrefix, name: () => {} });
  const { name, keyPrefix = KEY_PREFIX } = given;
  return defineCompanion(
    new HttpCompanionStore(options, keyPrefix),
    name === undefined ? {} : { name },
  );
}
