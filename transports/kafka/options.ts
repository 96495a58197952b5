/**
 * Options of the Kafka transport, and what of them a URL can say.
 *
 * @module
 */

import {
  BabelQueueError,
  type BrokerHost,
  checkOptions,
  duration,
  flag,
  integer,
  oneOf,
  type OptionCheck,
  readBrokerUrl,
  refuseOption,
  text,
} from "@bq/core/transport";
import type { KafkaClient, WriteOptions } from "./client.ts";
import type { KafkajsLike } from "./clients/kafkajs/client.ts";
import { type Compression, COMPRESSIONS, HAS_ZSTD } from "./records/codecs.ts";
import { checkTiers } from "./tiers/tiers.ts";

/** Options of kafkajs, handed on as they are; for instance `ssl`, `sasl`, `clientId`, `requestTimeout`. */
export interface KafkaClientOptions {
  /** One of them. */
  readonly [option: string]: unknown;
}

/** Settings of a member of a consumer group; all times in milliseconds. */
export interface GroupOptions {
  /**
   * Time without a heartbeat after which others get the partitions. Handlers may run
   * longer: signs of life are given meanwhile.
   *
   * @default {30000}
   */
  readonly sessionTimeoutMs?: number;
  /**
   * Time that the broker gives the members to join again when one comes or goes.
   *
   * @default {60000}
   */
  readonly rebalanceTimeoutMs?: number;
  /**
   * Interval of the heartbeats, and so how soon this member notices that another one came.
   *
   * @default {3000}
   */
  readonly heartbeatIntervalMs?: number;
  /**
   * Longest time that the broker holds an empty answer: also how long a stop, and a
   * partition that was paused, may have to wait. Together with `heartbeatIntervalMs` it has to be
   * below `sessionTimeoutMs`.
   *
   * @default {500}
   */
  readonly maxWaitMs?: number;
  /**
   * Most bytes that one fetch brings of one partition.
   *
   * @default {1048576}
   */
  readonly maxBytesPerPartition?: number;
}

/** Where the brokers are, and which tiers there are: the same for the transport and the re-injector. */
export interface BrokerOptions extends GroupOptions {
  /**
   * Where the brokers are: `kafka://host:port,host:port`. A user and a password before them are sent by
   * SASL PLAIN, `?ssl=true` speaks TLS; anything else of that kind is said in `clientOptions`.
   * Contract: K60.
   *
   * @default {"kafka://localhost:9092"}
   */
  readonly url?: string;
  /**
   * A ready client: a `Kafka` of kafkajs, or what `platformaticClient()` makes. A `Kafka` stays yours;
   * producers and consumers made of it are closed with the transport. What `kafkajsClient()` or
   * `platformaticClient()` made is closed with the last transport or re-injector that uses it.
   *
   * @default {undefined}
   */
  readonly client?: KafkaClientLike;
  /**
   * More options for the client that is made, which is kafkajs.
   *
   * @default {{}}
   */
  readonly clientOptions?: KafkaClientOptions;
  /**
   * Text before the name of every queue in the name of its topic. Contract: K3.
   *
   * @default {""}
   */
  readonly prefix?: string;
  /**
   * The retry tiers: on `<topic>.retry.<n>` a record waits so many milliseconds. Without any, nothing
   * can be retried or delayed. They have to rise, and to be the same in every program on the topics.
   * Contract: K20, K21, K25.
   *
   * @default {[]}
   */
  readonly retryTiersMs?: readonly number[];
  /**
   * The group of the re-injectors; everybody's have to be in the same one, or each would forward every
   * record. Contract: K46.
   *
   * @default {"babelqueue-retry-reinject"}
   */
  readonly reinjectGroupId?: string;
  /**
   * Compression of what is written; everything that is read is decompressed by itself. Without it
   * records are written as they are, and a topic's own `compression.type` decides how they are kept.
   *
   * @default {undefined}
   */
  readonly compression?: Compression;
}

/** Options of {@linkcode kafka}. */
export interface KafkaOptions extends BrokerOptions {
  /**
   * The consumer group. Contract: K10.
   *
   * @default {"babelqueue"}
   */
  readonly groupId?: string;
  /**
   * True when the re-injector of a queue's tiers runs in this process while the queue is worked on. One
   * has to run somewhere, or what waits on a tier waits for ever.
   *
   * @default {false}
   */
  readonly reinject?: boolean;
}

