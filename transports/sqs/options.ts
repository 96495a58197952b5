/**
 * Defines and validates the options of the SQS transport, including those in its `sqs://` URL.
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
 * Options for `SQSClient`, passed on unchanged. The common ones are declared here because the SDK's
 * types need `@types/node`. For other options, pass a value of the SDK's `SQSClientConfig` type.
 */
export interface SqsClientOptions {
  /** The profile to use from the AWS configuration files. */
  readonly profile?: string;
  /** Replaces the transport's HTTP handler, which uses `fetch`. */
  readonly requestHandler?: object;
  /** How many times the SDK tries a request. The transport sets 1, and does its own retries. */
  readonly maxAttempts?: number | (() => Promise<number>);
  /** Whether to use the region's FIPS endpoint. */
  readonly useFipsEndpoint?: boolean | (() => Promise<boolean>);
  /** Whether to use the endpoint that supports both IPv4 and IPv6. */
  readonly useDualstackEndpoint?: boolean | (() => Promise<boolean>);
  /** A logger for the SDK, for instance `console`. */
  readonly logger?: object;
}

/** Options of {@linkcode sqs}. Pass a `url`, or your own `client`. */
export interface SqsOptions {
  /**
   * The region and options, in this form:
   * `sqs://region?endpoint=&prefix=&fifo=1&group_id=&content_dedup=1&wait_time=&visibility_timeout=`.
   * The last two values are in seconds. An explicit option overrides the URL. If the region is
   * omitted, the AWS SDK finds one, as it does for credentials.
   *
   * @default {"sqs://"}
   */
  // Contract: S30.
  readonly url?: string;
  /**
   * An existing `SQSClient` of `@aws-sdk/client-sqs`. You own it: the transport does not destroy
   * it. On Deno, give it a request handler that is built on `fetch`, because the SDK's default
   * handler resends an aborted long poll, which then receives a message that never reaches your
   * code.
   *
   * @default {undefined}
   */
  readonly client?: SqsClient;
  /**
   * More options for the client that the transport creates.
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
   * `https://sqs.eu-central-1.amazonaws.com/123456789012`. Without it, each queue's URL is looked
   * up once, which needs the permission `sqs:GetQueueUrl`.
   *
   * A dead-letter queue does not need that permission.
   *
   * @default {undefined}
   */
  // Contract: S5.
  readonly prefix?: string;
  /**
   * Treats every queue as a FIFO queue, even if its name does not end with `.fifo`.
   *
   * @default {false}
   */
  readonly fifo?: boolean;
  /**
   * The message group for messages without a `key`, on FIFO queues.
   *
   * @default {the name of the queue}
   */
  // Contract: S3.
  readonly groupId?: string;
  /**
   * Set this for FIFO queues with content-based deduplication. A new message is then sent without a
   * deduplication id, so SQS compares bodies. Each publish has its own trace id and timestamp in
   * the body, so SQS no longer drops a repeated publish with the same `messageId`.
   *
   * @default {false}
   */
  // Contract: S3.
  readonly contentBasedDeduplication?: boolean;
  /**
   * The long-polling time of one receive, in milliseconds. It is rounded down to whole seconds, and
   * can be at most 20,000.
   *
   * @default {20000}
   */
  // Contract: S10.
  readonly waitTimeMs?: number;
  /**
   * How long a received message is hidden from other workers, in milliseconds: from 1 second to 12
   * hours, rounded up to whole seconds. A worker extends it while the message's handler runs.
   *
   * Without this option, a worker also lengthens a queue's timeout, up to 15 minutes, after a
   * blocked event loop has outlasted it.
   *
   * @default {the queue's, else 30000}
   */
  readonly visibilityTimeoutMs?: number;
  /**
   * The maximum size in bytes of a message with its attributes, and of one batch. Set it to 262,144
   * for brokers and queues that still have the limit from before August 2025.
   *
   * A larger message is rejected immediately, even if it would first wait in a companion.
   *
   * @default {1048576}
   */
  readonly maxMessageBytes?: number;
}

/** Options with every default filled in. */
export interface ResolvedOptions extends ClientSetup {
  /** Has no trailing slash. */
  readonly prefix: string | undefined;
  readonly fifo: boolean;
  readonly groupId: string | undefined;
  readonly contentBasedDeduplication: boolean;
  /** The long-polling time, in whole seconds. */
  readonly waitSeconds: number;
  /** In whole seconds, or undefined to use the queue's own setting. */
  readonly visibilitySeconds: number | undefined;
  readonly maxMessageBytes: number;
}

const MAX_WAIT_MS = 20_000;
const DEFAULT_MAX_BYTES = 1_048_576;

/** Returns true for a valid group id or deduplication id: 1 to 128 visible ASCII characters. */
export function isFifoId(id: string): boolean {
  return /^[!-~]{1,128}$/.test(id);
}

const millisecondsBetween = (min: number, max: number): OptionCheck => (name, value) => {
  if (typeof value !== "number" || !(value >= min && value <= max)) {
    refuseOption(name, value, `a number of milliseconds from ${min} to ${max}`);
  }
};

const checkHttpUrl: OptionCheck = (name, value) => {
  text(name, value);
  const url = cleanUrl(name, value as string);
  if (!/^https?:\/\/[^/]/i.test(url) || !URL.canParse(url)) {
    refuseOption(name, value, "a URL that begins with http:// or https://");
  }
};

