/**
 * Reads a Redis URL: the server, the options of its query, and the keys that have no effect here.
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

/** The transport's options that a URL can hold. */
export interface QueryOptions {
  readonly layout?: "zset";
  readonly prefix?: string;
  readonly retryAfterMs?: number | null;
  readonly migrationBatchSize?: number;
}

/** A URL, read. */
export interface RedisUrl {
  /** The server, as options of the client. */
  readonly server: ServerOptions;
  readonly fromQuery: QueryOptions;
  /** Keys of the query that are accepted and have no effect. */
  readonly unused: readonly string[];
}

/** The keys of the transport. Contract: R90. */
export const OWN_KEYS: readonly string[] = [
  "laravel",
  "laravel_compat",
  "prefix",
  "retry_after",
  "migration_batch_size",
];

/** The options of ioredis that a text can set, by their types. */
const CLIENT_TEXT =
  /^(host|path|username|password|connectionName|clientInfoTag|keyPrefix|name|role|sentinel(Username|Password))$/;
const CLIENT_NUMBER =
  /^(db|port|family|protocol|keepAlive|(connect|command|socket|disconnect|blocking|sentinelCommand)Timeout|blockingTimeoutGrace|maxLoadingRetryTime|sentinelMaxConnections)$/;
const CLIENT_SWITCH =
  /^(tls|noDelay|readOnly|stringNumbers|disableClientInfo|showFriendlyErrorStack|enable(ReadyCheck|OfflineQueue|AutoPipelining|TLSForSentinelMode)|auto(Resubscribe|ResendUnfulfilledCommands)|updateSentinels|failoverDetector)$/;

/** Keys of other clients, which a shared URL may hold. */
const FOREIGN: readonly RegExp[] = [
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
 * Reads a URL.
 *
 * @param text The URL.
 * @param option The option that holds it, for messages.
 * @param isOption Returns true for the name of an option of the transport.
 * @throws {BabelQueueError} `invalid_option` for a path that is not a number, and for an unknown key.
 */
export function readUrl(
  text: string,
  option: string,
  isOption: (name: string) => boolean,
): RedisUrl {
  const form = "redis://user:password@host:port/db";
  const url = readBrokerUrl(text, { option, form, schemes: ["redis", "rediss"] });
  const { path = "", query } = url;
  if (!/^[0-9]*$/.test(path)) {
    refuseOption(
      `${option} path`,
      `/${path}`,
      "a database number; the queue is an option of BabelQueue, not of the URL",
    );
  }
  const fromQuery = queryOptions(query, option);
  const forClient: Record<string, string | number | boolean> = {};
  const unused: string[] = [];
  for (const [key, value] of query) {
    const name = `${option} ${key}`;
    if (OWN_KEYS.includes(key)) {
      // Only the zset layout has a prefix, and the nodes of a cluster say only where they are.
      if (option !== "url" || (key === "prefix" && !fromQuery.layout)) unused.push(key);
    } else if (CLIENT_TEXT.test(key)) forClient[key] = value;
    else if (CLIENT_NUMBER.test(key)) {
      if (!/^[0-9]*$/.test(value)) refuseOption(name, value, "a whole number");
      if (value !== "") forClient[key] = Number(value);
    } else if (CLIENT_SWITCH.test(key)) forClient[key] = value !== "" && switchOf(name, value);
    else if (FOREIGN.some((keys) => keys.test(key))) unused.push(key);
    else if (isOption(key)) refuseOption(name, value, "given as an option, not in the URL");
    else {
      throw new BabelQueueError(
        "invalid_option",
        `Cannot use option '${option}': its query has the unknown key '${key}'; the keys are laravel, ` +
          "prefix, retry_after, migration_batch_size and the options of ioredis; " +
          "it also takes layout, cluster, min_replicas and processing_suffix",
      );
    }
  }
  const server = { ...forClient, ...serverOf(url) };
  const overridden = Object.keys(forClient).filter((key) =>
    forClient[key] && forClient[key] !== server[key]
  );
  return { server, fromQuery, unused: [...unused, ...overridden] };
}

function queryOptions(query: BrokerUrl["query"], option: string): QueryOptions {
  const [prefix, retryAfter, batch] = ["prefix", "retry_after", "migration_batch_size"]
    .map((key) => query.get(key));
  const zset = ["laravel", "laravel_compat"]
    .map((key) => switchOf(`${option} laravel`, query.get(key) ?? "0")).includes(true);
  return {
    ...(zset ? { layout: "zset" } : {}),
    ...(prefix === undefined || !zset ? {} : { prefix }),
    ...(retryAfter === undefined ? {} : { retryAfterMs: secondsIn(retryAfter) }),
    ...(batch === undefined ? {} : { migrationBatchSize: Number(batch || NaN) }),
  };
}

/** Converts a URL to options of ioredis, whose own URL parser decodes some parts wrongly. */
function serverOf({ scheme, username, password, hosts, path }: BrokerUrl): ServerOptions {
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

function switchOf(name: string, text: string): boolean {
  return readSwitch(text) ?? refuseOption(name, text, "one of 1, true, yes, on, 0, false, no, off");
}

/** Reads `retry_after`, in seconds, as milliseconds. */
function secondsIn(text: string): number | null {
  if (text === "null") return null;
  const seconds = Number(text || NaN);
  if (!(seconds > 1)) refuseOption("url retry_after", text, "null, or a number of seconds above 1");
  return seconds * 1_000;
}
