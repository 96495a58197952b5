/**
 * Options of the RabbitMQ transport, and the peer and the login that they give.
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
import { currentOptions, type DeprecatedOptions } from "./compat.ts";

/**
 * More socket options, passed to amqplib unchanged; for instance `ca`, `cert`, `key`, `servername`,
 * `clientProperties`. The transport always sets `noDelay`, `timeout` and `signal` itself.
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

/** Options of {@linkcode rabbitmq}. Give a `url`, or a `client` of your own. */
export interface RabbitmqOptions extends DeprecatedOptions {
  /**
   * URL of the broker: `amqp://`, or `amqps://` for TLS; its path is the virtual host. Its query may hold
   * parameters of amqplib, for instance `heartbeat` in seconds. The nodes of a cluster are a list of
   * hosts, `amqp://user:password@one,two:5673/vhost`, or a list of URLs that differ only in host and port.
   *
   * @default {"amqp://guest:guest@localhost:5672"}
   */
  // Contract: Q15.
  readonly url?: string | readonly string[];
  /**
   * An existing amqplib connection. The transport does not close it. Create it with
   * `noDelay: true`, because otherwise every reply takes 40 ms longer on Deno and Node, and with
   * `recovery: true`, because otherwise a lost connection is fatal.
   *
   * @default {undefined}
   */
  // Contract: G53.
  readonly client?: RabbitConnection;
  /**
   * User and password, or a function that returns them before every connection attempt. Use a
   * function for rotated passwords and for tokens that expire. If the password is a JWT, the
   * function is also called before the token expires, to renew it on the open connection.
   * `username` is `guest` by default. The option overrides a login in the URL, with the warning
   * `setting`. Do not combine it with `clientOptions.credentials`.
   *
   * @default {undefined}
   */
  readonly credentials?: CredentialsOption;
  /**
   * More options of the sockets that the transport opens.
   *
   * @default {{}}
   */
  readonly clientOptions?: RabbitmqClientOptions;
  /**
   * Interval of heartbeats, in milliseconds; it must be whole seconds. After two intervals without
   * one, the connection counts as lost. 0 turns heartbeats off.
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
   * Maximum number of unconfirmed publishes; further ones wait. With 1 each publish waits for the
   * previous one. Their bodies total at most 16 MiB, unless a single body is larger.
   *
   * @default {1000}
   */
  // Contract: Q9.
  readonly maxUnconfirmed?: number;
  /**
   * How the worker receives. With `consume` the broker pushes messages up to the worker's prefetch.
   * With `get` the worker polls for one message at a time.
   *
   * @default {"consume"}
   */
  // Contract: Q6.
  readonly receive?: "consume" | "get";
  /**
   * Wait after an empty `get`, in milliseconds.
   *
   * @default {1000}
   */
  readonly pollIntervalMs?: number;
  /**
   * How the transport prepares a queue before its first use. `declare` uses an existing queue as it
   * is, and declares a missing one: durable, not exclusive, no auto-delete. With `arguments` it
   * always declares work queues. `passive` only checks that the queue exists; if a delay queue is
   * missing, the worker delays the retry locally. `leave` does nothing, so the worker delays every
   * retry locally.
   *
   * @default {"declare"}
   */
  // Contract: Q3.
  readonly queues?: "declare" | "passive" | "leave";
  /**
   * Arguments for declaring work queues, for instance `{ "x-queue-type": "quorum" }`. The broker
   * refuses a queue that exists with other arguments. Dead-letter queues get only `x-queue-type`.
   * Delay queues are quorum queues, unless it is `"classic"`.
   *
   * @default {undefined}
   */
  readonly arguments?: Readonly<Record<string, unknown>>;
  /**
   * How a publish is delayed. `"queues"` uses the delay queues of retries, and rounds the delay up
   * to that of the next delay queue. `{ exchange }` sends publishes and retries through this
   * exchange of the plugin `rabbitmq_delayed_message_exchange`. The option `queues` decides if the
   * transport declares and binds it. Without `delay` a delayed publish is refused.
   *
   * @default {undefined}
   */
  // Contract: Q5.
  readonly delay?: "queues" | { readonly exchange: string };
  /**
   * URL of the management API, for instance `http://localhost:15672`. Tools need it to list the
   * queues, read their policies and count the messages in flight. The broker's login is used,
   * unless this URL contains one.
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
  /** Arguments, `passive`, false to do nothing, undefined to declare what is missing. */
  readonly declare:
    | false
    | "passive"
    | { readonly arguments: Readonly<Record<string, unknown>> }
    | undefined;
  readonly delayExchange: string | undefined;
  readonly delayQueues: boolean;
  /** The management API: its URL before `/api`, and the login that this URL had. */
  readonly management: { readonly base: string; readonly login?: Login } | undefined;
}

