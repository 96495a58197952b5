/**
 * Defines and validates the RabbitMQ transport's options, and derives from them the node addresses
 * and the login that a connection attempt needs.
 *
 * @module
 */

import {
  askCredentials,
  BabelQueueError,
  type BrokerUrl,
  checkCredentials,
  checkOptions,
  type CredentialsOption,
  duration,
  integer,
  oneOf,
  type OptionCheck,
  plainName,
  readBrokerUrl,
  refuseOption,
  text,
  type TlsOptions,
} from "@bq/core/transport";
import type { RabbitConnection } from "./client.ts";

/**
 * Additional socket options, such as `ca`, `cert`, `key`, `servername` and `clientProperties`. They
 * go to amqplib unchanged, but the transport always sets `noDelay`, `timeout` and `signal` itself.
 */
export interface RabbitmqClientOptions extends TlsOptions {
  /** Properties that the broker shows for the connection, for instance `connection_name`. */
  readonly clientProperties?: Readonly<Record<string, unknown>>;
  /** A SASL mechanism other than PLAIN, for instance `amqp.credentials.external()`. */
  readonly credentials?: { readonly mechanism: string; response(): Uint8Array };
  /**
   * Turns TCP keep-alive on.
   *
   * @default {true}
   */
  readonly keepAlive?: boolean;
  /** Idle time before the first TCP keep-alive probe, in milliseconds. */
  readonly keepAliveDelay?: number;
}

