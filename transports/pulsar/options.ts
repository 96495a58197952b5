/**
 * Declares and validates the options of the Pulsar transport, and fills in their defaults.
 *
 * @module
 */

import {
  BabelQueueError,
  checkCredentials,
  checkOptions,
  cleanUrl,
  type CredentialsOption,
  duration,
  integer,
  namePart,
  oneOf,
  type OptionCheck,
  plainName,
  readBrokerUrl,
  refuseOption,
  text,
} from "@bq/core/transport";
import type { PulsarClient } from "./clients/native_types.ts";
import { isWorkerd, serverPlatform } from "./clients/platform.ts";
import { MAX_RECEIVER_QUEUE } from "./receiving/flow.ts";
import { Hosts } from "./connecting/hosts.ts";
import type { PulsarSubscriptionType } from "./policy.ts";
import type { TopicSpace } from "./connecting/topics.ts";

/**
 * Options for the platform's `WebSocket` and `fetch`, such as `client` on Deno, `tls` or `proxy` on
 * Bun, and `dispatcher` on Node. With a `pulsar://` URL they are also passed to the `Client` of
 * `pulsar-client`.
 */
export interface PulsarClientOptions {
  /**
   * Extra headers for every WebSocket handshake and HTTP request.
   *
   * @default {undefined}
   */
  readonly headers?: Readonly<Record<string, string>>;
  /** Any other option that the platform accepts. */
  readonly [name: string]: unknown;
}

/** Options of {@linkcode pulsar}. */
export interface PulsarOptions {
  /**
   * The address of the WebSocket service: `ws://host:8080`, or `wss://host:8443` for TLS.
   * `pulsar://host:6650` and `pulsar+ssl://host:6651` load npm's `pulsar-client`, which you must
   * install. You can list several hosts, separated by commas; if one does not answer, the transport
   * tries the next.
   *
   * @default {"ws://localhost:8080"}
   */
  // Contract: P19.
  readonly url?: string;
  /**
   * An existing client from npm's `pulsar-client`, used instead of WebSockets. You own it and must
   * close it. It has its own address and credentials, and it reconnects by itself.
   *
   * @default {undefined}
   */
  readonly client?: PulsarClient;
  /**
   * Passed to every `WebSocket` and `fetch`, for example to use a private certificate authority or
   * a proxy. With a `pulsar://` URL they are also passed to the native client, which takes options
   * such as `tlsTrustCertsFilePath` and `authentication`.
   *
   * @default {undefined}
   */
  readonly clientOptions?: PulsarClientOptions;
  /**
   * A token (JWT) as `{ password }`, or a function that returns one. The function is called before
   * every connection attempt and HTTP request. With `client`, the token is used for `adminUrl`.
   *
   * The native client calls the function again when the token expires.
   *
   * @default {undefined}
   */
  readonly credentials?: CredentialsOption;
  /**
   * Where the token goes in the WebSocket handshake. A token in the query appears in access logs.
   * Only Deno, Bun, Node and workerd can send headers.
   *
   * @default {"header" where the platform can, else "query"}
   */
  readonly tokenIn?: "header" | "query";
  /**
   * The address of the broker's admin API (HTTP), used for `size`, `peek` and topic checks. It may
   * list several hosts.
   *
   * With the native client, `peek` also needs the WebSocket service at this address. Without this
   * option, a native publish that exceeds the topic's size limit fails only when it times out, and
   * a fair worker cannot check that its topic has no other subscription.
   *
   * @default {the hosts and ports of `url`; none with the native client}
   */
  readonly adminUrl?: string;
  /**
   * The tenant for bare queue names, that is, names that do not start with `persistent://`.
   *
   * @default {"public"}
   */
  readonly tenant?: string;
  /**
   * The namespace for bare queue names.
   *
   * @default {"default"}
   */
  readonly namespace?: string;
  /**
   * Prepended to a bare queue name to form the topic name.
   *
   * @default {""}
   */
  readonly prefix?: string;
  /**
   * Name of the subscription that all workers of a queue share.
   *
   * @default {"babelqueue"}
   */
  // Contract: P5.
  readonly subscription?: string;
  /**
   * Type of the subscription. Only `Shared` and `KeyShared` can delay messages.
   *
   * On `Failover` and `Exclusive`, the worker waits out a retry's delay itself. All consumers of a
   * subscription must use the same type.
   *
   * @default {"Shared"}
   */
  readonly subscriptionType?: PulsarSubscriptionType;
  /**
   * The start position of a new subscription. With `"latest"`, a publisher does not create the
   * subscription on a topic that has none, so the broker may discard the messages.
   *
   * @default {"earliest"}
   */
  readonly initialPosition?: "earliest" | "latest";
  /**
   * Number of messages that Pulsar prefetches for this worker, from 0 to 1000. With 0, no message
   * waits for a busy worker; higher values are faster. At least 1 is used with partitioned topics,
   * batches from other publishers, and the native client.
   *
   * These messages are buffered in addition to those that the worker itself receives in advance.
   * The size defaults to `prefetch`, or else to `concurrency`. If that number is 1, the size is 0,
   * except with the native client, on a partitioned topic or without the admin API. The native
   * client's queue can also grow to 64 for fast handlers.
   *
   * @default {the worker's `prefetch`, at most 1000; 0 for a prefetch of 1}
   */
  readonly receiverQueueSize?: number;
  /**
   * The largest frame that the broker accepts. Set it to the broker's `webSocketMaxTextFrameSize`.
   *
   * Keep it at or below the broker's `maxMessageSize`, because the WebSocket service confirms
   * larger messages but never delivers them. The native client has no frames, so its bodies can be
   * as large as `maxMessageSize`.
   *
   * @default {1048576}
   */
  readonly maxFrameBytes?: number;
  /**
   * Interval between a consumer's pings. A connection that is silent for about twice this long
   * counts as lost, and a producer that is idle for twice this long is closed.
   *
   * @default {15000}
   */
  readonly keepAliveMs?: number;
}