/** Options of the broker with every default filled in. */
export interface ResolvedBroker extends Required<GroupOptions> {
  readonly client: KafkaClientLike | undefined;
  /** Options of kafkajs. */
  readonly clientOptions: KafkaClientOptions;
  readonly prefix: string;
  readonly tiersMs: readonly number[];
  readonly reinjectGroupId: string;
  readonly compression: Compression | undefined;
}

/** Options with every default filled in. */
export interface ResolvedOptions extends ResolvedBroker {
  readonly groupId: string;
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
const anyText: OptionCheck = (name, value) => {
  if (typeof value !== "string") refuseOption(name, value, "a string");
};

/** Checks of the options that the re-injector has too. */
export const BROKER_CHECKS: { readonly [K in keyof Required<BrokerOptions>]: OptionCheck } = {
  url: text,
  client: object,
  clientOptions: object,
  prefix: anyText,
  retryTiersMs: checkTiers,
  reinjectGroupId: text,
  compression,
  sessionTimeoutMs: duration(1),
  rebalanceTimeoutMs: duration(1),
  heartbeatIntervalMs: duration(1),
  maxWaitMs: integer(1),
  maxBytesPerPartition: integer(1),
};

const CHECKS: { readonly [K in keyof Required<KafkaOptions>]: OptionCheck } = {
  ...BROKER_CHECKS,
  groupId: text,
  reinject: flag,
};

/**
 * Checks the options and fills in the defaults.
 *
 * @param given What was given.
 * @returns Every option, set.
 * @throws {BabelQueueError} `invalid_option`, naming option, value and bound.
 */
export function resolveOptions(given: KafkaOptions): ResolvedOptions {
  const options = checkOptions(given, CHECKS);
  const { groupId = "babelqueue", reinject = false } = options;
  if (reinject && (options.retryTiersMs ?? []).length === 0) {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot use option 'reinject': there are no retry tiers to serve; set 'retryTiersMs'",
    );
  }
  return { ...resolveBroker(options), groupId, reinject };
}

/** Fills in the defaults of options that were checked. */
export function resolveBroker(options: BrokerOptions): ResolvedBroker {
  if (options.url !== undefined && options.client !== undefined) {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot use the options 'url' and 'client' together: each of them says where the brokers are",
    );
  }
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
    // Between two signs of life there can be a whole wait.
    refuseOption(
      "maxWaitMs",
      maxWaitMs,
      `together with heartbeatIntervalMs, ${heartbeatIntervalMs}, below sessionTimeoutMs, ${sessionTimeoutMs}`,
    );
  }
  return {
    client: options.client,
    clientOptions: {
      ...readUrl(options.url ?? "kafka://localhost:9092"),
      ...options.clientOptions,
    },
    prefix: options.prefix ?? "",
    tiersMs: Object.freeze([...options.retryTiersMs ?? []]),
    reinjectGroupId: options.reinjectGroupId ?? "babelqueue-retry-reinject",
    compression: options.compression,
    sessionTimeoutMs,
    heartbeatIntervalMs,
    rebalanceTimeoutMs: options.rebalanceTimeoutMs ?? 60_000,
    maxWaitMs,
    maxBytesPerPartition: options.maxBytesPerPartition ?? 1_048_576,
  };
}

/** Options of every write. */
export function writeOptions({ compression }: ResolvedBroker): WriteOptions {
  return compression === undefined ? {} : { compression };
}

const YES = /^(1|true|yes|on)$/i;
const NO = /^(0|false|no|off)$/i;

/** The options of kafkajs that a URL gives. */
function readUrl(text: string): KafkaClientOptions {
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
  for (const [name, value] of query) {
    if (name !== "ssl") refuseOption(`url ${name}`, value, "left out; the URL may only say 'ssl'");
    if (!YES.test(value) && !NO.test(value)) {
      refuseOption("url ssl", value, "one of 1, true, yes, on, 0, false, no, off");
    }
  }
  return {
    brokers: hosts.map(brokerOf),
    ...(YES.test(query.get("ssl") ?? "") ? { ssl: true } : {}),
    ...(username === undefined ? {} : { sasl: { mechanism: "plain", username, password } }),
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
