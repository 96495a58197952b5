/**
 * Parses a Redis URL into connection options for ioredis and options for the transport.
 *
 * A URL may be shared with programs that use other Redis clients. The query keys of well-known
 * clients are accepted and reported as unused, for `ignored_settings.ts` to judge. An unknown key
 * is an error.
 *
 * @module
 */

import {
  BabelQueueError,
  type BrokerUrl,
  readBrokerUrl,
  readSwitch,
  refuseOption,
} from "@bq/core/transport";
import type { ServerOptions } from "../clients/ioredis.ts";

/** The transport options that `readUrl` takes from the query. */
export interface QueryOptions {
  readonly layout?: "zset";
  readonly prefix?: string;
  readonly retryAfterMs?: number | null;
  readonly migrationBatchSize?: number;
}

export interface RedisUrl {
  /** The server's address, login and connection settings, as ioredis options. */
  readonly server: ServerOptions;
  /** The transport options that the query sets. */
  readonly fromQuery: QueryOptions;
  /** The query's keys that have no effect, with their values. */
  readonly unusedQuery: Readonly<Record<string, string>>;
}

/** The transport's query keys that `readUrl` parses; `url_keys.ts` has the rest. Contract: R90. */
export const TRANSPORT_KEYS: readonly string[] = [
  "laravel",
  "laravel_compat",
  "prefix",
  "retry_after",
  "migration_batch_size",
];

// The ioredis options that a query can set, grouped by type.
const CLIENT_STRING_KEYS =
  /^(host|path|username|password|connectionName|clientInfoTag|keyPrefix|name|role|sentinel(Username|Password))$/;
const CLIENT_NUMBER_KEYS =
  /^(db|port|family|protocol|keepAlive|(connect|command|socket|disconnect|blocking|sentinelCommand)Timeout|blockingTimeoutGrace|maxLoadingRetryTime|sentinelMaxConnections)$/;
const CLIENT_BOOLEAN_KEYS =
  /^(tls|noDelay|readOnly|stringNumbers|disableClientInfo|showFriendlyErrorStack|enable(ReadyCheck|OfflineQueue|AutoPipelining|TLSForSentinelMode)|auto(Resubscribe|ResendUnfulfilledCommands)|updateSentinels|failoverDetector)$/;

/** The values with which `ssl` does not ask for TLS. Any other, such as `required`, does. */
const SSL_OFF = /^(|0|false|f|no|n|off|none|null|disabled?)$/i;

