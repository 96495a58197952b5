/**
 * Declares the Redis transport's options, validates them, and merges them with those in the URL.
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
import { readUrl } from "./connecting/url.ts";

/**
 * Common ioredis options, most of which keep their ioredis defaults. They are declared here because
 * ioredis's types require `@types/node`. To set other options, pass a value of ioredis's own
 * `RedisOptions` type. The transport overrides `lazyConnect` and the retry strategies.
 */
export interface RedisClientOptions {
  /** Path of a Unix socket, instead of host and port. */
  readonly path?: string | undefined;
  /** The database number, used if you pass a `url` without one. The default URL has database 0. */
  readonly db?: number | undefined;
  /** Prefix of every key. It applies to both layouts, and to the keys of `companion: true`. */
  readonly keyPrefix?: string | undefined;
  /** User name, unless the URL or `credentials` set one. */
  readonly username?: string | undefined;
  /** Password, unless the URL or `credentials` set one. */
  readonly password?: string | undefined;
  /** Enables TLS with these options, or with the ioredis TLS profile of this name. */
  readonly tls?: TlsOptions | "RedisCloudFixed" | "RedisCloudFlexible" | undefined;
  /** IP version of the host lookup: 4, 6, or 0 for both. */
  readonly family?: number | undefined;
  /** Version of the Redis protocol. Default: 2. */
  readonly protocol?: 2 | 3 | undefined;
  /** Name of the connection in `CLIENT LIST`. */
  readonly connectionName?: string | undefined;
  /**
   * Timeout of the TCP connect, in milliseconds. Whatever its value, a connection attempt is
   * aborted after 5 seconds.
   */
  readonly connectTimeout?: number | undefined;
  /** Timeout of a non-blocking command, in milliseconds. */
  readonly commandTimeout?: number | undefined;
  /** How long the socket may receive no data, in milliseconds. It must be above 1,000. */
  readonly socketTimeout?: number | undefined;
  /** Idle time before TCP keep-alive probes, in milliseconds. */
  readonly keepAlive?: number | undefined;
  /** If false, skips the `INFO` command that ioredis sends after connecting. */
  readonly enableReadyCheck?: boolean | undefined;
  /** If true, ioredis queues commands while it is connecting. */
  readonly enableOfflineQueue?: boolean | undefined;
  /** Addresses of the Sentinels. */
  readonly sentinels?: readonly { readonly host?: string; readonly port?: number }[] | undefined;
  /** Name of the master that the Sentinels monitor. */
  readonly name?: string | undefined;
  /** User name for logging in to the Sentinels. */
  readonly sentinelUsername?: string | undefined;
  /** Password for logging in to the Sentinels. */
  readonly sentinelPassword?: string | undefined;
  /** TLS options for the Sentinels. */
  readonly sentinelTLS?: TlsOptions | undefined;
  /** Not needed: `tls` always applies to the master. With `tls`, false is refused. */
  readonly enableTLSForSentinelMode?: boolean | undefined;
  /**
   * Follows the failovers that the Sentinels announce. The transport turns it on by default,
   * because without it a planned failover erases confirmed publishes.
   */
  readonly failoverDetector?: boolean | undefined;
}

