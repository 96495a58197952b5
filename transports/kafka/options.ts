/**
 * Options of the Kafka transport, and what of them a URL can say.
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
  type UrlKeys,
} from "@bq/core/transport";
import type { KafkaClient, KafkaClientOptions, WriteOptions } from "./client.ts";
import type { KafkajsLike } from "./clients/kafkajs/types.ts";
import { type Compression, COMPRESSIONS, HAS_ZSTD } from "./records/codecs.ts";
import { checkTiers } from "./tiers/choose_tier.ts";

/** A SASL mechanism that works with a user and a password, or with a token as the password. */
export type SaslMechanism = "plain" | "scram-sha-256" | "scram-sha-512" | "oauthbearer";

/** Settings of a member of a consumer group; all times in milliseconds. */
export interface GroupOptions {
  /**
   * Time without a heartbeat after which other members get the partitions. Handlers may run
   * longer: heartbeats continue meanwhile.
   *
   * @default {30000}
   */
  readonly sessionTimeoutMs?: number;
  /**
   * Time that the broker gives the members to join again when a member joins or leaves. With
   * `platformaticClient` it must be at least `sessionTimeoutMs`.
   *
   * @default {60000}
   */
  readonly rebalanceTimeoutMs?: number;
  /**
   * Interval of the heartbeats. It also decides how soon this member notices a new member.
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
   * @default {1048576}
   */
  readonly maxBytesPerPartition?: number;
}

/** The brokers and the retry tiers. The transport and the re-injector take the same options. */
export interface BrokerOptions extends GroupOptions {
  /**
   * URL of the brokers: `kafka://host:port,host:port`. A user and a password in it are sent by
   * SASL. `?ssl=true` turns TLS on. Set other connection options in `clientOptions`.
   *
   * @default {"kafka://localhost:9092"}
   */
  // Contract: K60.
  readonly url?: string;
  /**
   * An existing client: a `Kafka` of kafkajs, or the result of `platformaticClient()`. You own a
   * `Kafka`; the transport closes only the producers and consumers that it made. A client from
   * `kafkajsClient()` or `platformaticClient()` closes with the last transport or re-injector that
   * uses it.
   *
   * @default {undefined}
   */
  readonly client?: KafkaClientLike;
  /**
   * User and password, or a function that returns them before every login: for rotated passwords
   * and for tokens that expire. The client logs in on each of its sockets, so cache the result if
   * it is expensive. While the function fails, its last result is used. It overrides a login in the
   * URL, with the warning `setting`.
   *
   * @default {undefined}
   */
  readonly credentials?: CredentialsOption;
  /**
   * The mechanism for `credentials` or for the user of the URL. `oauthbearer` sends the password as the token.
   *
   * @default {"plain"}
   */
  readonly saslMechanism?: SaslMechanism;
  /**
   * More options for the kafkajs client that the transport creates.
   *
   * @default {{}}
   */
  readonly clientOptions?: KafkaClientOptions;
  /**
   * More options for the client that the transport creates. Its `sasl` replaces a user of the URL.
   * It has no effect together with `client`.
   *
   * @deprecated Use `clientOptions`.
   */
  readonly connection?: { readonly [option: string]: unknown };
  /**
   * Prefix of every topic name.
   *
   * @default {""}
   */
  // Contract: K3.
  readonly prefix?: string;
  /**
   * The delay of each retry tier `<topic>.retry.<n>`, in milliseconds. Without tiers nothing can be
   * retried or delayed. The delays must increase, and must be the same in every program that uses
   * the topics.
   *
   * @default {[]}
   */
  // Contract: K20, K21, K25.
  readonly retryTiersMs?: readonly number[];
  /**
   * The group of the re-injectors; all must use the same group, or each one forwards every record.
   *
   * @default {"babelqueue-retry-reinject"}
   */
  // Contract: K46.
  readonly reinjectGroupId?: string;
  /**
   * Compression of written records. Received records are always decompressed. Without it the client
   * writes uncompressed records, and the topic's `compression.type` decides how they are stored.
   *
   * @default {undefined}
   */
  readonly compression?: Compression;
}