/** Options of {@linkcode rabbitmq}. Pass either a `url` or your own `client`. */
export interface RabbitmqOptions {
  /**
   * The broker's URL: `amqp://`, or `amqps://` for TLS. The path is the virtual host, and the query
   * may hold amqplib parameters, such as `heartbeat` in seconds. For a cluster, list the hosts, as
   * in `amqp://user:password@one,two:5673/vhost`, or pass URLs that differ only in host and port.
   *
   * @default {"amqp://guest:guest@localhost:5672"}
   */
  // The connection opens on first use, to a node that is chosen at random. Contract: Q15.
  readonly url?: string | readonly string[];
  /**
   * An existing amqplib connection. The transport does not close it. Create it with
   * `noDelay: true`, because otherwise every reply takes 40 ms longer on Deno and Node, and with
   * `recovery: true`, because otherwise a lost connection is fatal.
   *
   * Add an `error` listener to it. The transport does not renew its token, so call amqplib's
   * `updateSecret()` yourself.
   *
   * @default {undefined}
   */
  // Each queue has one subscription, which `concurrency` handlers share. Contract: G53.
  readonly client?: RabbitConnection;
  /**
   * User and password, or a function that returns them before every connection attempt. Use a
   * function for rotated passwords and for tokens that expire. If the password is a JWT, the
   * function is also called before the token expires, to renew it on the open connection.
   * `username` defaults to `guest`. This option overrides a login in the URL, and the transport
   * then emits a `setting` warning. Do not combine it with `clientOptions.credentials`.
   *
   * The function may cache its token. A password that is not a JWT is not renewed on an open
   * connection.
   *
   * @default {undefined}
   */
  readonly credentials?: CredentialsOption;
  /**
   * Additional options for the sockets that the transport opens.
   *
   * @default {{}}
   */
  readonly clientOptions?: RabbitmqClientOptions;
  /**
   * The heartbeat interval in milliseconds, which must be a multiple of 1000. After two intervals
   * without a heartbeat, the connection counts as lost. 0 turns heartbeats off.
   *
   * If the process was frozen for longer than this interval, as on Lambda or Cloud Run, the next
   * publish first replaces the connection if it is dead. That check needs heartbeats, and does not
   * apply to your own `client`.
   *
   * @default {20000}
   */
  readonly heartbeatMs?: number;
  /**
   * Timeout for connecting to one node, including the AMQP handshake, in milliseconds.
   *
   * @default {10000}
   */
  readonly connectTimeoutMs?: number;
  /**
   * Maximum number of unconfirmed publishes; further publishes wait. With 1, each publish waits for
   * the previous one. Unconfirmed bodies also total at most 16 MiB, unless a single body is larger.
   *
   * @default {1000}
   */
  // Every publish is confirmed by the broker. Contract: Q9.
  readonly maxUnconfirmed?: number;
  /**
   * How the worker receives. With `consume`, the broker pushes messages up to the worker's prefetch
   * limit. With `get`, the worker polls for one message at a time.
   *
   * @default {"consume"}
   */
  // A consumer is the default, and polling is optional. Contract: Q6.
  readonly receive?: "consume" | "get";
  /**
   * How long to wait after a `get` finds the queue empty, in milliseconds.
   *
   * @default {1000}
   */
  readonly pollIntervalMs?: number;
  /**
   * How the transport prepares a queue before its first use.
   *
   * - `declare` uses an existing queue as it is, and declares a missing queue as durable, not
   *   exclusive and without auto-delete. If `arguments` is set, it always declares work queues.
   * - `passive` only checks that the queue exists. If a delay queue is missing, the retry waits in
   *   the worker.
   * - `leave` does nothing, so delayed retries wait in the worker, unless `delay` names an
   *   exchange.
   *
   * With `passive`, publishes fail and the worker keeps trying while the queue is missing.
   *
   * @default {"declare"}
   */
  // Queues are durable, not exclusive, and never auto-deleted. Contract: Q3.
  readonly queues?: "declare" | "passive" | "leave";
  /**
   * Arguments for declaring work queues, for instance `{ "x-queue-type": "quorum" }`. The broker
   * refuses the declaration if the queue exists with other arguments. Dead-letter queues get only
   * `x-queue-type`. Delay queues are quorum queues, unless `x-queue-type` is `"classic"`.
   *
   * - A worker that consumes a dead-letter queue must set no argument other than `x-queue-type`.
   * - For a delivery limit below 20, declare a new queue with `x-delivery-limit`.
   * - If quorum queues are disabled on the broker, set the type to `"classic"`. Otherwise the first
   *   delayed message makes the broker close the connection, and only then does the transport use
   *   classic delay queues.
   *
   * @default {undefined}
   */
  readonly arguments?: Readonly<Record<string, unknown>>;
  /**
   * How a publish is delayed. Without this option, a delayed publish is refused.
   *
   * - `"queues"` uses the same delay queues as retries. Each has a fixed delay, so the requested
   *   delay is rounded up to the next one.
   * - `{ exchange }` sends delayed publishes and retries through an exchange of the plugin
   *   `rabbitmq_delayed_message_exchange`. The `queues` option decides whether the transport
   *   declares and binds that exchange.
   *
   * The fixed delays are 1, 2, 5, 10, 20 and 30 seconds; 1, 2, 5, 10 and 30 minutes; 1, 2, 5 and 12
   * hours; and 1, 2, 5, 10, 20 and 30 days. When you retire a work queue, delete its delay queues
   * by hand. The plugin for `{ exchange }` is archived.
   *
   * @default {undefined}
   */
  // RabbitMQ has no native delay, so a delay needs delay queues or the plugin. Contract: Q5.
  readonly delay?: "queues" | { readonly exchange: string };
  /**
   * URL of the management API, for instance `http://localhost:15672`. Tools need it to list the
   * queues, read their policies and count the messages in flight. The broker's login is used,
   * unless this URL contains one.
   *
   * `clientOptions` do not apply to the API, so the platform must trust its certificate. A worker
   * uses the API to read a length limit that is not in `arguments`. It does so at its first delayed
   * retry, which may still use a delay queue.
   *
   * @default {undefined}
   */
  readonly managementUrl?: string;
}

/** Options with every default filled in. */
export interface ResolvedOptions {
  readonly url: BrokerUrl;
  readonly client: RabbitConnection | undefined;
  readonly credentials: CredentialsOption | undefined;
  readonly clientOptions: RabbitmqClientOptions;
  readonly heartbeatMs: number;
  readonly connectTimeoutMs: number;
  readonly maxUnconfirmed: number;
  readonly receive: "consume" | "get";
  readonly pollIntervalMs: number;
  /**
   * How queues are prepared. False does nothing, and `"passive"` only checks. An object always
   * declares work queues, with its arguments. Undefined declares only missing queues.
   */
  readonly declare:
    | false
    | "passive"
    | { readonly arguments: Readonly<Record<string, unknown>> }
    | undefined;
  readonly delayExchange: string | undefined;
  /** True if publishes may be delayed through delay queues (`delay: "queues"`). */
  readonly delayQueues: boolean;
  /** The management API's URL up to `/api`, and the login from that URL, if it had one. */
  readonly management: { readonly base: string; readonly login?: Login } | undefined;
}

const checkObject: OptionCheck = (name, value) => {
  if (typeof value !== "object" || value === null || Array.isArray(value)) {
    refuseOption(name, value, "an object");
  }
};

