/**
 * A companion on Redis, and its options.
 *
 * @module
 */

import { type Companion, type CompanionOptions, defineCompanion } from "@bq/core/companion";
import { checkOptions, type OptionCheck, urlAndOptions, withUrlKeys } from "@bq/core/transport";
import { adapted, isClient, type RedisClientLike } from "../clients/adapt.ts";
import { type RedisOptions, type ResolvedOptions, resolveOptions } from "../options.ts";
import { withOptionsOfUrl } from "../connecting/url_keys.ts";
import { refuseUrlParts } from "../connecting/url_parts.ts";
import { checkKeyPrefix, KEY_PREFIX } from "./keys.ts";
import { RedisCompanionStore } from "./tcp_store.ts";

/**
 * Options of {@linkcode redisCompanion}. The connection options are the same as those of `redis()`.
 */
export interface RedisCompanionOptions extends
  CompanionOptions,
  Pick<
    RedisOptions,
    | "url"
    | "client"
    | "cluster"
    | "clientOptions"
    | "credentials"
    | "credentialsRefreshMs"
    | "minReplicas"
  > {
  /**
   * The prefix of every key. It is also the hash tag of the keys, unless it contains one. In a URL,
   * set it as `key_prefix`.
   *
   * @default {"bq:companion"}
   */
  readonly keyPrefix?: string;
}

/** For an option that the transport or the companion checks. */
const later: OptionCheck = () => {};

const CHECKS: Record<keyof RedisCompanionOptions, OptionCheck> = {
  url: later,
  client: later,
  cluster: later,
  clientOptions: later,
  credentials: later,
  credentialsRefreshMs: later,
  minReplicas: later,
  name: later,
  keyPrefix: checkKeyPrefix,
};

/**
 * Makes a companion on Redis or Valkey, for a transport on any broker. It connects at its first use.
 *
 * Given the URL of a Redis transport, it uses the same data as that transport's `companion: true`.
 *
 * @param server A URL as for `redis()`, your own client (which stays open), or options.
 * @param more More options, when `server` is a URL or a client.
 * @returns The value for the option `companion`.
 * @throws {BabelQueueError} `invalid_option` for an invalid option.
 *
 * @example Delays of any length on a broker that has none
 * ```ts ignore
 * import { BabelQueue, memory } from "@bq/core";
 * import { redisCompanion } from "@bq/redis";
 *
 * const bq = new BabelQueue(memory(), { companion: redisCompanion("redis://localhost:6379/0") });
 * await bq.publish("urn:babel:orders:remind", { order_id: 1042 }, { delayMs: 86_400_000 });
 * await bq.close();
 * ```
 */
export function redisCompanion(
  server: string | RedisClientLike | RedisCompanionOptions = {},
  more?: Omit<RedisCompanionOptions, "url" | "client">,
): Companion {
  const { store, name } = storeOf(server, more);
  return defineCompanion(store, name === undefined ? {} : { name });
}

/** Returns the store that the arguments of {@linkcode redisCompanion} name, and the name of the process. */
export function storeOf(
  server: string | RedisClientLike | RedisCompanionOptions,
  more?: Omit<RedisCompanionOptions, "url" | "client">,
): { store: RedisCompanionStore; name: string | undefined } {
  const given = isClient(server)
    ? { ...checkOptions(more ?? {}, CHECKS), client: server }
    : urlAndOptions<RedisCompanionOptions>(server, more);
  refuseUrlParts(given, "redisCompanion");
  const all = withUrlKeys<RedisCompanionOptions>(given, {
    key_prefix: (keyPrefix) => ({ keyPrefix }),
  });
  const { name, keyPrefix = KEY_PREFIX, ...options } = checkOptions(all, CHECKS);
  const resolved = resolveOptions(withOptionsOfUrl(options));
  // A client that cannot be used is refused now, and not at the first timer.
  if (resolved.client !== undefined) adapted(resolved.client);
  return { store: new RedisCompanionStore(resolved, keyPrefix, true), name };
}

/** Makes the companion of `companion: true`, on the server of a transport. */
export function ownCompanion(options: ResolvedOptions): Companion {
  return defineCompanion(new RedisCompanionStore(options, KEY_PREFIX, false));
}
