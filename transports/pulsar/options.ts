/**
 * Options of the Pulsar transport, their checks and their defaults.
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
import { serverPlatform } from "./clients/platform.ts";
import { MAX_RECEIVER_QUEUE } from "./receiving/flow.ts";
import { Hosts } from "./connecting/hosts.ts";
import type { PulsarSubscriptionType } from "./policy.ts";
import type { TopicSpace } from "./connecting/topics.ts";

/**
 * Options for the platform's `WebSocket` and `fetch`: for instance `client` on Deno, `tls` or `proxy` on Bun,
 * `dispatcher` on Node. With a `pulsar://` URL they also go to the `Client` of `pulsar-client`.
 */
export interface PulsarClientOptions {
  /**
   * More headers for every handshake and request.
   *
   * @default {undefined}
   */
  readonly headers?: Readonly<Record<string, string>>;
  /** Any other option of the platform. */
  readonly [name: string]: unknown;
}

/** Options of {@linkcode pulsar}. */
export interface PulsarOptions {
  /**
   * The WebSocket service: `ws://host:8080`, or `wss://host:8443` for TLS. `pulsar://host:6650` and
   * `pulsar+ssl://host:6651` load npm's `pulsar-client`, which you install. You can list several
   * hosts, separated by commas; if one does not answer, the transport tries the next.
   *
   * @default {"ws://localhost:8080"}
   */
  // Contract: P19.
  readonly url?: string;
  /**
   * An existing client of npm's `pulsar-client`, used instead of WebSockets. You own it and close
   * it. It has its own address and login, and it reconnects by itself.
   *
   * @default {undefined}
   */
  readonly client?: PulsarClient;
  /**
   * Passed on to every `WebSocket` and `fetch`: for a private certificate authority, or a proxy. With a
   * `pulsar://` URL also to the native client, for instance `tlsTrustCertsFilePath` or `authentication`.
   *
   * @default {undefined}
   */
  readonly clientOptions?: PulsarClientOptions;
  /**
   * A token (JWT) as `{ password }`, or a function that returns it before every connection attempt
   * and every HTTP request. With `client` it is the login for `adminUrl`.
   *
   * @default {undefined}
   */
  readonly credentials?: CredentialsOption;
  /**
   * Where the token goes in the WebSocket handshake. A token in the query appears in access logs.
   * Only Deno, Bun and Node can send headers.
   *
   * @default {"header" where the platform can, else "query"}
   */
  readonly tokenIn?: "header" | "query";
  /**
   * The HTTP interface of the broker, for `size`, `peek` and the checks of a topic. It may list
   * several hosts.
   *
   * @default {the hosts and ports of `url`; none with the native client}
   */
  readonly adminUrl?: string;
  /**
   * Tenant of bare queue names.
   *
   * @default {"public"}
   */
  readonly tenant?: string;
  /**
   * Namespace of bare queue names.
   *
   * @default {"default"}
   */
  readonly namespace?: string;
  /**
   * Prefix of the topic name, for bare queue names.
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
   * @default {"Shared"}
   */
  readonly subscriptionType?: PulsarSubscriptionType;
  /**
   * The start position of a new subscription.
   *
   * @default {"earliest"}
   */
  readonly initialPosition?: "earliest" | "latest";
  /**
   * Messages that the broker prefetches for this worker, 0 to 1000. With 0 no message waits for a busy worker;
   * more is faster. Partitioned topics, batches of other publishers and the native client use at least 1.
   *
   * @default {the worker's `prefetch`, at most 1000; 0 for a prefetch of 1}
   */
  readonly receiverQueueSize?: number;
  /**
   * Size of the largest frame that the broker accepts, in bytes: its `webSocketMaxTextFrameSize`.
   *
   * @default {1048576}
   */
  readonly maxFrameBytes?: number;
  /**
   * Interval of the pings of a consumer, in milliseconds. A connection that is silent for about twice this
   * time is lost, and a producer that is idle for that time is closed.
   *
   * @default {15000}
   */
  readonly keepAliveMs?: number;
}

/** Options with every default filled in. */
export interface ResolvedOptions extends TopicSpace {
  /** The WebSocket URL, without a slash at its end. */
  readonly url: string;
  /** The hosts of `url`. */
  readonly hosts: Hosts;
  /** The hosts of `adminUrl`. */
  readonly adminHosts: Hosts;
  /** The URL of the binary protocol, for which the transport makes a native client. */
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
  /** Undefined when it follows the prefetch of each subscription. */
  readonly receiverQueueSize: number | undefined;
  readonly maxFrameBytes: number;
  readonly keepAliveMs: number;
}

const BINARY_SCHEMES = ["pulsar", "pulsar+ssl"];
const WEBSOCKET_OPTIONS = ["tokenIn", "maxFrameBytes"] as const;
const URL_SCHEMES = ["ws", "wss", ...BINARY_SCHEMES];