const checkQueueArguments: OptionCheck = (name, value) => {
  checkObject(name, value);
  for (const [argument, argumentValue] of Object.entries(value as object)) {
    const isScalar = typeof argumentValue === "number"
      ? Number.isFinite(argumentValue)
      : typeof argumentValue === "string" || typeof argumentValue === "boolean";
    if (!isScalar) {
      refuseOption(`${name}.${argument}`, argumentValue, "a string, a number or a boolean");
    }
  }
};

/** Query parameters that amqplib reads as numbers. */
const NUMERIC_QUERY_KEYS: ReadonlySet<string> = /* @__PURE__ */ new Set([
  "heartbeat",
  "channelMax",
  "frameMax",
  "maxFrameSize",
]);

/**
 * Query keys that are accepted but ignored, so that a URL can be shared with other clients. They
 * come from RabbitMQ's URI specification, pika, aio-pika and the PHP clients.
 */
const IGNORED_KEY_PATTERN =
  /^((cacert|cert|key|ca)file|ca(path|data|cert)|password|verify|no_verify_ssl|fail_if_no_peer_cert|server_name_indication|auth(_mechanism)?|sasl_method|(channel|frame)_max|(\w+_)?timeout|(ssl|tcp)_\w+|connection_(attempts|name)|retry_delay|client_properties|backpressure_detection|heartbeat_interval|reconnect_interval|fail_fast|name|keepalive|lazy|persist(ed|ent))$/;

/** Returns the URL's query keys that have no effect. */
export function unusedKeysOf({ url }: ResolvedOptions): string[] {
  return [...url.query.keys()].filter((key) => IGNORED_KEY_PATTERN.test(key));
}

/** Matches the names of socket options that only make sense with TLS. */
const TLS_OPTION_PATTERN =
  /^(ca|cert|key|pfx|passphrase|servername|rejectUnauthorized|checkServerIdentity|minVersion|ciphers|secureContext|tls|ssl)$/;

/** Describes the mistake if TLS options are set with `amqp://`. Only the scheme turns TLS on. */
export function describeIgnoredTls({ url, clientOptions }: ResolvedOptions): string | undefined {
  if (url.scheme === "amqps") return undefined;
  const ignoredOptions = Object.entries(clientOptions)
    .filter(([key, value]) => TLS_OPTION_PATTERN.test(key) && value && value.length !== 0)
    .map(([key]) => `'clientOptions.${key}'`);
  if (ignoredOptions.length === 0) return undefined;
  return `the connection would not be encrypted, because amqp:// ignores ${
    ignoredOptions.join(", ")
  }; ` +
    "for TLS, use a URL with amqps://, or else remove these options";
}

/** Parses one or more URLs, in an array or comma-separated, into one URL with all their hosts. */
function parseClusterUrl(urlOrUrls: string | readonly string[], option: string): BrokerUrl {
  const form = "amqp://user:password@host:port/vhost";
  const refuse = (reason: string): never => {
    throw new BabelQueueError("invalid_option", `Cannot use option '${option}': ${reason}`);
  };
  const urls = [urlOrUrls].flat().flatMap((url) => url.split(/,\s*(?=amqps?:\/\/)/i)).map((url) =>
    readBrokerUrl(url, { option, form, schemes: ["amqp", "amqps"], manyHosts: true })
  );
  const firstUrl = urls[0] ?? refuse("the list of URLs is empty");
  const serializeWithoutHosts = ({ scheme, username, password, path, query }: BrokerUrl): string =>
    JSON.stringify([scheme, username, password, path || "/", [...query].sort()]);
  if (urls.some((url) => serializeWithoutHosts(url) !== serializeWithoutHosts(firstUrl))) {
    refuse("the URLs must be nodes of the same cluster, and may differ only in host and port");
  }
  const [firstHost, ...otherHosts] = urls.flatMap(({ hosts }) => hosts);
  if (otherHosts.length > 0 && [firstHost!, ...otherHosts].some(({ host }) => host === "")) {
    refuse("the list of hosts has an empty entry");
  }
  return { ...firstUrl, hosts: [firstHost!, ...otherHosts] };
}

