/**
 * Creates a Redis-backed _companion_ from its options. A companion is a store next to the broker
 * that holds delayed messages (_timers_), schedules, jobs, pauses and the list of workers.
 *
 * @module
 */

import { type Companion, type CompanionOptions, defineCompanion } from "@bq/core/companion";
import { checkOptions, type OptionCheck, urlAndOptions, withUrlKeys } from "@bq/core/transport";
import { adaptClient, isClient, type RedisClientLike } from "../clients/adapt.ts";
import { type RedisOptions, type ResolvedOptions, resolveOptions } from "../options.ts";
import { withOptionsOfUrl } from "../connecting/url_keys.ts";
import { refuseUrlParts } from "../connecting/url_parts.ts";
import { checkKeyPrefix, KEY_PREFIX } from "./keys.ts";
import type { OwnQueues } from "./own_queues.ts";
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
    | "allowEviction"
  > {
  /**
   * The prefix of every key. Unless it contains a Redis Cluster hash tag such as `{shop}`, the
   * whole prefix is used as the tag. In a URL, set it as `key_prefix`.
   *
   * @default {"bq:companion"}
   */
  readonly keyPrefix?: string;
}

/** Accepts any value, for options that `resolveOptions` or `defineCompanion` checks. */
const skipCheck: OptionCheck = () => {};

const OPTION_CHECKS: Record<keyof RedisCompanionOptions, OptionCheck> = {
  url: skipCheck,
  client: skipCheck,
  cluster: skipCheck,
  clientOptions: skipCheck,
  credentials: skipCheck,
  credentialsRefreshMs: skipCheck,
  minReplicas: skipCheck,
  allowEviction: skipCheck,
  name: skipCheck,
  keyPrefix: checkKeyPrefix,
};

/**
 * Creates a companion on Redis or Valkey, for a transport on any broker. It connects on first use.
 *
 * Given a Redis transport's URL, it uses the same data as `companion: true` on that transport.
 *
 * The companion uses one connection. On a cluster, all its keys are on one node.
 *
 * @param server A URL as for `redis()`, your own client (which stays open), or options.
 * @param more Additional options, if `server` is a URL or a client.
 * @returns The value for the `companion` option.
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
  server?: string | RedisClientLike | RedisCompanionOptions,
  more?: Omit<RedisCompanionOptions, "url" | "client">,
): Companion {
  const { store, name } = createStore(server, more);
  return defineCompanion(store, name === undefined ? {} : { name });
}

/** Validates {@linkcode redisCompanion}'s arguments, and returns the store and the process name. */
export function createStore(
  server: string | RedisClientLike | RedisCompanionOptions | undefined,
  extraOptions?: Omit<RedisCompanionOptions, "url" | "client">,
): { store: RedisCompanionStore; name: string | undefined } {
  const argumentOptions = isClient(server)
    ? { ...checkOptions(extraOptions ?? {}, OPTION_CHECKS), client: server }
    : urlAndOptions<RedisCompanionOptions>(server, extraOptions, {});
  refuseUrlParts(argumentOptions, "redisCompanion");
  const mergedOptions = withUrlKeys<RedisCompanionOptions>(argumentOptions, {
    key_prefix: (keyPrefix) => ({ keyPrefix }),
  });
  const { name, keyPrefix = KEY_PREFIX, ...options } = checkOptions(mergedOptions, OPTION_CHECKS);
  const resolvedOptions = resolveOptions(withOptionsOfUrl(options));
  // `adaptClient` throws for an unusable client. Fail now, rather than when the first timer is stored.
  if (resolvedOptions.client !== undefined) adaptClient(resolvedOptions.client);
  // `true` makes the store report warnings about its connection and server.
  return { store: new RedisCompanionStore(resolvedOptions, keyPrefix, true), name };
}

/** Creates the companion for `companion: true`, which uses the transport's own server. */
export function ownCompanion(options: ResolvedOptions, queues?: OwnQueues): Companion {
  // `false` turns the store's warnings off, because the transport reports the same ones.
  return defineCompanion(new RedisCompanionStore(options, KEY_PREFIX, false, queues));
}
