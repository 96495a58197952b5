/**
 * Options of the SQS transport, and its URL.
 *
 * @module
 */

import {
  BabelQueueError,
  checkOptions,
  cleanUrl,
  flag,
  integer,
  type OptionCheck,
  plainName,
  readBrokerUrl,
  readSwitch,
  refuseOption,
  text,
} from "@bq/core/transport";
import type { ClientSetup, SqsClient } from "./client.ts";
import { type AwsCredentialsOption, checkAwsCredentials } from "./connecting/credentials.ts";
import { MAX_VISIBILITY_MS } from "./policy.ts";

/**
 * Options of `SQSClient`, passed on unchanged. The common ones are declared here, because the types
 * of the SDK need `@types/node`. For other options pass a value of the SDK's `SQSClientConfig` type.
 */
export interface SqsClientOptions {
  /** Profile in the AWS configuration files. */
  readonly profile?: string;
  /** Sends the HTTP requests, instead of the transport's handler that uses `fetch`. */
  readonly requestHandler?: object;
  /** How often the SDK tries a request. The transport sets 1, because it retries by itself. */
  readonly maxAttempts?: number | (() => Promise<number>);
  /** True uses the FIPS endpoint of the region. */
  readonly useFipsEndpoint?: boolean | (() => Promise<boolean>);
  /** True uses the endpoint that has IPv4 and IPv6. */
  readonly useDualstackEndpoint?: boolean | (() => Promise<boolean>);
  /** Receives the log of the SDK, for instance `console`. */
  readonly logger?: object;
}

/** Options of {@linkcode sqs}. Give a `url`, or a `client` of your own. */
export interface SqsOptions {
  /**
   * Region and options: `sqs://region?endpoint=&prefix=&fifo=1&group_id=&content_dedup=1&wait_time=&visibility_timeout=`,
   * the last two in seconds. An explicit option overrides the URL. Without a region the AWS SDK looks for one, as
   * it does for credentials.
   *
   * @default {"sqs://"}
   */
  // Contract: S30.
  readonly url?: string;
  /**
   * An existing `SQSClient` of `@aws-sdk/client-sqs`. You own it: the transport does not destroy
   * it. On Deno give it a request handler that is built on `fetch`.
   *
   * @default {undefined}
   */
  readonly client?: SqsClient;
  /**
   * More options for the client that the transport makes.
   *
   * @default {{}}
   */
  readonly clientOptions?: SqsClientOptions;
  /**
   * The access key, or a function that returns the current one.
   *
   * @default {the credential chain of the AWS SDK}
   */
  readonly credentials?: AwsCredentialsOption;
  /**
   * The address of the service, for LocalStack, ElasticMQ or a VPC endpoint.
   *
   * @default {the endpoint of the region}
   */
  readonly endpoint?: string;
  /**
   * The prefix of every queue URL, for instance
   * `https://sqs.eu-central-1.amazonaws.com/123456789012`. Without it each name is looked up once,
   * which needs the permission `sqs:GetQueueUrl`.
   *
   * @default {undefined}
   */
  // Contract: S5.
  readonly prefix?: string;
  /**
   * Treats every queue as a FIFO queue, also one whose name does not end with `.fifo`.
   *
   * @default {false}
   */
  readonly fifo?: boolean;
  /**
   * The message group of messages without a `key`, on FIFO queues.
   *
   * @default {the name of the queue}
   */
  // Contract: S3.
  readonly groupId?: string;
  /**
   * For FIFO queues with content-based deduplication: a new message gets no deduplication id, so
   * SQS compares bodies. Each publish has its own trace id and time, so SQS then no longer drops a
   * repeated publish with the same `messageId`.
   *
   * @default {false}
   */
  // Contract: S3.
  readonly contentBasedDeduplication?: boolean;
  /**
   * Long-polling time of one receive, in milliseconds, rounded down to whole seconds; at most
   * 20,000.
   *
   * @default {20000}
   */
  // Contract: S10.
  readonly waitTimeMs?: number;
  /**
   * Time that a received message is hidden from other workers, in milliseconds, rounded up to
   * whole seconds, from 1 second to 12 hours. A worker extends it while its handler runs.
   *
   * @default {the queue's, else 30000}
   */
  readonly visibilityTimeoutMs?: number;
  /**
   * Maximum bytes of a message with its attributes, and of one batch. Set 262,144 for brokers and
   * queues that still have the limit from before August 2025.
   *
   * @default {1048576}
   */
  readonly maxMessageBytes?: number;
}

/** Options with every default filled in. */
export interface ResolvedOptions extends ClientSetup {
  /** Without a slash at its end. */
  readonly prefix: string | undefined;
  readonly fifo: boolean;
  readonly groupId: string | undefined;
  readonly contentBasedDeduplication: boolean;
  /** Whole seconds. */
  readonly waitTime: number;
  /** Whole seconds; undefined = the queue's own. */
  readonly visibilityTimeout: number | undefined;
  readonly maxMessageBytes: number;
}

const MAX_WAIT_MS = 20_000;
const DEFAULT_MAX_BYTES = 1_048_576;

/** Returns true for a valid group id or deduplication id. */
export function isFifoId(id: string): boolean {
  return /^[!-~]{1,128}$/.test(id);
}

const between = (min: number, max: number): OptionCheck => (name, value) => {
  if (typeof value !== "number" || !(value >= min && value <= max)) {
    refuseOption(name, value, `a number of milliseconds from ${min} to ${max}`);
  }
};

