/**
 * Turns query keys such as `layout` and `cluster` into options of `redis()`. This happens before
 * `url.ts` parses the rest of the URL.
 *
 * @module
 */

import { optionsOfUrl, type UrlKeys, urlSwitch, withUrlKeys } from "@bq/core/transport";
import type { RedisOptions } from "../options.ts";
import { readUrl, TRANSPORT_KEYS } from "./url.ts";

/** Each key yields no option, so passing this table to `optionsOfUrl` only strips the keys. */
const KEYS_TO_STRIP: UrlKeys<object> = Object.fromEntries(
  TRANSPORT_KEYS.map((key) => [key, () => ({})]),
);

/** Converts each query key to an option. `clustered` is only a flag for `withOptionsOfUrl`. */
const OPTION_PARSERS: UrlKeys<RedisOptions & { readonly clustered?: boolean }> = {
  layout: (layout) => ({ layout: layout as "zset" }),
  prefix: (prefix) => ({ prefix }),
  processing_suffix: (processingSuffix) => ({ processingSuffix }),
  min_replicas: (count) => ({ minReplicas: Number(count || NaN) }),
  allow_eviction: (value) => ({ allowEviction: urlSwitch("allow_eviction", value) }),
  cluster: (value) => ({ clustered: urlSwitch("cluster", value) }),
};

/** Merges the options from the URL's query into `userOptions`, which take precedence. */
export function withOptionsOfUrl(userOptions: RedisOptions): RedisOptions {
  const mergedOptions = withUrlKeys<RedisOptions & { readonly clustered?: boolean }>(
    userOptions,
    OPTION_PARSERS,
  );
  if (mergedOptions === userOptions) return userOptions;
  const { clustered, ...redisOptions } = mergedOptions;
  if (!clustered || redisOptions.cluster !== undefined) return redisOptions;
  // With `cluster=1`, the URL becomes the address of a cluster node. Keys such as `retry_after` are
  // ignored in a node's URL, so move them from its query to the options.
  const { url, ...optionsWithoutUrl } = redisOptions;
  const { fromQuery } = readUrl(url!, "url", () => false);
  return { ...fromQuery, ...optionsWithoutUrl, cluster: [optionsOfUrl(url!, KEYS_TO_STRIP).url] };
}