/** Query keys of other Redis clients, which are accepted but ignored. */
const OTHER_CLIENT_KEYS: readonly RegExp[] = [
  /^(\w+_)?timeout$/,
  // redis-py
  /^(ssl(_.+)?|socket_\w+|retry_on_\w+|health_check_interval|max_connections|decode_responses|encoding(_errors)?|legacy_responses|client_name|lib_(name|version))$/,
  // go-redis
  /^(max_(retries|concurrent_dials|conn_age)|m(in|ax)_(retry_backoff|(idle|active)_conns)|(pool|pipeline|conn_max)_\w+|(read|write)_buffer_size|context_timeout_enabled|skip_verify|disable_identity|identity_suffix|unstable_resp3)$/,
  // go-redis for a cluster
  /^(addr|max_redirects|read_only|route_(by_latency|randomly)|failing_timeout_seconds)$/,
  // Predis, Laravel and Lettuce
  /^(ssl\[.+|persistent|tcp_nodelay|alias|database|clientName|verifyPeer|library(Name|Version))$/,
  // Options of ioredis that the transport sets itself
  /^(lazyConnect|maxRetriesPerRequest)$/,
];

/**
 * Parses a Redis URL.
 *
 * @param optionName The option that supplied the URL, such as `url` or `cluster[0]`, for errors.
 * @param isTransportOption Recognizes options that cannot go in a URL, so the error can say so.
 * @throws {BabelQueueError} `invalid_option` for a non-numeric path or an unknown query key.
 */
export function readUrl(
  urlText: string,
  optionName: string,
  isTransportOption: (name: string) => boolean,
): RedisUrl {
  const form = "redis://user:password@host:port/db";
  const url = readBrokerUrl(urlText, { option: optionName, form, schemes: ["redis", "rediss"] });
  const { path = "", query } = url;
  if (!/^[0-9]*$/.test(path)) {
    refuseOption(
      `${optionName} path`,
      `/${path}`,
      "a database number; set the queue in the BabelQueue options, not in the URL",
    );
  }
  const fromQuery = parseTransportOptions(query, optionName);
  const clientOptions: Record<string, string | number | boolean> = {};
  const unusedKeys: string[] = [];
  let asksForSsl = false;
  for (const [key, value] of query) {
    const label = `${optionName} ${key}`;
    if (TRANSPORT_KEYS.includes(key)) {
      // A cluster node's URL cannot configure the transport, and only the zset layout has a prefix.
      if (optionName !== "url" || (key === "prefix" && !fromQuery.layout)) unusedKeys.push(key);
    } else if (CLIENT_STRING_KEYS.test(key)) clientOptions[key] = value;
    else if (CLIENT_NUMBER_KEYS.test(key)) {
      if (!/^[0-9]*$/.test(value)) refuseOption(label, value, "a whole number");
      if (value !== "") clientOptions[key] = Number(value);
    } else if (CLIENT_BOOLEAN_KEYS.test(key)) {
      clientOptions[key] = value !== "" && parseBoolean(label, value);
    } else if (key === "ssl" && !SSL_OFF.test(value)) {
      // This is how redis-py and other clients ask for TLS.
      asksForSsl = true;
    } else if (OTHER_CLIENT_KEYS.some((pattern) => pattern.test(key))) unusedKeys.push(key);
    else if (isTransportOption(key)) {
      throw new BabelQueueError(
        "invalid_option",
        `Cannot use option '${optionName}': '${key}' cannot be set in the URL's query. Pass ` +
          `'${key}' as a separate option instead`,
      );
    } else {
      throw new BabelQueueError(
        "invalid_option",
        `Cannot use option '${optionName}': its query has the unknown key '${key}'; ` +
          "valid keys are laravel, prefix, retry_after, migration_batch_size, layout, cluster, " +
          "min_replicas, allow_eviction, processing_suffix and the ioredis options",
      );
    }
  }
  // The URL's own scheme, login, host, port and database override the same settings in its query.
  const server: ServerOptions = {
    ...clientOptions,
    ...(asksForSsl && { tls: true }),
    ...toServerOptions(url),
  };
  const overriddenKeys = Object.keys(clientOptions).filter((key) =>
    clientOptions[key] && clientOptions[key] !== server[key]
  );
  const unusedPairs = [...unusedKeys, ...overriddenKeys].map((key) => [key, query.get(key)!]);
  return { server, fromQuery, unusedQuery: Object.fromEntries(unusedPairs) };
}

function parseTransportOptions(query: BrokerUrl["query"], optionName: string): QueryOptions {
  const [prefix, retryAfter, batchSize] = ["prefix", "retry_after", "migration_batch_size"]
    .map((key) => query.get(key));
  // The zset layout is Laravel's way of storing a queue, so either `laravel` key selects it.
  const isZset = ["laravel", "laravel_compat"]
    .map((key) => parseBoolean(`${optionName} ${key}`, query.get(key) ?? "0")).includes(true);
  return {
    ...(isZset ? { layout: "zset" } : {}),
    ...(prefix === undefined || !isZset ? {} : { prefix }),
    ...(retryAfter === undefined ? {} : { retryAfterMs: parseRetryAfter(retryAfter) }),
    // `Number("")` is 0, so an empty value is turned into NaN, which validation rejects later.
    ...(batchSize === undefined ? {} : { migrationBatchSize: Number(batchSize || NaN) }),
  };
}

/** Converts a URL to options of ioredis, whose own URL parser decodes some parts wrongly. */
function toServerOptions({ scheme, username, password, hosts, path }: BrokerUrl): ServerOptions {
  const [{ host, port }] = hosts;
  return {
    ...(username ? { username } : {}),
    ...(password ? { password } : {}),
    ...(host === "" ? {} : { host }),
    ...(port === undefined ? {} : { port }),
    ...(path ? { db: Number(path) } : {}),
    ...(scheme === "rediss" ? { tls: true } : {}),
  };
}

function parseBoolean(name: string, text: string): boolean {
  return readSwitch(text) ?? refuseOption(name, text, "one of 1, true, yes, on, 0, false, no, off");
}

/** Converts `retry_after` from seconds to milliseconds. `null` means that leases never expire. */
function parseRetryAfter(text: string): number | null {
  if (text === "null") return null;
  const seconds = Number(text || NaN);
  if (!(seconds > 1)) refuseOption("url retry_after", text, "null, or a number of seconds above 1");
  return seconds * 1_000;
}