const httpUrl: OptionCheck = (name, value) => {
  text(name, value);
  const url = cleanUrl(name, value as string);
  if (!/^https?:\/\/[^/]/i.test(url) || !URL.canParse(url)) {
    refuseOption(name, value, "a URL that begins with http:// or https://");
  }
};

/** The check of each option, except those of the SDK's client. */
export const OPTION_CHECKS: {
  readonly [K in Exclude<keyof SqsOptions, "client" | "clientOptions">]: OptionCheck;
} = {
  url: text,
  credentials: checkAwsCredentials,
  endpoint: httpUrl,
  prefix: httpUrl,
  fifo: flag,
  groupId: (name, value) => {
    plainName(name, value);
    if (!isFifoId(value as string)) {
      refuseOption(name, value, "1 to 128 letters, digits and punctuation of ASCII");
    }
  },
  contentBasedDeduplication: flag,
  waitTimeMs: between(0, MAX_WAIT_MS),
  visibilityTimeoutMs: between(1_000, MAX_VISIBILITY_MS),
  maxMessageBytes: integer(1_024),
};

type QueryOption = readonly [option: keyof SqsOptions, read: (value: string) => unknown];

const seconds = (value: string): number => Number(value) * 1_000;
/** Any other text stays text, which the check of the option refuses. */
const truth = (value: string): boolean | string => readSwitch(value) ?? value;

/** The option for each name in the query of a URL. */
const QUERY: Readonly<Record<string, QueryOption>> = {
  endpoint: ["endpoint", String],
  prefix: ["prefix", String],
  fifo: ["fifo", truth],
  group_id: ["groupId", String],
  content_dedup: ["contentBasedDeduplication", truth],
  wait_time: ["waitTimeMs", seconds],
  visibility_timeout: ["visibilityTimeoutMs", seconds],
};

/**
 * Checks the options, adds those of the URL, and fills in the defaults.
 *
 * @param given The user's options.
 * @returns Every option, set.
 * @throws {BabelQueueError} `invalid_option`, naming option, value and bound.
 */
export function resolveOptions(given: SqsOptions): ResolvedOptions {
  const checks: Record<keyof SqsOptions, OptionCheck> = {
    ...OPTION_CHECKS,
    client: (name, value) => {
      if (typeof (value as Partial<SqsClient> | null)?.send !== "function") {
        refuseOption(name, value, "an SQSClient of @aws-sdk/client-sqs");
      }
    },
    clientOptions: (name, value) => {
      if (typeof value !== "object" || value === null) refuseOption(name, value, "an object");
    },
  };
  const resolved = resolveChecked(checkOptions(given, checks));
  const { region, endpoint } = resolved;
  if (given.client !== undefined) refuseBeside(region, { ...given, ...(endpoint && { endpoint }) });
  return resolved;
}

/** The same for options that are checked. It has nothing of the SDK's client, which `sqsFetch` lacks. */
export function resolveChecked(options: SqsOptions): ResolvedOptions {
  const { region, inUrl } = readUrl(options.url ?? "sqs://");
  const all: SqsOptions = { ...checkOptions(inUrl, OPTION_CHECKS, "url."), ...options };
  const { visibilityTimeoutMs } = all;
  return {
    client: all.client,
    clientOptions: all.clientOptions ?? {},
    credentials: all.credentials,
    region,
    endpoint: all.endpoint && cleanUrl("endpoint", all.endpoint),
    prefix: all.prefix && cleanUrl("prefix", all.prefix).replace(/\/+$/, ""),
    fifo: all.fifo ?? false,
    groupId: all.groupId,
    contentBasedDeduplication: all.contentBasedDeduplication ?? false,
    waitTime: Math.floor((all.waitTimeMs ?? MAX_WAIT_MS) / 1_000),
    visibilityTimeout: visibilityTimeoutMs === undefined
      ? undefined
      : Math.ceil(visibilityTimeoutMs / 1_000),
    maxMessageBytes: all.maxMessageBytes ?? DEFAULT_MAX_BYTES,
  };
}

function readUrl(url: string): { region: string | undefined; inUrl: SqsOptions } {
  const form = { option: "url", form: "sqs://region?options", schemes: ["sqs"] };
  const { username, hosts: [{ host, port }], path = "", query } = readBrokerUrl(url, form);
  const refuse = (why: string): never => {
    throw new BabelQueueError("invalid_option", `Cannot use option 'url': ${why}`);
  };
  if (username !== undefined) refuse("give the access key as 'credentials'");
  if (port !== undefined) refuse("a region has no port; give the address as 'endpoint'");
  if (path !== "") refuse("it must end with the region; the queue is an option of BabelQueue");
  const inUrl: Record<string, unknown> = {};
  for (const [name, value] of query) {
    if (!Object.hasOwn(QUERY, name)) {
      refuse(`it has no option '${name}'; the options here are ${Object.keys(QUERY).join(", ")}`);
    }
    const [option, read] = QUERY[name]!;
    if (value !== "") inUrl[option] = read(value);
  }
  return { region: host || undefined, inUrl };
}

/** Refuses connection options beside a ready client, which would ignore them. */
function refuseBeside(region: string | undefined, options: SqsOptions): void {
  const beside = region !== undefined
    ? "url"
    : (["endpoint", "credentials", "clientOptions"] as const).find((name) =>
      options[name] !== undefined
    );
  if (beside === undefined) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot set option '${beside}' together with 'client': that client is already configured`,
  );
}