const object: OptionCheck = (name, value) => {
  if (typeof value !== "object" || value === null || Array.isArray(value)) {
    refuseOption(name, value, "an object");
  }
};

const ARGUMENTS: OptionCheck = (name, value) => {
  object(name, value);
  for (const [argument, given] of Object.entries(value as object)) {
    const isPlain = typeof given === "number"
      ? Number.isFinite(given)
      : typeof given === "string" || typeof given === "boolean";
    if (!isPlain) refuseOption(`${name}.${argument}`, given, "a string, a number or a boolean");
  }
};

/** Query parameters that amqplib reads as numbers. */
const NUMBERS: ReadonlySet<string> = /* @__PURE__ */ new Set([
  "heartbeat",
  "channelMax",
  "frameMax",
  "maxFrameSize",
]);

/** Keys of RabbitMQ's URI specification, of pika, aio-pika and PHP's clients, which a shared URL may hold. */
const FOREIGN =
  /^((cacert|cert|key|ca)file|ca(path|data|cert)|password|verify|no_verify_ssl|fail_if_no_peer_cert|server_name_indication|auth(_mechanism)?|sasl_method|(channel|frame)_max|(\w+_)?timeout|(ssl|tcp)_\w+|connection_(attempts|name)|retry_delay|client_properties|backpressure_detection|heartbeat_interval|reconnect_interval|fail_fast|name|keepalive|lazy|persist(ed|ent))$/;

/** The keys of the URL that have no effect. */
export function unusedKeysOf({ url }: ResolvedOptions): string[] {
  return [...url.query.keys()].filter((key) => FOREIGN.test(key));
}

/** The socket options that ask for TLS. */
const TLS_KEYS =
  /^(ca|cert|key|pfx|passphrase|servername|rejectUnauthorized|checkServerIdentity|minVersion|ciphers|secureContext|tls|ssl)$/;

/** Returns the warning of TLS options beside `amqp://`. For amqplib, only the scheme turns TLS on. */
export function ignoredTlsOf({ url, clientOptions }: ResolvedOptions): string | undefined {
  if (url.scheme === "amqps") return undefined;
  const names = Object.entries(clientOptions)
    .filter(([key, value]) => TLS_KEYS.test(key) && value && value.length !== 0)
    .map(([key]) => `'clientOptions.${key}'`);
  if (names.length === 0) return undefined;
  return `the connection is not encrypted, because amqp:// ignores ${names.join(", ")}; ` +
    "for TLS, use a URL with amqps://";
}

/** Reads a URL, or several as one with all their hosts. */
function readUrl(given: string | readonly string[], option: string): BrokerUrl {
  const form = "amqp://user:password@host:port/vhost";
  const refuse = (why: string): never => {
    throw new BabelQueueError("invalid_option", `Cannot use option '${option}': ${why}`);
  };
  const urls = [given].flat().flatMap((url) => url.split(/,\s*(?=amqps?:\/\/)/i)).map((url) =>
    readBrokerUrl(url, { option, form, schemes: ["amqp", "amqps"], manyHosts: true })
  );
  const first = urls[0] ?? refuse("its list is empty");
  const restOf = ({ scheme, username, password, path, query }: BrokerUrl): string =>
    JSON.stringify([scheme, username, password, path || "/", [...query].sort()]);
  if (urls.some((url) => restOf(url) !== restOf(first))) {
    refuse("its URLs are the nodes of one cluster, so they may differ only in host and port");
  }
  const [host, ...others] = urls.flatMap(({ hosts }) => hosts);
  if (others.length > 0 && [host!, ...others].some(({ host }) => host === "")) {
    refuse("its list of hosts has an empty entry");
  }
  return { ...first, hosts: [host!, ...others] };
}

