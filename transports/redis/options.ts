/**
 * The options of the Redis transport and its URL.
 *
 * @module
 */

import {
  BabelQueueError,
  checkCredentials,
  checkOptions,
  cleanUrl,
  type CredentialsOption,
  namePart,
  oneOf,
  type OptionCheck,
  plainName,
  refuseOption,
  text,
  type TlsOptions,
} from "@bq/core/transport";
import type { RedisClientLike } from "./clients/adapt.ts";
import type { ServerOptions } from "./clients/ioredis.ts";
import { currentOptions, type DeprecatedOptions } from "./compat.ts";
import { readUrl } from "./connecting/url.ts";

/**
 * Common options of ioredis, with its defaults. They are declared here because the types of ioredis need
 * `@types/node`. For other options pass a value of ioredis' own `RedisOptions` type. The transport
 * overrides `lazyConnect` and the retry strategies.
 */
export interface RedisClientOptions {
  /** Path of a Unix socket, instead of host and port. */
  readonly path?: string | undefined;
  /** Number of the database, beside a `url` that has none. The default URL has database 0. */
  readonly db?: number | undefined;
  /** Prefix of every key, on both layouts and with `companion: true`. */
  readonly keyPrefix?: string | undefined;
  /** User name, unless the URL or `credentials` set one. */
  readonly username?: string | undefined;
  /** Password, unless the URL or `credentials` have one. */
  readonly password?: string | undefined;
  /** Turns TLS on, and sets its options. ioredis also takes the name of one of its profiles. */
  readonly tls?: TlsOptions | "RedisCloudFixed" | "RedisCloudFlexible" | undefined;
  /** IP version of the host lookup: 4, 6, or 0 for both. */
  readonly family?: number | undefined;
  /** Version of the Redis protocol. Default: 2. */
  readonly protocol?: 2 | 3 | undefined;
  /** Name of the connection in `CLIENT LIST`. */
  readonly connectionName?: string | undefined;
  /**
   * Timeout of the TCP connect, in milliseconds. A connection attempt ends after 5 seconds in any
   * case.
   */
  readonly connectTimeout?: number | undefined;
  /** Timeout of a command that does not block, in milliseconds. */
  readonly commandTimeout?: number | undefined;
  /** Timeout of a silent socket, in milliseconds. It must be above 1,000. */
  readonly socketTimeout?: number | undefined;
  /** Idle time before TCP keep-alive probes, in milliseconds. */
  readonly keepAlive?: number | undefined;
  /** False skips the `INFO` command that ioredis sends after a connect. */
  readonly enableReadyCheck?: boolean | undefined;
  /** True lets ioredis queue commands while it connects. */
  readonly enableOfflineQueue?: boolean | undefined;
  /** Addresses of the Sentinels. */
  readonly sentinels?: readonly { readonly host?: string; readonly port?: number }[] | undefined;
  /** Name of the master that the Sentinels monitor. */
  readonly name?: string | undefined;
  /** User on the Sentinels. */
  readonly sentinelUsername?: string | undefined;
  /** Password on the Sentinels. */
  readonly sentinelPassword?: string | undefined;
  /** TLS options for the Sentinels. */
  readonly sentinelTLS?: TlsOptions | undefined;
  /** True uses `tls` for a master that a Sentinel reports. */
  readonly enableTLSForSentinelMode?: boolean | undefined;
  /**
   * Follows the failovers that the Sentinels announce. The transport turns it on by default,
   * because without it a planned failover erases confirmed publishes.
   */
  readonly failoverDetector?: boolean | undefined;
}

