/**
 * Declares the options of the Kafka transport, validates them, and fills in their defaults. It also
 * parses the `kafka://` URL.
 *
 * Kafka cannot delay a record, so retries and delayed messages wait on _retry tiers_: topics with a
 * fixed delay each. A _re-injector_ moves them back to the queue's topic when they are due.
 *
 * @module
 */

import {
  BabelQueueError,
  type BrokerHost,
  checkCredentials,
  checkOptions,
  type Credentials,
  type CredentialsOption,
  duration,
  flag,
  integer,
  namePart,
  oneOf,
  type OptionCheck,
  plainName,
  readBrokerUrl,
  readSwitch,
  refuseOption,
  text,
  urlAndOptions,
  type UrlKeys,
  withUrlKeys,
} from "@bq/core/transport";
import type { KafkaClient, KafkaClientOptions, WriteOptions } from "./client.ts";
import type { KafkajsLike } from "./clients/kafkajs/types.ts";
import { type Compression, COMPRESSIONS } from "./records/codecs.ts";
import { checkTiers } from "./tiers/choose_tier.ts";

/** A SASL mechanism that takes a username and a password, or a token in place of the password. */
export type SaslMechanism = "plain" | "scram-sha-256" | "scram-sha-512" | "oauthbearer";

/** Settings for membership in a consumer group. All times are in milliseconds. */
export interface GroupOptions {
  /**
   * How long a member may go without a heartbeat before other members get its partitions. Handlers
   * may run for longer than this, because heartbeats continue while they run.
   *
   * If no heartbeat is confirmed for this long, the worker aborts `ctx.signal`, because its
   * partitions may now belong to another worker.
   *
   * @default {30000}
   */
  readonly sessionTimeoutMs?: number;
  /**
   * How long the broker waits for the members to rejoin when a member joins or leaves. With
   * `platformaticClient` it must be at least `sessionTimeoutMs`.
   *
   * @default {60000}
   */
  readonly rebalanceTimeoutMs?: number;
  /**
   * The interval between heartbeats. It also determines how soon a member notices a rebalance.
   *
   * @default {3000}
   */
  readonly heartbeatIntervalMs?: number;
  /**
   * Maximum time that the broker waits for records before it answers a fetch. Stopping the worker,
   * or resuming a paused partition, can take this long. This time plus `heartbeatIntervalMs` must
   * be below `sessionTimeoutMs`.
   *
   * @default {500}
   */
  readonly maxWaitMs?: number;
  /**
   * Maximum bytes that one fetch returns for one partition.
   *
   * This counts compressed bytes, and the worker decompresses a whole fetch together, whatever it
   * has already buffered. Lower it if a backlog that compresses well exhausts the memory.
   *
   * @default {1048576}
   */
  readonly maxBytesPerPartition?: number;
}

/** The options that the transport and a standalone re-injector have in common. */
export interface BrokerOptions extends GroupOptions {
  /**
   * The brokers' URL: `kafka://host:port,host:port`. A username and password in the URL are sent
   * with SASL. `?ssl=true` turns TLS on. Set other connection options in `clientOptions`.
   *
   * @default {"kafka://localhost:9092"}
   */
  // The contract fixes the URL's form and its default. Contract: K60.
  readonly url?: string;
  /**
   * An existing client: a kafkajs `Kafka`, or the result of `kafkajsClient()` or
   * `platformaticClient()`. You keep ownership of a `Kafka`, and the transport closes only the
   * producers and consumers that it created. A client from either function is closed with the last
   * transport or re-injector that uses it.
   *
   * @default {undefined}
   */
  readonly client?: KafkaClientLike;
  /**
   * A username and password, or a function that returns them before every login. Use a function for
   * rotated passwords and expiring tokens. The client logs in on each of its sockets, so cache the
   * result if it is expensive. If the function fails, its last result is used. This option
   * overrides a login in the URL, and the transport then emits a `setting` warning.
   *
   * Replace a cached OAuth token at least 15 s before it expires. During a token's last 10 s
   * (`clientOptions.reauthenticationThreshold`), kafkajs logs in again before every request, but
   * the broker allows that only once a second. Publishes then fail with "Request is not valid given
   * the current SASL state", and a worker can lose its partitions. `@platformatic/kafka` is not
   * affected.
   *
   * @default {undefined}
   */
  readonly credentials?: CredentialsOption;
  /**
   * The SASL mechanism for `credentials`, or for the login in the URL. `oauthbearer` sends the
   * password as the token.
   *
   * @default {"plain"}
   */
  readonly saslMechanism?: SaslMechanism;
  /**
   * Additional options for the kafkajs client that the transport creates.
   *
   * @default {{}}
   */
  readonly clientOptions?: KafkaClientOptions;
  /**
   * A prefix for every topic name.
   *
   * @default {""}
   */
  // A queue's topic is the prefix followed by the queue's name. Contract: K3.
  readonly prefix?: string;
  /**
   * The delay of each retry tier `<topic>.retry.<n>`, in milliseconds. The delays must increase,
   * and must be the same in every program that uses the topics.
   *
   * Without a `companion`, an external store in which messages wait, a publish whose delay is longer
   * than every tier is rejected. Without tiers, a retry waits in the companion. If there is none, or
   * it is down, the retry waits in the worker, and the later records of its partition wait too.
   *
   * @default {[]}
   */
  // Tiers are numbered from 1, never sorted, and required for a retry. Contract: K20, K21, K25.
  readonly retryTiersMs?: readonly number[];
  /**
   * The consumer group of the re-injectors, which move due records from the retry tiers back to the
   * queue. All re-injectors must use the same group, or else each one forwards every record.
   *
   * @default {"babelqueue-retry-reinject"}
   */
  // The default is the same as in the Python SDK, so that both share the work. Contract: K46.
  readonly reinjectGroupId?: string;
  /**
   * The codec for compressing written records. Without it, the client writes uncompressed records,
   * and the topic's `compression.type` decides how they are stored. Received records are always
   * decompressed.
   *
   * @default {undefined}
   */
  readonly compression?: Compression;
}