/** The validator for each option, except `client` and `clientOptions`, which need the SDK. */
export const OPTION_CHECKS: {
  readonly [K in Exclude<keyof SqsOptions, "client" | "clientOptions">]: OptionCheck;
} = {
  url: text,
  credentials: checkAwsCredentials,
  endpoint: checkHttpUrl,
  prefix: checkHttpUrl,
  fifo: flag,
  groupId: (name, value) => {
    plainName(name, value);
    if (!isFifoId(value as string)) {
      refuseOption(name, value, "1 to 128 ASCII letters, digits or punctuation marks");
    }
  },
  contentBasedDeduplication: flag,
  waitTimeMs: millisecondsBetween(0, MAX_WAIT_MS),
  visibilityTimeoutMs: millisecondsBetween(1_000, MAX_VISIBILITY_MS),
  maxMessageBytes: integer(1_024),
};

type QueryOption = readonly [option: keyof SqsOptions, read: (value: string) => unknown];

const parseSecondsToMs = (value: string): number => Number(value) * 1_000;
/** Parses a boolean. Other text is returned unchanged, so that the validator rejects it. */
const parseBoolean = (value: string): boolean | string => readSwitch(value) ?? value;

/** Maps each query parameter of the URL to its option and its parser. */
const QUERY_OPTIONS: Readonly<Record<string, QueryOption>> = {
  endpoint: ["endpoint", String],
  prefix: ["prefix", String],
  fifo: ["fifo", parseBoolean],
  group_id: ["groupId", String],
  content_dedup: ["contentBasedDeduplication", parseBoolean],
  wait_time: ["waitTimeMs", parseSecondsToMs],
  visibility_timeout: ["visibilityTimeoutMs", parseSecondsToMs],
};

/**
 * Validates the user's options, merges in those from the URL, and fills in the defaults.
 *
 * @throws {BabelQueueError} `invalid_option`, naming the option, its value and what is allowed.
 */
export function resolveOptions(options: SqsOptions): ResolvedOptions {
  const checks: Record<keyof SqsOptions, OptionCheck> = {
    ...OPTION_CHECKS,
    client: (name, value) => {
      if (typeof (value as Partial<SqsClient> | null)?.send !== "function") {
        refuseOption(name, value, "an SQSClient from @aws-sdk/client-sqs");
      }
    },
    clientOptions: (name, value) => {
      if (typeof value !== "object" || value === null) refuseOption(name, value, "an object");
    },
  };
  const resolved = resolveValidatedOptions(checkOptions(options, checks));
  const { region, endpoint } = resolved;
  if (options.client !== undefined) {
    assertNoConnectionOptions(region, { ...options, ...(endpoint && { endpoint }) });
  }
  return resolved;
}

/**
 * Like {@linkcode resolveOptions}, for options that are already validated. It omits the checks for
 * the SDK's client, so that `sqsFetch`, which has no such client, can share it.
 */
export function resolveValidatedOptions(options: SqsOptions): ResolvedOptions {
  const { region, inUrl: urlOptions } = parseUrl(options.url ?? "sqs://");
  const merged: SqsOptions = { ...checkOptions(urlOptions, OPTION_CHECKS, "url."), ...options };
  const { visibilityTimeoutMs } = merged;
  return {
    client: merged.client,
    clientOptions: merged.clientOptions ?? {},
    credentials: merged.credentials,
    region,
    endpoint: merged.endpoint && cleanUrl("endpoint", merged.endpoint),
    prefix: merged.prefix && cleanUrl("prefix", merged.prefix).replace(/\/+$/, ""),
    fifo: merged.fifo ?? false,
    groupId: merged.groupId,
    contentBasedDeduplication: merged.contentBasedDeduplication ?? false,
    waitSeconds: Math.floor((merged.waitTimeMs ?? MAX_WAIT_MS) / 1_000),
    visibilitySeconds: visibilityTimeoutMs === undefined
      ? undefined
      : Math.ceil(visibilityTimeoutMs / 1_000),
    maxMessageBytes: merged.maxMessageBytes ?? DEFAULT_MAX_BYTES,
  };
}

function parseUrl(url: string): { region: string | undefined; inUrl: SqsOptions } {
  const urlFormat = { option: "url", form: "sqs://region?options", schemes: ["sqs"] };
  const { username, hosts: [{ host, port }], path = "", query } = readBrokerUrl(url, urlFormat);
  const refuse = (reason: string): never => {
    throw new BabelQueueError("invalid_option", `Cannot use option 'url': ${reason}`);
  };
  if (username !== undefined) {
    refuse("pass the access key in the option 'credentials', not in the URL");
  }
  if (port !== undefined) {
    refuse("the URL takes a region, not a host and port; use the option 'endpoint' for an address");
  }
  if (path !== "") {
    refuse("the URL must end with the region; pass the queue as an option to BabelQueue");
  }
  const urlOptions: Record<string, unknown> = {};
  for (const [name, value] of query) {
    if (!Object.hasOwn(QUERY_OPTIONS, name)) {
      refuse(
        `unknown query parameter '${name}'; valid parameters are ` +
          `${Object.keys(QUERY_OPTIONS).join(", ")}`,
      );
    }
    const [option, parse] = QUERY_OPTIONS[name]!;
    if (value !== "") urlOptions[option] = parse(value);
  }
  return { region: host || undefined, inUrl: urlOptions };
}

/** Throws if a connection option is set along with the user's own client, which would ignore it. */
function assertNoConnectionOptions(region: string | undefined, options: SqsOptions): void {
  const conflict = region !== undefined
    ? "url"
    : (["endpoint", "credentials", "clientOptions"] as const).find((name) =>
      options[name] !== undefined
    );
  if (conflict === undefined) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot set option '${conflict}' together with 'client': that client is already configured`,
  );
}