/** Options of {@linkcode redis}. Set at most one of `url`, `cluster` and `client`. */
export interface RedisOptions {
  /**
   * The server's URL: `redis://`, or `rediss://` for TLS. The query may set `laravel`, `prefix`,
   * `retry_after` (seconds or `null`) and `migration_batch_size`. Options override the query.
   *
   * @default {"redis://localhost:6379/0"}
   */
  readonly url?: string;
  /**
   * An existing client: ioredis, iovalkey, node-redis 5 or newer, `@db/redis`, `Bun.redis`, or any
   * object with a `call` that returns bytes. You own it: the transport does not close it.
   *
   * If you close it, `runWorker` rejects, except with Bun's client. Do not run your own blocking
   * commands on it: after 10 seconds without a reply, the transport reconnects the client, and
   * those commands fail.
   *
   * `Bun.redis` reads its address from `REDIS_URL`. You can also pass `new Bun.RedisClient(url)`.
   *
   * @default {undefined}
   */
  readonly client?: RedisClientLike;
  /**
   * URLs of one or more nodes of a Redis Cluster; the client discovers the rest. Every queue name
   * must then contain a hash tag, such as `{orders}`.
   *
   * @default {undefined}
   */
  readonly cluster?: readonly string[];
  /**
   * Additional options for the ioredis client that the transport creates.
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
   * Number of replicas that must have a message before its publish is confirmed. While too few
   * replicas are available, a publish waits until it times out. A value above 0 requires the `WAIT`
   * command, and cannot be combined with `client`.
   *
   * Without this option, a publish waits for one replica if the server has a healthy one, and is
   * confirmed anyway after a `WAIT` of 250 ms. That protects against a crash of the master, but not
   * against a replica that is cut off or lags. Of the clients that you can pass, only Bun's waits.
   * With 0, only the master confirms, so a crash loses the messages that were not yet replicated.
   *
   * A publish throws `PublishUncertainError` if the master has the message, but the replicas do not
   * reply within 5 seconds. If the value is below the number of replicas that can be promoted,
   * publishes continue after a failover, but a message is safe only if the promoted replica has it.
   * Acknowledgements never wait for replicas. A planned `CLUSTER FAILOVER` loses nothing, even
   * without this option.
   *
   * @default {undefined}
   */
  readonly minReplicas?: number;
  /**
   * Accepts a server that may evict any key, as with an `allkeys-*` policy. When its memory is
   * full, such a server silently deletes whole queues, delayed messages and jobs. Without this
   * option, the first connection to it throws `invalid_option`.
   *
   * @default {false}
   */
  readonly allowEviction?: boolean;
  /**
   * How queues are stored in Redis. `legacy` uses two lists, and is the default of the Go, Python
   * and Node SDKs. `zset` is Laravel's layout, which supports delays and counts every delivery. All
   * services that share a queue must use the same layout.
   *
   * The name `legacy` comes from the BabelQueue contract. That layout stores the queue `orders` in
   * the list `orders`, and `zset` stores it in `queues:orders`. A crash uses up an attempt only on
   * `zset`.
   *
   * With large bodies, or above about 1,000 messages in flight per queue, `legacy` costs the server
   * more CPU time than `zset`. In those cases, use `zset` if you need no headers. Otherwise spread
   * the work over several queues, and send a reference instead of a large body.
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
   * How long a worker owns a message (its lease), in milliseconds. It must be above 1,000, and is
   * rounded up to whole seconds. The worker extends the lease while the handler runs. With null,
   * leases never expire, so an operator must requeue the messages of a crashed worker.
   *
   * The option is named after Laravel's `retry_after`, and is not a retry delay.
   *
   * @default {90000}
   */
  // Contract: R16, R49, R67.
  readonly retryAfterMs?: number | null;
  /**
   * Maximum number of due delayed messages, or messages with expired leases, that one script call
   * moves to the ready list. A call also stops at about a megabyte. With -1 it moves them all, as
   * Laravel does, which can block the server for seconds.
   *
   * @default {1000}
   */
  // Contract: R13, R69.
  readonly migrationBatchSize?: number;
  /**
   * Suffix of the list that holds a queue's in-flight messages in the legacy layout.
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
   * Maximum number of messages that a worker receives in one script call, from 1 to 1,000.
   *
   * @default {64}
   */
  readonly batchSize?: number;
}

/** The validated options, merged with those in the URL, and with defaults filled in. */
export interface ResolvedOptions {
  /** Undefined if the user set no `url`. `server` then comes from the default URL. */
  readonly url: string | undefined;
  readonly server: ServerOptions;
  readonly client: RedisClientLike | undefined;
  readonly cluster: readonly ServerOptions[] | undefined;
  /** The query parameters in the URLs that have no effect. */
  readonly unusedQuery: Readonly<Record<string, string>>;
  readonly clientOptions: RedisClientOptions;
  readonly credentials: CredentialsOption | undefined;
  readonly credentialsRefreshMs: number | null;
  /** If undefined, writes use the default wait (`clients/default_wait.ts`). */
  readonly minReplicas: number | undefined;
  readonly allowEviction: boolean;
  readonly layout: "legacy" | "zset";
  readonly prefix: string;
  /** The lease duration in whole seconds; null if leases never expire. */
  readonly retryAfter: number | null;
  readonly migrationBatchSize: number;
  readonly processingSuffix: string;
  readonly reserve: "splice" | "cjson";
  readonly batchSize: number;
}

const checkObject: OptionCheck = (name, value) => {
  if (typeof value !== "object" || value === null) refuseOption(name, value, "an object");
};