/** Options of {@linkcode kafka}. */
export interface KafkaOptions extends BrokerOptions {
  /**
   * The id of the consumer group that workers join. Workers in one group share the partitions.
   *
   * A new group starts at the earliest offset, and skips the retries of every other group. So
   * before you change the id, let retries finish, and copy the old group's offsets to the new one.
   *
   * @default {"babelqueue"}
   */
  // The contract fixes the default group. Contract: K10.
  readonly groupId?: string;
  /**
   * When a worker commits offsets. With `background`, the next record does not wait for the commit.
   * One commit is in flight at a time, and covers all records handled so far. After a crash, the
   * records that were handled during that commit are redelivered, at most 1,000 per partition. With
   * `each`, every record waits until the previous record is committed.
   *
   * A batch handler receives many records from a partition, one batch at a time. With `each`, it
   * receives only one record.
   *
   * @default {"background"}
   */
  // In either mode, an offset is committed only after its record is handled. Contract: K10.
  readonly commit?: "background" | "each";
  /**
   * The scope of ordering: a worker handles the records of one `partition`, or of one `key`, one at
   * a time and in order. With `key`, up to `concurrency` handlers run regardless of the number of
   * partitions, and records without a key are not ordered.
   *
   * @default {"partition"}
   */
  // In either mode, the committed offset never moves past an unsettled record. Contract: K11.
  readonly order?: "partition" | "key";
  /**
   * Runs the re-injector for a queue's retry tiers in this process while the worker consumes the
   * queue. If false, you must run a re-injector elsewhere. The worker then checks for one every
   * `sessionTimeoutMs`, and emits a `noReinjector` warning if it finds none.
   *
   * A worker's re-injector keeps running while the worker is paused.
   *
   * @default {"true when there are retry tiers"}
   */
  readonly reinject?: boolean;
}

/** {@linkcode BrokerOptions} with the URL parsed and every default filled in. */
export interface ResolvedBroker extends Required<GroupOptions> {
  readonly client: KafkaClientLike | undefined;
  /** The options for kafkajs: the URL's brokers and `ssl`, overridden by the user's options. */
  readonly clientOptions: KafkaClientOptions;
  /** The `credentials` option, or else the login from the URL. */
  readonly credentials: CredentialsOption | undefined;
  /** The login from the URL, if the `credentials` option overrides it. Kept for a warning. */
  readonly unusedLogin: Credentials | undefined;
  /** Describes an ineffective TLS setting, with which connecting is refused. */
  readonly tlsMistake: string | undefined;
  readonly saslMechanism: SaslMechanism;
  readonly prefix: string;
  readonly tiersMs: readonly number[];
  readonly reinjectGroupId: string;
  /** The options that are passed to the client with every write. */
  readonly writeOptions: WriteOptions;
}

/** {@linkcode KafkaOptions} with the URL parsed and every default filled in. */
export interface ResolvedOptions extends ResolvedBroker {
  readonly groupId: string;
  readonly commit: "background" | "each";
  readonly order: "partition" | "key";
  readonly reinject: boolean;
}

const checkObject: OptionCheck = (name, value) => {
  if (typeof value !== "object" || value === null) refuseOption(name, value, "an object");
};