/** Parses the management API's URL. Its errors never reveal the login. */
function parseManagementUrl(managementUrl: string): NonNullable<ResolvedOptions["management"]> {
  const option = "managementUrl";
  const form = "http://host:15672";
  const url = readBrokerUrl(managementUrl, { option, form, schemes: ["http", "https"] });
  if (url.hosts[0].host === "" || url.query.size > 0 || !URL.canParse(managementUrl)) {
    const message =
      `Cannot use option '${option}': the URL must have a host and no query string, ` +
      `as in ${form}`;
    throw new BabelQueueError("invalid_option", message);
  }
  const { origin, pathname } = new URL(managementUrl);
  const base = origin + pathname.replace(/(\/api)?\/*$/, "");
  return { base, ...((url.username || url.password) && { login: loginFromUrl(url) }) };
}

const OPTION_CHECKS: Record<keyof RabbitmqOptions, OptionCheck> = {
  url: (name, value) => {
    for (const url of Array.isArray(value) ? value : [value]) text(name, url);
    for (const [key, queryValue] of parseClusterUrl(value as string | string[], name).query) {
      if (Object.hasOwn(OPTION_CHECKS, key)) {
        throw new BabelQueueError(
          "invalid_option",
          `Cannot use option '${name}': '${key}' cannot be set in the URL's query. Pass ` +
            `'${key}' as a separate option instead`,
        );
      }
      if (NUMERIC_QUERY_KEYS.has(key) && !/^[0-9]+$/.test(queryValue)) {
        refuseOption(`${name} ${key}`, queryValue, "a whole number");
      }
      if (!NUMERIC_QUERY_KEYS.has(key) && key !== "locale" && !IGNORED_KEY_PATTERN.test(key)) {
        throw new BabelQueueError(
          "invalid_option",
          `Cannot use option '${name}': the URL has the unknown query key '${key}'; valid keys ` +
            `are ${[...NUMERIC_QUERY_KEYS].join(", ")}, locale, ` +
            "queues, queue_type, delay, delay_exchange and management_url",
        );
      }
    }
  },
  client: (name, value) => {
    const candidate = value as Partial<RabbitConnection> | null;
    if (
      typeof candidate?.createConfirmChannel !== "function" || typeof candidate.on !== "function"
    ) {
      refuseOption(name, value, "a connection returned by amqplib's connect()");
    }
  },
  credentials: (_name, value) => void checkCredentials(value as CredentialsOption),
  clientOptions: checkObject,
  heartbeatMs: (name, value) => {
    integer(0)(name, value);
    const ms = value as number;
    // AMQP sends the interval as a 16-bit number of seconds.
    if (ms % 1_000 !== 0 || ms > 65_535_000) {
      refuseOption(name, value, "a multiple of 1000 (whole seconds), at most 65535000");
    }
  },
  connectTimeoutMs: duration(1),
  maxUnconfirmed: integer(1),
  receive: oneOf("consume", "get"),
  pollIntervalMs: duration(1),
  queues: oneOf("declare", "passive", "leave"),
  arguments: checkQueueArguments,
  managementUrl: text,
  delay: (name, value) => {
    if (value === "queues") return;
    if (typeof value !== "object" || value === null || !("exchange" in value)) {
      refuseOption(name, value, "'queues', or { exchange }");
    }
    checkOptions(value, { exchange: plainName }, `${name}.`);
  },
};

/**
 * Checks the options and fills in the defaults.
 *
 * @throws {BabelQueueError} `invalid_option`, naming the option, its value and what is allowed.
 */
export function resolveOptions(userOptions: RabbitmqOptions): ResolvedOptions {
  const options = checkOptions(userOptions, OPTION_CHECKS);
  refuseIfBothSet(options, "url", "client", "both specify which broker to use");
  for (
    const dialOption of ["credentials", "clientOptions", "heartbeatMs", "connectTimeoutMs"] as const
  ) {
    refuseIfBothSet(options, dialOption, "client", "an existing connection has its own settings");
  }
  refuseIfBothSet(
    options,
    "managementUrl",
    "client",
    "an existing connection does not expose its virtual host",
  );
  if (options.credentials !== undefined && options.clientOptions?.credentials !== undefined) {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot use option 'credentials' with 'clientOptions.credentials': both set the login",
    );
  }
  const { queues = "declare", delay } = options;
  if (options.arguments !== undefined && queues !== "declare") {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot use option 'arguments' with 'queues: "${queues}"': arguments apply only when this client declares a queue; ` +
        `remove them, or set 'queues: "declare"'`,
    );
  }
  if (delay === "queues" && queues === "leave") {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot use option 'delay: "queues"' with 'queues: "leave"': delay queues have to be ` +
        'declared, but "leave" turns off declaring queues',
    );
  }
  const defaultLogin = options.credentials === undefined ? "guest:guest@" : "";
  return {
    url: parseClusterUrl(options.url ?? `amqp://${defaultLogin}localhost:5672`, "url"),
    client: options.client,
    credentials: options.credentials,
    clientOptions: options.clientOptions ?? {},
    heartbeatMs: options.heartbeatMs ?? 20_000,
    connectTimeoutMs: options.connectTimeoutMs ?? 10_000,
    maxUnconfirmed: options.maxUnconfirmed ?? 1_000,
    receive: options.receive ?? "consume",
    pollIntervalMs: options.pollIntervalMs ?? 1_000,
    declare: resolveDeclareMode(queues, options.arguments),
    delayExchange: typeof delay === "object" ? delay.exchange : undefined,
    delayQueues: delay === "queues",
    management: options.managementUrl === undefined
      ? undefined
      : parseManagementUrl(options.managementUrl),
  };
}

