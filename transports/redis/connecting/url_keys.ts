/**
 * The options that a URL can name.
 *
 * @module
 */

import { optionsOfUrl, type UrlKeys, urlSwitch, withUrlKeys } from "@bq/core/transport";
import type { RedisOptions } from "../options.ts";
import { OWN_KEYS, readUrl } from "./url.ts";

const OF_TRANSPORT: UrlKeys<object> = Object.fromEntries(OWN_KEYS.map((key) => [key, () => ({})]));

const KEYS: UrlKeys<RedisOptions & { readonly clustered?: boolean }> = {
  layout: (layout) => ({ layout: layout as "zset" }),
  prefix: (prefix) => ({ prefix }),
  processing_suffix: (processingSuffix) => ({ processingSuffix }),
  min_replicas: (count) => ({ minReplicas: Number(count || NaN) }),
  cluster: (value) => ({ clustered: urlSwitch("cluster", value) }),
};

/** Returns the options, with those that their URL names. */
export function withOptionsOfUrl(given: RedisOptions): RedisOptions {
  const options = withUrlKeys<RedisOptions & { readonly clustered?: boolean }>(given, KEYS);
  if (options === given) return given;
  const { clustered, ...rest } = options;
  if (!clustered || rest.cluster !== undefined) return rest;
  // The URL of a node says only where the node is.
  const { url, ...others } = rest;
  const { fromQuery } = readUrl(url!, "url", () => false);
  return { ...fromQuery, ...others, cluster: [optionsOfUrl(url!, OF_TRANSPORT).url] };
}