/** Options of {@linkcode redis}. Give a `url`, or nodes of a `cluster`, or a `client` of your own. */
export interface RedisOptions extends DeprecatedOptions {
  /**
   * URL of the server: `redis://`, or `rediss://` for TLS. Its query may have `laravel`, `prefix`,
   * `retry_after` (seconds or `null`) and `migration_batch_size`. Options override the query.
   *
   * @default {"redis://localhost:6379/0"}
   */
  readonly url?: string;
  /**
   * An existing client: ioredis, iovalkey, node-redis 5 or newer, `@db/redis`, `Bun.redis`, or any
   * object with a `call` that returns bytes. You own it: the transport does not close it.
   *
   * @default {undefined}
   */
  readonly client?: RedisClientLike;
  /**
   * URLs of some nodes of a Redis Cluster; the client finds the others. Every queue then needs a hash
   * tag in its name, for instance `{orders}`.
   *
   * @default {undefined}
   */
  readonly cluster?: readonly string[];
  /**
   * More options for the client that the transport makes, which is ioredis.
   *
   * @default {{}}
   */
  readonly clientOptions?: RedisClientOptions;
  /**
   * User and password, or a function that returns them before every connection attempt. Use a
   * function for rotated passwords and for tokens that expire. They override the login in the URL;
   * a password in the URL then causes the warning `setting`. Without a `username`, the user in the
   * URL applies. With a function, a login that the server refuses on a reconnect is not fatal: the
   * transport backs off and calls the function again.
   *
   * @default {"the login in the URL"}
   */
  readonly credentials?: CredentialsOption;
  /**
   * Interval at which a `credentials` function is called again, in milliseconds. If the result has
   * changed, every open connection logs in again, so a token is replaced before it expires. With
   * null, the function is called only before a connection attempt.
   *
   * @default {60000}
   */
  readonly credentialsRefreshMs?: number | null;
  /**
   * Number of replicas that must have a message before its publish is confirmed. With 0 only the
   * master confirms, so if it crashes, messages that were not yet replicated are lost. While
   * replicas are missing, a publish waits until its timeout. It needs the command `WAIT`, and
   * cannot be used with `client`.
   *
   * @default {0}
   */
  readonly minReplicas?: number;
  /**
   * `legacy`: two lists, the default of the Go, Python and Node SDKs. `zset`: the layout of Laravel, with delays
   * and a count of every delivery. All services on a queue need the same layout.
   *
   * @default {"legacy"}
   */
  // Contract: R2.
  readonly layout?: "legacy" | "zset";
  /**
   * Prefix of every key in the zset layout.
   *
   * @default {"queues:"}
   */
  readonly prefix?: string;
  /**
   * Length of a lease, in milliseconds: above 1,000, and rounded up to whole seconds. The worker
   * extends it while the handler runs. With null a lease never ends, and an operator must requeue
   * the messages of a dead worker.
   *
   * @default {90000}
   */
  // Contract: R16, R49, R67.
  readonly retryAfterMs?: number | null;
  /**
   * Maximum number of due or expired messages that one call requeues. A call also stops at about a
   * megabyte. With -1 it requeues all, as Laravel does, which can block the server for seconds.
   *
   * @default {1000}
   */
  // Contract: R13, R69.
  readonly migrationBatchSize?: number;
  /**
   * Suffix of the processing list in the legacy layout.
   *
   * @default {":processing"}
   */
  // Contract: R60.
  readonly processingSuffix?: string;
  /**
   * How the zset layout increments `attempts` in the body on each delivery. `splice` changes only
   * the digits and keeps every other byte. `cjson` encodes the body as Laravel does, which turns
   * `[]` into `{}` and rounds numbers. Both write the same count.
   *
   * @default {"splice"}
   */
  readonly reserve?: "splice" | "cjson";
  /**
   * Maximum number of messages that one call reserves, from 1 to 1,000.
   *
   * @default {64}
   */
  readonly batchSize?: number;
}

/** Options with every default filled in. */
export interface ResolvedOptions {
  /** The URL, if one was given. */
  readonly url: string | undefined;
  readonly server: ServerOptions;
  readonly client: RedisClientLike | undefined;
  readonly cluster: readonly ServerOptions[] | undefined;
  /** Keys of the URLs that have no effect. */
  readonly unusedKeys: readonly string[];
  readonly clientOptions: RedisClientOptions;
  readonly credentials: CredentialsOption | undefined;
  readonly credentialsRefreshMs: number | null;
  readonly minReplicas: number;
  readonly layout: "legacy" | "zset";
  readonly prefix: string;
  /** Whole seconds, or null. */
  readonly retryAfter: number | null;
  readonly migrationBatchSize: number;
  readonly processingSuffix: string;
  readonly reserve: "splice" | "cjson";
  readonly batchSize: number;
}

const object: OptionCheck = (name, value) => {
  if (typeof value !== "object" || value === null) refuseOption(name, value, "an object");
};