function resolveDeclareMode(
  queues: "declare" | "passive" | "leave",
  queueArguments: Readonly<Record<string, unknown>> | undefined,
): ResolvedOptions["declare"] {
  if (queues === "leave") return false;
  if (queues === "passive") return "passive";
  return queueArguments === undefined ? undefined : { arguments: queueArguments };
}

function refuseIfBothSet(
  options: RabbitmqOptions,
  firstOption: keyof RabbitmqOptions,
  secondOption: keyof RabbitmqOptions,
  reason: string,
): void {
  if ([options[firstOption], options[secondOption]].some((value) => value === undefined)) {
    return;
  }
  throw new BabelQueueError(
    "invalid_option",
    `Cannot use the options '${firstOption}' and '${secondOption}' together: ${reason}`,
  );
}

export interface Login {
  readonly username: string;
  readonly password: string;
}

/** The address of one node of a RabbitMQ cluster. */
export interface Node {
  readonly hostname: string;
  readonly port: number;
}

/** The address and login for one connection attempt, in the form that amqplib accepts. */
export interface Target extends Login, Node {
  readonly vhost: string;
  readonly [option: string]: unknown;
}

const GUEST_LOGIN: Login = { username: "guest", password: "guest" };

/** Returns the nodes that the URL lists, with the default host and port filled in. */
export function nodesOf({ url }: ResolvedOptions): Node[] {
  return url.hosts.map(({ host, port }) => ({
    hostname: host === "" ? "localhost" : host,
    port: port ?? (url.scheme === "amqps" ? 5671 : 5672),
  }));
}

export function formatNodeAddress({ hostname, port }: Node): string {
  return `${hostname}:${port}`;
}

/**
 * Builds the argument of amqplib's `connect`. The URL is not passed as a string, because amqplib
 * would decode some of its parts as Latin-1.
 */
export function buildConnectTarget(options: ResolvedOptions, node: Node, login: Login): Target {
  const { url, heartbeatMs } = options;
  return {
    ...Object.fromEntries(url.query),
    heartbeat: url.query.get("heartbeat") ?? `${heartbeatMs / 1_000}`,
    protocol: url.scheme,
    ...node,
    ...login,
    // amqplib decodes this field as percent-encoded UTF-8.
    vhost: encodeURIComponent(url.path ?? ""),
  };
}

/** Returns the login from the `credentials` option, or else from the URL, or else `guest`. */
export async function resolveLogin(options: ResolvedOptions, signal: AbortSignal): Promise<Login> {
  const { credentials, url } = options;
  if (credentials === undefined) return loginFromUrl(url);
  const { username = GUEST_LOGIN.username, password } = await askCredentials(credentials, signal);
  return { username, password };
}

function loginFromUrl({ username = "", password = "" }: ResolvedOptions["url"]): Login {
  return username === "" && password === "" ? GUEST_LOGIN : { username, password };
}

/**
 * Returns the user that the transport logs in as. Undefined if that is not known in advance: with
 * the user's own connection, a custom SASL mechanism or a `credentials` function.
 */
export function userOf(options: ResolvedOptions): string | undefined {
  const { url, client, clientOptions, credentials } = options;
  if (client !== undefined || clientOptions.credentials) return undefined;
  if (typeof credentials === "function") return undefined;
  return credentials === undefined
    ? loginFromUrl(url).username
    : credentials.username ?? GUEST_LOGIN.username;
}
