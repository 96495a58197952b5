/**
 * Turns query keys such as `layout` and `cluster` into options of `redis()`. This happens before
 * `url.ts` parses the rest of the URL.
 *
 * @module
 */

import { optionsOfUrl, type UrlKeys, urlSwitch, withUrlKeys } from "@bq/core/transport";
import type { RedisOptions } from "../options.ts";
import { readUrl, TRANSPORT_KEYS } from "./url.ts";

/** Maps keys to no option, so that `optionsOfUrl` only removes them from the URL. */
const KEYS_TO_STRIP: UrlKeys<object> = Object.fromEntries(
  TRANSPORT_KEYS.map((key) => [key, () => ({})]),
);

const QUERY_KEYS: UrlKeys<RedisOptions & { readonly clustered?: boolean }> = {
  layout: (layout) => ({ layout: layout as "zset" }),
  prefix: (prefix) => ({ prefix }),
  processing_suffix: (processingSuffix) => ({ processingSuffix }),
  min_replicas: (count) => ({ minReplicas: Number(count || NaN) }),
  cluster: (value) => ({ clustered: urlSwitch("cluster", value) }),
};

/** Merges the options from the URL's query into `userOptions`, which take precedence. */
export function withOptionsOfUrl(userOptions: RedisOptions): RedisOptions {
  const options = withUrlKeys<RedisOptions & { readonly clustered?: boolean }>(
    userOptions,
    QUERY_KEYS,
  );
  if (options === userOptions) return userOptions;
  const { clustered, ...rest } = options;
  if (!clustered || rest.cluster !== undefined) return rest;
  // With `cluster=1` the URL becomes the address of a node. A node's URL cannot configure the
  // transport, so move those settings from its query to the options.
  const { url, ...withoutUrl } = rest;
  const { fromQuery } = readUrl(url!, "url", () => false);
  return { ...fromQuery, ...withoutUrl, cluster: [optionsOfUrl(url!, KEYS_TO_STRIP).url] };
}