/** Options of {@linkcode kafka}. */
export interface KafkaOptions extends BrokerOptions {
  /**
   * The consumer group.
   *
   * @default {"babelqueue"}
   */
  // Contract: K10.
  readonly groupId?: string;
  /**
   * When a worker commits offsets. With `background` the next record does not wait: one commit is
   * in flight at a time, and it covers all settled records. After a crash, the records that were
   * settled during that commit are redelivered, at most 1,000 per partition. With `each`, every
   * record waits until the one before it is committed.
   *
   * @default {"background"}
   */
  // Contract: K10.
  readonly commit?: "background" | "each";
  /**
   * The scope of ordering: a worker handles the records of one `partition`, or of one `key`, one at
   * a time and in order. With `key`, up to `concurrency` handlers run however many partitions there
   * are, and records without a key have no order.
   *
   * @default {"partition"}
   */
  // Contract: K11.
  readonly order?: "partition" | "key";
  /**
   * Runs the re-injector for a queue's retry tiers in this process while the worker consumes the
   * queue. With false you must run one elsewhere: the worker checks for it every
   * `sessionTimeoutMs`, and warns (`noReinjector`) if it finds none.
   *
   * @default {"true when there are retry tiers"}
   */
  readonly reinject?: boolean;
}

/** Options of the broker with every default filled in. */
export interface ResolvedBroker extends Required<GroupOptions> {
  readonly client: KafkaClientLike | undefined;
  /** Options of kafkajs. */
  readonly clientOptions: KafkaClientOptions;
  /** Those of the option or of the URL. */
  readonly credentials: CredentialsOption | undefined;
  /** The login of the URL, where the option `credentials` takes its place. */
  readonly unusedLogin: Credentials | undefined;
  /** The warning about a setting of TLS that has no effect. */
  readonly tlsWarning: string | undefined;
  readonly saslMechanism: SaslMechanism;
  readonly prefix: string;
  readonly tiersMs: readonly number[];
  readonly reinjectGroupId: string;
  /** Options of every write. */
  readonly writeOptions: WriteOptions;
}

/** Options with every default filled in. */
export interface ResolvedOptions extends ResolvedBroker {
  readonly groupId: string;
  readonly commit: "background" | "each";
  readonly order: "partition" | "key";
  readonly reinject: boolean;
}

const compressions = oneOf(...Object.keys(COMPRESSIONS));
const compression: OptionCheck = (name, value) => {
  compressions(name, value);
  if (value === "zstd" && !HAS_ZSTD) {
    refuseOption(name, value, "another one here: Node has zstd from 22.15 on");
  }
};
const object: OptionCheck = (name, value) => {
  if (typeof value !== "object" || value === null) refuseOption(name, value, "an object");
};

/** The options that a URL can name, beside `ssl`. */
export const URL_KEYS: UrlKeys<KafkaOptions> = {
  sasl: (mechanism) => ({ saslMechanism: mechanism as "plain" }),
  group: (groupId) => ({ groupId }),
  prefix: (prefix) => ({ prefix }),
  tiers: (list) => ({ retryTiersMs: list.split(",").map((ms) => Number(ms || NaN)) }),
  reinject_group: (reinjectGroupId) => ({ reinjectGroupId }),
};

/** One check for each option. */
export const CHECKS: Record<Exclude<keyof KafkaOptions, "connection">, OptionCheck> = {
  url: text,
  client: object,
  clientOptions: object,
  credentials: (_name, value) => void checkCredentials(value as CredentialsOption),
  saslMechanism: oneOf("plain", "scram-sha-256", "scram-sha-512", "oauthbearer"),
  prefix: namePart,
  retryTiersMs: checkTiers,
  reinjectGroupId: plainName,
  compression,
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
 * Checks the options and fills in the defaults.
 *
 * @throws {BabelQueueError} `invalid_option`, naming option, value and bound.
 */
export function resolveOptions(given: KafkaOptions): ResolvedOptions {
  // A client may have no member of its own, and would then pass as the default options.
  if ("consumer" in Object(given)) {
    refuseOption("options", given, "a URL or options; give a client as { client }");
  }
  const options = checkOptions(given, CHECKS);
  const hasTiers = (options.retryTiersMs ?? []).length > 0;
  const { groupId = "babelqueue", reinject = hasTiers } = options;
  if (reinject && !hasTiers) {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot use option 'reinject': there are no retry tiers to serve; set 'retryTiersMs'",
    );
  }
  const { commit = "background", order = "partition" } = options;
  if (commit === "each" && order === "key") {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot use commit 'each' with order 'key': a record that has overtaken a slower one " +
        "cannot be committed before it",
    );
  }
  return { ...resolveBroker(options), groupId, commit, order, reinject };
}