/** Reads the URL of the management API. No error shows its login. */
function readManagementUrl(given: string): NonNullable<ResolvedOptions["management"]> {
  const option = "managementUrl";
  const form = "http://host:15672";
  const url = readBrokerUrl(given, { option, form, schemes: ["http", "https"] });
  if (url.hosts[0].host === "" || url.query.size > 0 || !URL.canParse(given)) {
    const message = `Cannot use option '${option}': it needs a host and takes no query, as ${form}`;
    throw new BabelQueueError("invalid_option", message);
  }
  const { origin, pathname } = new URL(given);
  const base = origin + pathname.replace(/(\/api)?\/*$/, "");
  return { base, ...((url.username || url.password) && { login: urlLogin(url) }) };
}

const CHECKS: Record<Exclude<keyof RabbitmqOptions, keyof DeprecatedOptions>, OptionCheck> = {
  url: (name, value) => {
    for (const url of Array.isArray(value) ? value : [value]) text(name, url);
    for (const [option, given] of readUrl(value as string | string[], name).query) {
      if (Object.hasOwn(CHECKS, option)) {
        refuseOption(`${name} ${option}`, given, "given as an option, not in the URL");
      }
      if (NUMBERS.has(option) && !/^[0-9]+$/.test(given)) {
        refuseOption(`${name} ${option}`, given, "a whole number");
      }
      if (!NUMBERS.has(option) && option !== "locale" && !FOREIGN.test(option)) {
        throw new BabelQueueError(
          "invalid_option",
          `Cannot use option '${name}': its query has the unknown key '${option}'; the keys are ` +
            `${[...NUMBERS].join(", ")} and locale; ` +
            "it also takes queues, queue_type, delay, delay_exchange and management_url",
        );
      }
    }
  },
  client: (name, value) => {
    const candidate = value as Partial<RabbitConnection> | null;
    if (
      typeof candidate?.createConfirmChannel !== "function" || typeof candidate.on !== "function"
    ) {
      refuseOption(name, value, "a connection of amqplib, as its connect() gives it");
    }
  },
  credentials: (_name, value) => void checkCredentials(value as CredentialsOption),
  clientOptions: object,
  heartbeatMs: (name, value) => {
    integer(0)(name, value);
    const ms = value as number;
    if (ms % 1_000 !== 0 || ms > 65_535_000) {
      refuseOption(name, value, "whole seconds, in milliseconds, up to 65535000");
    }
  },
  connectTimeoutMs: duration(1),
  maxUnconfirmed: integer(1),
  receive: oneOf("consume", "get"),
  pollIntervalMs: duration(1),
  queues: oneOf("declare", "passive", "leave"),
  arguments: ARGUMENTS,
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
 * @param given The user's options.
 * @returns Every option, set.
 * @throws {BabelQueueError} `invalid_option`, naming option, value and bound.
 */
export function resolveOptions(given: RabbitmqOptions): ResolvedOptions {
  const options = checkOptions(currentOptions(given), CHECKS);
  refuseBoth(options, "url", "client", "each of them says where the broker is");
  for (const own of ["credentials", "clientOptions", "heartbeatMs", "connectTimeoutMs"] as const) {
    refuseBoth(options, own, "client", "a ready connection has its own");
  }
  refuseBoth(
    options,
    "managementUrl",
    "client",
    "a ready connection does not expose its virtual host",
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
      "Cannot use option 'delay: \"queues\"' with 'queues: \"leave\"': delay queues have to be declared",
    );
  }
  const guest = options.credentials === undefined ? "guest:guest@" : "";
  return {
    url: readUrl(options.url ?? `amqp://${guest}localhost:5672`, "url"),
    client: options.client,
    credentials: options.credentials,
    clientOptions: options.clientOptions ?? {},
    heartbeatMs: options.heartbeatMs ?? 20_000,
    connectTimeoutMs: options.connectTimeoutMs ?? 10_000,
    maxUnconfirmed: options.maxUnconfirmed ?? 1_000,
    receive: options.receive ?? "consume",
    pollIntervalMs: options.pollIntervalMs ?? 1_000,
    declare: declarationOf(queues, options.arguments),
    delayExchange: typeof delay === "object" ? delay.exchange : undefined,
    delayQueues: delay === "queues",
    management: options.managementUrl === undefined
      ? undefined
      : readManagementUrl(options.managementUrl),
  };
}

function declarationOf(
  queues: "declare" | "passive" | "leave",
  given: Readonly<Record<string, unknown>> | undefined,
): ResolvedOptions["declare"] {
  if (queues === "leave") return false;
  if (queues === "passive") return "passive";
  return given === undefined ? undefined : { arguments: given };
}

function refuseBoth(
  options: RabbitmqOptions,
  one: keyof RabbitmqOptions,
  other: keyof RabbitmqOptions,
  why: string,
): void {
  if ([options[one], options[other]].some((value) => value === undefined)) {
    return;
  }
  throw new BabelQueueError(
    "invalid_option",
    `Cannot use the options '${one}' and '${other}' together: ${why}`,
  );
}

/** User and password of one dial. */
export interface Login {
  readonly username: string;
  readonly password: string;
}

/** The address of one node. */
export interface Node {
  readonly hostname: string;
  readonly port: number;
}

/** The peer and the login of one dial, as the client takes them. */
export interface Target extends Login, Node {
  readonly vhost: string;
  readonly [option: string]: unknown;
}

const GUEST: Login = { username: "guest", password: "guest" };

/** The nodes that the URL names. */
export function nodesOf({ url }: ResolvedOptions): Node[] {
  return url.hosts.map(({ host, port }) => ({
    hostname: host === "" ? "localhost" : host,
    port: port ?? (url.scheme === "amqps" ? 5671 : 5672),
  }));
}

/** Host and port, for the text of an error. */
export function peerOf({ hostname, port }: Node): string {
  return `${hostname}:${port}`;
}

/** The client gets this instead of the URL, of which it would unescape some parts as Latin-1. */
export function targetOf(options: ResolvedOptions, node: Node, login: Login): Target {
  const { url, heartbeatMs } = options;
  return {
    ...Object.fromEntries(url.query),
    heartbeat: url.query.get("heartbeat") ?? `${heartbeatMs / 1_000}`,
    protocol: url.scheme,
    ...node,
    ...login,
    // The client unescapes this part, as UTF-8.
    vhost: encodeURIComponent(url.path ?? ""),
  };
}

/** User and password of a dial: those of the option `credentials`, of the URL, or the broker's default user. */
export async function loginOf(options: ResolvedOptions, signal: AbortSignal): Promise<Login> {
  const { credentials, url } = options;
  if (credentials === undefined) return urlLogin(url);
  const { username = GUEST.username, password } = await askCredentials(credentials, signal);
  return { username, password };
}

function urlLogin({ username = "", password = "" }: ResolvedOptions["url"]): Login {
  return username === "" && password === "" ? GUEST : { username, password };
}

/** The user of the connections; undefined where only the dial or the user's own client knows it. */
export function userOf(options: ResolvedOptions): string | undefined {
  const { url, client, clientOptions, credentials } = options;
  if (client !== undefined || clientOptions.credentials) return undefined;
  if (typeof credentials === "function") return undefined;
  return credentials === undefined
    ? urlLogin(url).username
    : credentials.username ?? GUEST.username;
}