/** Options with every default filled in. */
export interface ResolvedOptions extends TopicSpace {
  /** The WebSocket URL, without a trailing slash. */
  readonly url: string;
  /** The hosts of `url`, and which of them to try next. */
  readonly hosts: Hosts;
  /** The hosts of `adminUrl`. The same object as `hosts` if one URL is derived from the other. */
  readonly adminHosts: Hosts;
  /** Set if the user gave a `pulsar://` URL, for which the transport creates a native client. */
  readonly serviceUrl: string | undefined;
  readonly client: PulsarClient | undefined;
  readonly clientOptions: PulsarClientOptions;
  readonly credentials: CredentialsOption | undefined;
  readonly tokenIn: "header" | "query";
  /** Undefined with the native client, unless the user sets it. */
  readonly adminUrl: string | undefined;
  readonly subscription: string;
  readonly subscriptionType: PulsarSubscriptionType;
  readonly initialPosition: "earliest" | "latest";
  /** If undefined, the size is derived from each subscriber's `prefetch`. */
  readonly receiverQueueSize: number | undefined;
  readonly maxFrameBytes: number;
  readonly keepAliveMs: number;
}

const NATIVE_SCHEMES = ["pulsar", "pulsar+ssl"];
const WEBSOCKET_OPTIONS = ["tokenIn", "maxFrameBytes"] as const;
const URL_SCHEMES = ["ws", "wss", ...NATIVE_SCHEMES];

const OPTION_CHECKS: { readonly [K in keyof Required<PulsarOptions>]: OptionCheck } = {
  url: (name, value) => void parseOrigin(name, value, ...URL_SCHEMES),
  client(name, value) {
    const { createProducer, subscribe, getPartitionsForTopic } = (value ?? {}) as Partial<
      PulsarClient
    >;
    const requiredMethods = [createProducer, subscribe, getPartitionsForTopic];
    if (requiredMethods.some((method) => typeof method !== "function")) {
      refuseOption(name, value, "a Client from the pulsar-client package");
    }
  },
  clientOptions(name, value) {
    if (typeof value !== "object" || value === null) refuseOption(name, value, "an object");
  },
  credentials: (_, value) => void checkCredentials(value as CredentialsOption),
  tokenIn: oneOf("header", "query"),
  adminUrl: (name, value) => void parseOrigin(name, value, "http", "https"),
  tenant: checkPathSegment,
  namespace: checkPathSegment,
  prefix(name, value) {
    if (typeof value !== "string" || value.includes("/")) {
      refuseOption(name, value, "a string without a slash");
    }
    namePart(name, value);
  },
  subscription: plainName,
  subscriptionType: oneOf("Exclusive", "Failover", "Shared", "KeyShared"),
  initialPosition: oneOf("earliest", "latest"),
  receiverQueueSize(name, value) {
    integer(0)(name, value);
    if ((value as number) > MAX_RECEIVER_QUEUE) {
      refuseOption(name, value, `at most ${MAX_RECEIVER_QUEUE}`);
    }
  },
  maxFrameBytes: integer(1_024),
  keepAliveMs: duration(100),
};

function checkPathSegment(name: string, value: unknown): void {
  plainName(name, value);
  if ((value as string).includes("/")) refuseOption(name, value, "a name without a slash");
}