/** Fills in the defaults of options that were checked. */
export function resolveBroker(options: BrokerOptions): ResolvedBroker {
  for (const name of ["url", "credentials", "saslMechanism", "clientOptions"] as const) {
    if (options[name] === undefined || options.client === undefined) continue;
    throw new BabelQueueError(
      "invalid_option",
      `Cannot use the options '${name}' and 'client' together: a ready client has its own`,
    );
  }
  const { login, ...address } = readUrl(options.url ?? "kafka://localhost:9092");
  const { sessionTimeoutMs = 30_000, heartbeatIntervalMs = 3_000 } = options;
  if (heartbeatIntervalMs >= sessionTimeoutMs) {
    refuseOption(
      "heartbeatIntervalMs",
      heartbeatIntervalMs,
      `below sessionTimeoutMs, ${sessionTimeoutMs}`,
    );
  }
  const { maxWaitMs = 500 } = options;
  if (maxWaitMs + heartbeatIntervalMs >= sessionTimeoutMs) {
    // Between two heartbeats there can be a whole wait.
    refuseOption(
      "maxWaitMs",
      maxWaitMs,
      `together with heartbeatIntervalMs, ${heartbeatIntervalMs}, below sessionTimeoutMs, ${sessionTimeoutMs}`,
    );
  }
  return {
    client: options.client,
    clientOptions: { ...address, ...options.clientOptions },
    credentials: credentialsOf(options, login),
    unusedLogin: options.credentials === undefined ? undefined : login,
    tlsWarning: tlsWarningOf(address, options.clientOptions),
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

/** A program with such a setting may work on a plain port, so it is neither applied nor refused. */
function tlsWarningOf(
  inUrl: KafkaClientOptions,
  given: KafkaClientOptions | undefined,
): string | undefined {
  const { ssl, tls }: KafkaClientOptions & { tls?: unknown } = { ...inUrl, ...given };
  if (inUrl.ssl && !ssl) {
    return "the connection has no TLS, because 'clientOptions.ssl' turns off that of the URL, " +
      "even when it is undefined: leave the option out, or set it to true";
  }
  const repeatsSsl = tls === ssl || (tls === true && Boolean(ssl));
  if (!tls || repeatsSsl) return undefined;
  return "'clientOptions.tls' has no effect: the option for TLS is 'clientOptions.ssl'";
}

/** The one login that the options give. */
function credentialsOf(
  { credentials, clientOptions, saslMechanism }: BrokerOptions,
  inUrl: Credentials | undefined,
): CredentialsOption | undefined {
  const login = credentials ?? inUrl;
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
      "left out without 'credentials' or a user in 'url'",
    );
  }
  return login;
}

/** The brokers, TLS and the login of a URL. */
function readUrl(text: string): KafkaClientOptions & { readonly login?: Credentials } {
  const { username, password = "", hosts, path = "", query } = readBrokerUrl(text, {
    form: "kafka://user:password@host:port,host:port",
    schemes: ["kafka"],
    manyHosts: true,
  });
  if (path !== "") {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot use option 'url': it must be a URL of the form kafka://host:port,host:port, " +
        "without a path; the queue is an option of BabelQueue",
    );
  }
  for (const [, value] of query) {
    if (readSwitch(value) === undefined) {
      refuseOption("url ssl", value, "one of 1, true, yes, on, 0, false, no, off");
    }
  }
  return {
    brokers: hosts.map(brokerOf),
    ...(readSwitch(query.get("ssl") ?? "") ? { ssl: true } : {}),
    ...(username === undefined ? {} : { login: { username, password } }),
  };
}

/** `host` or `host:port`; kafkajs cannot read the address of an IPv6 host. */
function brokerOf({ host, port = 9_092 }: BrokerHost): string {
  if (host !== "" && !host.includes(":")) return `${host}:${port}`;
  return refuseOption(
    "url",
    host,
    "a list of brokers, each host or host:port with a port of 1 to 65535; an IPv6 address needs a name",
  );
}

/** A client that `kafka({ client })` takes. */
export type KafkaClientLike = KafkaClient | KafkajsLike;

/** Options of {@linkcode topicsFor}. */
export interface TopicOptions extends TopicSize {
  /**
   * The retry tiers.
   *
   * @default {[]}
   */
  readonly retryTiersMs?: readonly number[];
  /**
   * Prefix of every topic name.
   *
   * @default {""}
   */
  readonly prefix?: string;
}

/** The size of new topics; without it, the defaults of the broker. */
export interface TopicSize {
  /**
   * Partitions of each topic. Without `order: "key"`, this limits the concurrent handlers of a queue, over all workers.
   *
   * @default {undefined}
   */
  readonly partitions?: number;
  /**
   * Replicas of each topic.
   *
   * @default {undefined}
   */
  readonly replicas?: number;
}