/** Maps each key of the URL's query to the option that it sets. `parseUrl` handles `ssl`. */
const URL_KEYS: UrlKeys<KafkaOptions> = {
  sasl: (mechanism) => ({ saslMechanism: mechanism as "plain" }),
  group: (groupId) => ({ groupId }),
  prefix: (prefix) => ({ prefix }),
  // `Number("")` is 0, so an empty item is turned into NaN instead. Validation then rejects it.
  tiers: (list) => ({ retryTiersMs: list.split(",").map((ms) => Number(ms || NaN)) }),
  reinject_group: (reinjectGroupId) => ({ reinjectGroupId }),
};

/** Converts a URL or options to options, in which the settings of the URL's query are merged. */
export function withOptionsOfUrl<Options extends KafkaOptions>(
  urlOrOptions: string | Options,
): Options {
  const options = urlAndOptions<KafkaOptions>(urlOrOptions, undefined);
  // `ssl` stays in the URL's query, where `resolveBroker` reads it.
  return withUrlKeys(options, URL_KEYS, ["ssl"]) as Options;
}

export const CHECKS: Record<keyof KafkaOptions, OptionCheck> = {
  url: text,
  client: checkObject,
  clientOptions: checkObject,
  credentials: (_name, value) => void checkCredentials(value as CredentialsOption),
  saslMechanism: oneOf("plain", "scram-sha-256", "scram-sha-512", "oauthbearer"),
  prefix: namePart,
  retryTiersMs: checkTiers,
  reinjectGroupId: plainName,
  compression: oneOf(...Object.keys(COMPRESSIONS)),
  sessionTimeoutMs: duration(1),
  rebalanceTimeoutMs: duration(1),
  heartbeatIntervalMs: duration(1),
  maxWaitMs: integer(1),
  maxBytesPerPartition: integer(1),
  groupId: plainName,
  commit: oneOf("background", "each"),
  order: oneOf("partition", "key"),
  reinject: flag,
};

/**
 * Validates the options and fills in the defaults.
 *
 * @throws {BabelQueueError} `invalid_option`, naming the option, its value and what is allowed.
 */
export function resolveOptions(userOptions: KafkaOptions): ResolvedOptions {
  // Catches the mistake of calling `kafka(client)` instead of `kafka({ client })`. A client may
  // have no own properties, so it could otherwise pass validation as an empty options object.
  if ("consumer" in Object(userOptions)) {
    refuseOption("options", userOptions, "a URL or an options object; pass a client as { client }");
  }
  const options = checkOptions(userOptions, CHECKS);
  const hasTiers = (options.retryTiersMs ?? []).length > 0;
  const { groupId = "babelqueue", reinject = hasTiers } = options;
  if (reinject && !hasTiers) {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot use option 'reinject': no retry tiers (topics where retries wait) are " +
        "configured, so there is nothing to move back to the queue; set 'retryTiersMs'",
    );
  }
  const { commit = "background", order = "partition" } = options;
  if (commit === "each" && order === "key") {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot use commit 'each' with order 'key': records can finish out of order, and Kafka " +
        "cannot commit a record while an earlier record is unfinished",
    );
  }
  return { ...resolveBroker(options), groupId, commit, order, reinject };
}

/** Takes individually validated options, rejects conflicts between them, and fills in defaults. */
export function resolveBroker(options: BrokerOptions): ResolvedBroker {
  for (const name of ["url", "credentials", "saslMechanism", "clientOptions"] as const) {
    if (options[name] === undefined || options.client === undefined) continue;
    throw new BabelQueueError(
      "invalid_option",
      `Cannot use the options '${name}' and 'client' together: a client that you pass in already ` +
        "has its own connection settings",
    );
  }
  const { login: urlLogin, ...urlOptions } = parseUrl(options.url ?? "kafka://localhost:9092");
  const { sessionTimeoutMs = 30_000, heartbeatIntervalMs = 3_000 } = options;
  if (heartbeatIntervalMs >= sessionTimeoutMs) {
    refuseOption(
      "heartbeatIntervalMs",
      heartbeatIntervalMs,
      `less than sessionTimeoutMs (${sessionTimeoutMs})`,
    );
  }
  const { maxWaitMs = 500 } = options;
  if (maxWaitMs + heartbeatIntervalMs >= sessionTimeoutMs) {
    // A fetch can delay the next heartbeat by its full wait, so both must fit within the session.
    refuseOption(
      "maxWaitMs",
      maxWaitMs,
      `less than sessionTimeoutMs (${sessionTimeoutMs}) minus heartbeatIntervalMs ` +
        `(${heartbeatIntervalMs})`,
    );
  }
  return {
    client: options.client,
    clientOptions: { ...urlOptions, ...options.clientOptions },
    credentials: resolveCredentials(options, urlLogin),
    unusedLogin: options.credentials === undefined ? undefined : urlLogin,
    tlsMistake: findTlsMistake(urlOptions, options.clientOptions),
    saslMechanism: options.saslMechanism ?? "plain",
    prefix: options.prefix ?? "",
    tiersMs: Object.freeze([...options.retryTiersMs ?? []]),
    reinjectGroupId: options.reinjectGroupId ?? "babelqueue-retry-reinject",
    writeOptions: options.compression === undefined ? {} : { compression: options.compression },
    sessionTimeoutMs,
    heartbeatIntervalMs,
    rebalanceTimeoutMs: options.rebalanceTimeoutMs ?? 60_000,
    maxWaitMs,
    maxBytesPerPartition: options.maxBytesPerPartition ?? 1_048_576,
  };
}