const OPTION_CHECKS: Record<keyof RedisOptions, OptionCheck> = {
  url: text,
  client: () => {}, // Validated later, by `adaptClient`.
  cluster: (name, value) => {
    if (!Array.isArray(value) || value.length === 0) refuseOption(name, value, "a list of URLs");
    for (const [index, node] of (value as unknown[]).entries()) text(`${name}[${index}]`, node);
  },
  clientOptions: checkObject,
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
  allowEviction: (name, value) => {
    if (typeof value !== "boolean") refuseOption(name, value, "true or false");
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
 * Validates the user's options, merges them with the URL's query, and fills in the defaults.
 *
 * @throws {BabelQueueError} `invalid_option`, naming the option, its value and the allowed range.
 */
export function resolveOptions(userOptions: RedisOptions): ResolvedOptions {
  const options = checkOptions(userOptions, OPTION_CHECKS);
  refuseConflictingServers(options);
  if (options.client !== undefined && options.credentials !== undefined) {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot use the options 'client' and 'credentials' together: " +
        "the client you pass handles its own authentication",
    );
  }
  if (options.client !== undefined && options.minReplicas) {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot use the options 'client' and 'minReplicas' together: replicas must confirm a " +
        "write (WAIT) on the connection that sent it, but the client you pass may reconnect " +
        "in between. Replace 'client' with 'url', 'cluster' or 'clientOptions'",
    );
  }
  const { credentialsRefreshMs = 60_000 } = options;
  if (options.credentialsRefreshMs && typeof options.credentials !== "function") {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot set option 'credentialsRefreshMs': it requires 'credentials' to be a function",
    );
  }
  const isOption = (name: string): boolean => Object.hasOwn(OPTION_CHECKS, name);
  const parsedUrl = readUrl(options.url ?? "redis://localhost:6379/0", "url", isOption);
  const nodes = options.cluster?.map((node, index) => readUrl(node, `cluster[${index}]`, isOption));
  const { server, fromQuery } = parsedUrl;
  checkOptions(fromQuery, OPTION_CHECKS, "url.");
  const merged: RedisOptions = { ...fromQuery, ...options };
  const layout = merged.layout ?? "legacy";
  refuseOtherLayoutOptions(merged, layout);
  const retryAfterMs = merged.retryAfterMs === undefined ? 90_000 : merged.retryAfterMs;
  return {
    url: options.url === undefined ? undefined : cleanUrl("url", options.url),
    server,
    client: merged.client,
    cluster: nodes?.map((node) => node.server),
    unusedQuery: Object.assign({}, ...(nodes ?? [parsedUrl]).map((url) => url.unusedQuery)),
    clientOptions: merged.clientOptions ?? {},
    credentials: merged.credentials,
    credentialsRefreshMs,
    minReplicas: merged.minReplicas,
    allowEviction: merged.allowEviction ?? false,
    layout,
    prefix: merged.prefix ?? "queues:",
    retryAfter: retryAfterMs === null ? null : Math.ceil(retryAfterMs / 1_000),
    migrationBatchSize: merged.migrationBatchSize ?? 1_000,
    processingSuffix: merged.processingSuffix ?? ":processing",
    reserve: merged.reserve ?? "splice",
    batchSize: merged.batchSize ?? 64,
  };
}

function refuseConflictingServers(options: RedisOptions): void {
  const serverOptionNames = (["url", "client", "cluster"] as const)
    .filter((name) => options[name] !== undefined);
  if (serverOptionNames.length > 1) {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot use the options ${
        serverOptionNames.map((name) => `'${name}'`).join(" and ")
      } together: ` +
        "each specifies which server to connect to, so set only one",
    );
  }
}

function refuseOtherLayoutOptions(options: RedisOptions, layout: "legacy" | "zset"): void {
  const otherLayoutOptionNames = layout === "zset"
    ? ["processingSuffix"] as const
    : ["prefix", "reserve"] as const;
  const name = otherLayoutOptionNames.find((candidate) => options[candidate] !== undefined);
  if (name === undefined) return;
  const advice = name === "prefix" ? "; to prefix every key, set 'clientOptions.keyPrefix'" : "";
  throw new BabelQueueError(
    "invalid_option",
    `Cannot set option '${name}': the ${layout} layout does not use it${advice}`,
  );
}