const CHECKS: { readonly [K in keyof Required<PulsarOptions>]: OptionCheck } = {
  url: (name, value) => void originOf(name, value, ...URL_SCHEMES),
  client(name, value) {
    const { createProducer, subscribe, getPartitionsForTopic } = (value ?? {}) as Partial<
      PulsarClient
    >;
    const members = [createProducer, subscribe, getPartitionsForTopic];
    if (members.some((member) => typeof member !== "function")) {
      refuseOption(name, value, "a client of pulsar-client");
    }
  },
  clientOptions(name, value) {
    if (typeof value !== "object" || value === null) refuseOption(name, value, "an object");
  },
  credentials: (_, value) => void checkCredentials(value as CredentialsOption),
  tokenIn: oneOf("header", "query"),
  adminUrl: (name, value) => void originOf(name, value, "http", "https"),
  tenant: part,
  namespace: part,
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

function part(name: string, value: unknown): void {
  plainName(name, value);
  if ((value as string).includes("/")) refuseOption(name, value, "a name without a slash");
}

/** The URL up to its port. */
function originOf(option: string, value: unknown, ...schemes: readonly string[]): string {
  text(option, value);
  const url = cleanUrl(option, value as string);
  const form = schemes.map((scheme) => `${scheme}://host:port`).join(" or ");
  const { scheme, hosts, path = "", query, username } = readBrokerUrl(url, {
    option,
    form,
    schemes,
    manyHosts: true,
  });
  if (
    hosts.some(({ host }) => host === "") || path !== "" || query.size > 0 || username !== undefined
  ) {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot use option '${option}': it must be a URL of the form ${form}, which ends with the port`,
    );
  }
  const addresses = hosts.map(({ host, port }) =>
    (host.includes(":") ? `[${host}]` : host) + (port === undefined ? "" : `:${port}`)
  );
  return `${scheme}://${addresses.join(",")}`;
}

function isBinary(url: string): boolean {
  return BINARY_SCHEMES.some((scheme) => url.toLowerCase().startsWith(`${scheme}:`));
}

/**
 * Checks the options, reads the URL, and fills in the defaults.
 *
 * @param given The user's options.
 * @returns Every option, set.
 * @throws {BabelQueueError} `invalid_option`, naming option and bound.
 */
export function resolveOptions(given: PulsarOptions): ResolvedOptions {
  const options = checkOptions(given, CHECKS);
  const { client, clientOptions = {}, credentials } = options;
  if (client !== undefined) refuseBeside("'client'", options, ["url", ...WEBSOCKET_OPTIONS]);
  const url = originOf("url", options.url ?? "ws://localhost:8080", ...URL_SCHEMES);
  const serviceUrl = isBinary(url) ? url : undefined;
  if (serviceUrl !== undefined) checkBinary(options);
  const native = client !== undefined || serviceUrl !== undefined;
  const adminUrl = options.adminUrl && originOf("adminUrl", options.adminUrl, "http", "https");
  const sendsHeaders = serverPlatform() !== undefined;
  if (options.tokenIn === "header" && !sendsHeaders) {
    refuseOption("tokenIn", "header", "'query' on a platform whose WebSocket sends no headers");
  }
  // Beside a native client, `peek` uses the WebSocket service on the port of the HTTP interface.
  const socketUrl = native && adminUrl ? adminUrl.replace(/^http/, "ws") : url;
  const hosts = new Hosts(socketUrl);
  return {
    url: socketUrl,
    hosts,
    adminHosts: adminUrl && !native ? new Hosts(adminUrl) : hosts,
    serviceUrl,
    client,
    clientOptions,
    credentials,
    tokenIn: options.tokenIn ?? (sendsHeaders ? "header" : "query"),
    adminUrl: adminUrl ?? (native ? undefined : url.replace(/^ws/, "http")),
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

/** Refuses what the native client would ignore. */
function checkBinary(options: PulsarOptions): void {
  refuseBeside("a pulsar:// URL", options, WEBSOCKET_OPTIONS);
  if (options.clientOptions?.["serviceUrl"] === undefined) return;
  throw new BabelQueueError(
    "invalid_option",
    "Cannot use option 'clientOptions.serviceUrl' together with a pulsar:// URL: 'url' is the " +
      "address",
  );
}

/** Refuses the WebSocket options beside a native client. */
function refuseBeside(
  what: string,
  options: PulsarOptions,
  names: readonly (keyof PulsarOptions)[],
): void {
  const beside = names.find((name) => options[name] !== undefined);
  if (beside === undefined) return;
  throw new BabelQueueError(
    "invalid_option",
    `Cannot set option '${beside}' together with ${what}: it applies to WebSockets only`,
  );
}

/** Returns the warning about an option of TLS beside a URL without TLS. Only the scheme turns TLS on. */
export function tlsWarningOf(options: ResolvedOptions): string | undefined {
  const { adminUrl, client, clientOptions, serviceUrl, url } = options;
  if (client !== undefined || /^(wss|pulsar\+ssl):/.test(serviceUrl ?? url)) return undefined;
  // Bun's `tls` also applies to the requests to `adminUrl`.
  const ofPlatform = adminUrl?.startsWith("https:") ? [] : ["tls"];
  const name = [...ofPlatform, "ssl", "tlsTrustCertsFilePath"].find((one) => clientOptions[one]);
  if (name === undefined) return undefined;
  const scheme = serviceUrl === undefined ? "wss" : "pulsar+ssl";
  return `'clientOptions.${name}' does not turn TLS on: use a ${scheme}:// URL`;
}