const CHECKS: Record<Exclude<keyof RedisOptions, keyof DeprecatedOptions>, OptionCheck> = {
  url: text,
  client: () => {},
  cluster: (name, value) => {
    if (!Array.isArray(value) || value.length === 0) refuseOption(name, value, "a list of URLs");
    for (const [at, node] of (value as unknown[]).entries()) text(`${name}[${at}]`, node);
  },
  clientOptions: object,
  credentials: (_, value) => void checkCredentials(value as CredentialsOption),
  credentialsRefreshMs: (name, value) => {
    if (value !== null && !(Number.isSafeInteger(value) && (value as number) >= 100)) {
      refuseOption(name, value, "null, or a whole number of at least 100 milliseconds");
    }
  },
  minReplicas: (name, value) => {
    if (!Number.isSafeInteger(value) || (value as number) < 0) {
      refuseOption(name, value, "an integer of at least 0");
    }
  },
  layout: oneOf("legacy", "zset"),
  prefix: namePart,
  retryAfterMs: (name, value) => {
    if (value === null) return;
    if (typeof value !== "number" || !(value > 1_000) || value > Number.MAX_SAFE_INTEGER) {
      refuseOption(name, value, "null, or a number of milliseconds above 1000");
    }
  },
  migrationBatchSize: (name, value) => {
    if (!Number.isSafeInteger(value) || ((value as number) < 1 && value !== -1)) {
      refuseOption(name, value, "-1, or an integer of at least 1");
    }
  },
  processingSuffix: plainName,
  reserve: oneOf("splice", "cjson"),
  batchSize: (name, value) => {
    if (!Number.isSafeInteger(value) || (value as number) < 1 || (value as number) > 1_000) {
      refuseOption(name, value, "an integer from 1 to 1000");
    }
  },
};

/**
 * Checks the options, adds what the URL's query says, and fills in the defaults.
 *
 * @param given The user's options.
 * @returns Every option, set.
 * @throws {BabelQueueError} `invalid_option`, naming option, value and bound.
 */
export function resolveOptions(given: RedisOptions): ResolvedOptions {
  const options = checkOptions(currentOptions(given), CHECKS);
  refuseTwoPlaces(options);
  if (options.client !== undefined && options.credentials !== undefined) {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot use the options 'client' and 'credentials' together: a ready client logs in by itself",
    );
  }
  if (options.client !== undefined && options.minReplicas) {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot use the options 'client' and 'minReplicas' together: a ready client may reconnect " +
        "between a write and its WAIT; give 'url', 'cluster' or 'clientOptions' instead",
    );
  }
  const { credentialsRefreshMs = 60_000 } = options;
  if (options.credentialsRefreshMs && typeof options.credentials !== "function") {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot set option 'credentialsRefreshMs': 'credentials' is not a function",
    );
  }
  const isOption = (name: string): boolean => Object.hasOwn(CHECKS, name);
  const url = readUrl(options.url ?? "redis://localhost:6379/0", "url", isOption);
  const nodes = options.cluster?.map((node, at) => readUrl(node, `cluster[${at}]`, isOption));
  const { server, fromQuery } = url;
  checkOptions(fromQuery, CHECKS, "url.");
  const all: RedisOptions = { ...fromQuery, ...options };
  const layout = all.layout ?? "legacy";
  refuseForeign(all, layout);
  const retryAfterMs = all.retryAfterMs === undefined ? 90_000 : all.retryAfterMs;
  return {
    url: options.url === undefined ? undefined : cleanUrl("url", options.url),
    server,
    client: all.client,
    cluster: nodes?.map((node) => node.server),
    unusedKeys: [...new Set((nodes ?? [url]).flatMap(({ unused }) => unused))],
    clientOptions: all.clientOptions ?? {},
    credentials: all.credentials,
    credentialsRefreshMs,
    minReplicas: all.minReplicas ?? 0,
    layout,
    prefix: all.prefix ?? "queues:",
    retryAfter: retryAfterMs === null ? null : Math.ceil(retryAfterMs / 1_000),
    migrationBatchSize: all.migrationBatchSize ?? 1_000,
    processingSuffix: all.processingSuffix ?? ":processing",
    reserve: all.reserve ?? "splice",
    batchSize: all.batchSize ?? 64,
  };
}

function refuseTwoPlaces(options: RedisOptions): void {
  const places = (["url", "client", "cluster"] as const)
    .filter((name) => options[name] !== undefined);
  if (places.length > 1) {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot use the options ${places.map((name) => `'${name}'`).join(" and ")} together: ` +
        "each of them says where the server is",
    );
  }
}

function refuseForeign(options: RedisOptions, layout: "legacy" | "zset"): void {
  const foreign = layout === "zset"
    ? ["processingSuffix"] as const
    : ["prefix", "reserve"] as const;
  const name = foreign.find((candidate) => options[candidate] !== undefined);
  if (name === undefined) return;
  const cure = name === "prefix" ? "; to prefix every key, set 'clientOptions.keyPrefix'" : "";
  throw new BabelQueueError(
    "invalid_option",
    `Cannot set option '${name}': the ${layout} layout does not use it${cure}`,
  );
}