/** Validates a URL option and returns it as `scheme://host:port,host:port`. */
function parseOrigin(option: string, value: unknown, ...schemes: readonly string[]): string {
  text(option, value);
  const url = cleanUrl(option, value as string);
  const expectedForm = schemes.map((scheme) => `${scheme}://host:port`).join(" or ");
  const { scheme, hosts, path = "", query, username } = readBrokerUrl(url, {
    option,
    form: expectedForm,
    schemes,
    manyHosts: true,
  });
  if (
    hosts.some(({ host }) => host === "") || path !== "" || query.size > 0 || username !== undefined
  ) {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot use option '${option}': it must be a URL of the form ${expectedForm}, with no ` +
        "username, path or query",
    );
  }
  const addresses = hosts.map(({ host, port }) =>
    (host.includes(":") ? `[${host}]` : host) + (port === undefined ? "" : `:${port}`)
  );
  return `${scheme}://${addresses.join(",")}`;
}

function isNativeUrl(url: string): boolean {
  return NATIVE_SCHEMES.some((scheme) => url.toLowerCase().startsWith(`${scheme}:`));
}

/**
 * Validates the options, parses the URLs, and fills in the defaults.
 *
 * @throws {BabelQueueError} `invalid_option`, naming the option and the values that it allows.
 */
export function resolveOptions(userOptions: PulsarOptions): ResolvedOptions {
  const options = checkOptions(userOptions, OPTION_CHECKS);
  const { client, clientOptions = {}, credentials } = options;
  if (client !== undefined) rejectConflicts("'client'", options, ["url", ...WEBSOCKET_OPTIONS]);
  const url = parseOrigin("url", options.url ?? "ws://localhost:8080", ...URL_SCHEMES);
  const serviceUrl = isNativeUrl(url) ? url : undefined;
  if (serviceUrl !== undefined) checkNativeUrlOptions(options);
  const usesNativeClient = client !== undefined || serviceUrl !== undefined;
  const adminUrl = options.adminUrl && parseOrigin("adminUrl", options.adminUrl, "http", "https");
  const canSendHeaders = serverPlatform() !== undefined || isWorkerd();
  if (options.tokenIn === "header" && !canSendHeaders) {
    refuseOption(
      "tokenIn",
      "header",
      "'query', because this platform's WebSocket cannot send headers",
    );
  }
  // Even with a native client, `peek` needs the WebSocket service, on the admin API's port.
  const socketUrl = usesNativeClient && adminUrl ? adminUrl.replace(/^http/, "ws") : url;
  const hosts = new Hosts(socketUrl);
  return {
    url: socketUrl,
    hosts,
    adminHosts: adminUrl && !usesNativeClient ? new Hosts(adminUrl) : hosts,
    serviceUrl,
    client,
    clientOptions,
    credentials,
    tokenIn: options.tokenIn ?? (canSendHeaders ? "header" : "query"),
    adminUrl: adminUrl ?? (usesNativeClient ? undefined : url.replace(/^ws/, "http")),
    tenant: options.tenant ?? "public",
    namespace: options.namespace ?? "default",
    prefix: options.prefix ?? "",
    subscription: options.subscription ?? "babelqueue",
    subscriptionType: options.subscriptionType ?? "Shared",
    initialPosition: options.initialPosition ?? "earliest",
    receiverQueueSize: options.receiverQueueSize,
    maxFrameBytes: options.maxFrameBytes ?? 1_048_576,
    keepAliveMs: options.keepAliveMs ?? 15_000,
  };
}

/** Rejects the options that would have no effect with a `pulsar://` URL. */
function checkNativeUrlOptions(options: PulsarOptions): void {
  rejectConflicts("a pulsar:// URL", options, WEBSOCKET_OPTIONS);
  if (options.clientOptions?.["serviceUrl"] === undefined) return;
  throw new BabelQueueError(
    "invalid_option",
    "Cannot use option 'clientOptions.serviceUrl' together with a pulsar:// URL: the option " +
      "'url' already sets the address",
  );
}

/** Throws if any option in `names` is set. `nativeSetting` is what selected the native client. */
function rejectConflicts(
  nativeSetting: string,
  options: PulsarOptions,
  names: readonly (keyof PulsarOptions)[],
): void {
  const conflictingName = names.find((name) => options[name] !== undefined);
  if (conflictingName === undefined) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot set option '${conflictingName}' together with ${nativeSetting}: '${conflictingName}' ` +
      "applies only to WebSocket connections",
  );
}

/** Returns a warning if a TLS option is set in vain, because only the URL's scheme enables TLS. */
export function findTlsWarning(options: ResolvedOptions): string | undefined {
  const { adminUrl, client, clientOptions, serviceUrl, url } = options;
  if (client !== undefined || /^(wss|pulsar\+ssl):/.test(serviceUrl ?? url)) return undefined;
  // Bun's `tls` option also applies to the admin API, so it is useful if `adminUrl` is HTTPS.
  const platformTlsOptions = adminUrl?.startsWith("https:") ? [] : ["tls"];
  const ignoredOption = [...platformTlsOptions, "ssl", "tlsTrustCertsFilePath"].find((key) =>
    clientOptions[key]
  );
  if (ignoredOption === undefined) return undefined;
  const scheme = serviceUrl === undefined ? "wss" : "pulsar+ssl";
  return `'clientOptions.${ignoredOption}' does not enable TLS; use a ${scheme}:// URL`;
}