/**
 * Describes the mistake if `clientOptions` disables the TLS that the URL asks for, or sets `tls` where
 * kafkajs expects `ssl`.
 */
function findTlsMistake(
  urlOptions: KafkaClientOptions,
  clientOptions: KafkaClientOptions | undefined,
): string | undefined {
  const { ssl, tls }: KafkaClientOptions & { tls?: unknown } = { ...urlOptions, ...clientOptions };
  if (urlOptions.ssl && !ssl) {
    return "the connection would not use TLS although the URL enables it, because " +
      "'clientOptions.ssl' overrides the URL, even when set to undefined. To use TLS, remove " +
      "'clientOptions.ssl' or set it to true";
  }
  const agreesWithSsl = tls === ssl || (tls === true && Boolean(ssl));
  if (!tls || agreesWithSsl) return undefined;
  return "'clientOptions.tls' has no effect: the option for TLS is 'clientOptions.ssl'";
}

/** Returns `credentials`, or else the URL's login. Throws if the other SASL options conflict. */
function resolveCredentials(
  { credentials, clientOptions, saslMechanism }: BrokerOptions,
  urlLogin: Credentials | undefined,
): CredentialsOption | undefined {
  const login = credentials ?? urlLogin;
  if (login !== undefined && clientOptions?.sasl !== undefined) {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot use ${credentials ? "'credentials'" : "a user in 'url'"} with ` +
        "'clientOptions.sasl': both set the login",
    );
  }
  if (login === undefined && saslMechanism !== undefined) {
    refuseOption(
      "saslMechanism",
      saslMechanism,
      "omitted unless 'credentials' is set or 'url' includes a user",
    );
  }
  return login;
}

/** Parses the brokers, the `ssl` switch and the login from a URL. */
function parseUrl(url: string): KafkaClientOptions & { readonly login?: Credentials } {
  const { username, password = "", hosts, path = "", query } = readBrokerUrl(url, {
    form: "kafka://user:password@host:port,host:port",
    schemes: ["kafka"],
    manyHosts: true,
  });
  if (path !== "") {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot use option 'url': it must be a URL of the form kafka://host:port,host:port, " +
        "without a path; set the queue in BabelQueue's options",
    );
  }
  // `ssl` is the only key left in the query, because `URL_KEYS` has turned the others into options.
  for (const [, value] of query) {
    if (readSwitch(value) === undefined) {
      refuseOption("url ssl", value, "one of 1, true, yes, on, 0, false, no, off");
    }
  }
  return {
    brokers: hosts.map(formatBroker),
    ...(readSwitch(query.get("ssl") ?? "") ? { ssl: true } : {}),
    ...(username === undefined ? {} : { login: { username, password } }),
  };
}

/** Formats a broker as `host:port`. Rejects an IPv6 address, because kafkajs cannot parse it. */
function formatBroker({ host, port = 9_092 }: BrokerHost): string {
  if (host !== "" && !host.includes(":")) return `${host}:${port}`;
  return refuseOption(
    "url",
    host,
    "a list of brokers, each host or host:port with a port from 1 to 65535; use a host name " +
      "instead of an IPv6 address",
  );
}

/** The clients that `kafka({ client })` accepts. */
export type KafkaClientLike = KafkaClient | KafkajsLike;

export interface TopicOptions extends TopicSize {
  /**
   * The delay of each retry tier, in milliseconds.
   *
   * @default {[]}
   */
  readonly retryTiersMs?: readonly number[];
  /**
   * A prefix for every topic name.
   *
   * @default {""}
   */
  readonly prefix?: string;
}

/** The size of new topics. The broker's default applies to any value that is absent. */
export interface TopicSize {
  /**
   * The number of partitions of each topic. Unless you set `order: "key"`, this also limits how
   * many of a queue's handlers can run concurrently, across all workers.
   *
   * @default {undefined}
   */
  readonly partitions?: number;
  /**
   * The replication factor of each topic. By default it is one for each broker, at most three,
   * unless the cluster's `default.replication.factor` is above 1.
   *
   * @default {undefined}
   */
  readonly replicas?: number;
}
