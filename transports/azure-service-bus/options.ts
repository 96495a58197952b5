/**
 * Declares and validates the options of the AMQP and REST transports for Service Bus. The login is
 * either a connection string, which is parsed here, or a namespace plus credentials. Contract: A19.
 *
 * @module
 */

import {
  BabelQueueError,
  checkCredentials,
  checkOptions,
  cleanUrl,
  type CredentialsOption,
  type OptionCheck,
  plainName,
  readBrokerUrl,
  refuseOption,
  text,
  unwrap,
} from "@bq/core/transport";
import type { ServiceBusClient } from "./client.ts";
import { isSubQueue } from "./connecting/entities.ts";
import type { Login, TokenCredential } from "./connecting/tokens.ts";

/** Options that choose the namespace, the login, and the queues that use sessions. */
export interface NamespaceOptions {
  /**
   * A connection string (`Endpoint=sb://…;SharedAccessKeyName=…;SharedAccessKey=…`), or
   * `sb://<namespace>.servicebus.windows.net` together with `credentials`.
   *
   * @default {undefined}
   */
  readonly url?: string;
  /**
   * A credential from `@azure/identity`, a shared access key in the form
   * `{ username: <policy>, password: <key> }`, or a function that returns the current key. If the
   * connection string also has a key, this option overrides it and a `setting` warning is emitted.
   *
   * @default {the key of the connection string}
   */
  readonly credentials?: TokenCredential | CredentialsOption;
  /**
   * The queues, topics and subscriptions that use sessions; `true` means all. On these, a message's
   * `key` is its session id. To publish to a subscription with sessions, list its topic too.
   *
   * A batch handler gets only one message from each session. A retried or deferred message must
   * keep its position in its session, so it cannot wait in a companion, and a long delay is
   * shortened with the warning `delayCut`.
   *
   * @default {false}
   */
  readonly sessions?: boolean | readonly string[];
}

/**
 * Options of a `ServiceBusClient`. You can pass the SDK's type of the same name; that type is not
 * used here because it needs `@types/node`.
 */
export interface ServiceBusClientOptions {
  /** The name that identifies this client in the service's logs. */
  readonly identifier?: string;
  /** An address to connect to instead of the namespace, such as a gateway. */
  readonly customEndpointAddress?: string;
  /**
   * The SDK's retries and timeouts, in milliseconds. `maxRetries` defaults to 0 here, because a
   * retry can send a message twice. `mode` is the SDK's `RetryMode`: 0 exponential, 1 fixed.
   */
  readonly retryOptions?: {
    readonly maxRetries?: number;
    readonly retryDelayInMs?: number;
    readonly maxRetryDelayInMs?: number;
    readonly timeoutInMs?: number;
    readonly mode?: 0 | 1;
  };
  /** Tunnels AMQP over a WebSocket. Takes the WebSocket class and options for its constructor. */
  readonly webSocketOptions?: {
    readonly webSocket?: new (url: string, ...rest: never[]) => unknown;
    readonly webSocketConstructorOptions?: unknown;
  };
  /** A prefix for the client's user agent. */
  readonly userAgentOptions?: { readonly userAgentPrefix?: string };
}

/** Options for {@linkcode serviceBus}. Pass either a `url` or your own `client`. */
export interface ServiceBusOptions extends NamespaceOptions {
  /**
   * An existing `ServiceBusClient` of `@azure/service-bus` 7.9. The transport does not close it.
   *
   * Create it with `retryOptions: { maxRetries: 0 }`, because the SDK's retries can duplicate a
   * publish.
   *
   * @default {undefined}
   */
  readonly client?: ServiceBusClient;
  /**
   * Options for the `ServiceBusClient` that the transport creates, such as `webSocketOptions`.
   *
   * @default {{}}
   */
  readonly clientOptions?: ServiceBusClientOptions;
}

/** The address of a Service Bus namespace, and how to log in to it. */
export interface Namespace {
  /** The host name, followed by `:port` if the URL has a port. */
  readonly host: string;
  /** True for the emulator, which has no TLS. */
  readonly emulator: boolean;
  /** The one queue or topic that the key is restricted to; empty for a namespace-wide key. */
  readonly entityPath: string;
  readonly login: Login;
  /** The key or signature in the URL, kept in order to warn if `credentials` overrides it. */
  readonly urlCredentials: { readonly password: string | undefined };
}

/** Validated options, with either the user's client or a namespace to create a client for. */
export type ResolvedOptions =
  & Pick<ServiceBusOptions, "sessions" | "clientOptions" | "credentials">
  & ({ readonly client: ServiceBusClient } | { readonly namespace: Namespace });

/** Validators for the options that the AMQP and REST transports share. */
export const NAMESPACE_CHECKS: Readonly<Record<keyof NamespaceOptions, OptionCheck>> = {
  url: text,
  credentials: (_, value) => {
    if (!isTokenCredential(value)) checkCredentials(value as CredentialsOption);
  },
  sessions: (name, value) => {
    const isNameList = Array.isArray(value) && value.every((entity) => typeof entity === "string");
    if (typeof value !== "boolean" && !isNameList) {
      refuseOption(name, value, "true, false or an array of queue names");
    }
    if (isNameList) { for (const entity of value) plainName(name, entity); }
  },
};

/**
 * Validates the options of {@linkcode serviceBus}, and parses the URL.
 *
 * @throws {BabelQueueError} `invalid_option`.
 */
export function resolveOptions(userOptions: ServiceBusOptions): ResolvedOptions {
  const { client, ...options } = checkOptions(userOptions, {
    ...NAMESPACE_CHECKS,
    client: (name, value) => {
      if (typeof (value as Partial<ServiceBusClient> | null)?.createSender === "function") return;
      refuseOption(name, value, "a ServiceBusClient from @azure/service-bus");
    },
    clientOptions: (name, value) => {
      if (typeof value !== "object" || value === null) refuseOption(name, value, "an object");
    },
  });
  if (client === undefined) return { ...options, namespace: parseNamespace(options) };
  const conflictingOption = Object.keys(options).find((name) => name !== "sessions");
  if (conflictingOption === undefined) return { ...options, client };
  throw new BabelQueueError(
    "invalid_option",
    `Cannot set option '${conflictingOption}' together with 'client': that client is already ` +
      "configured",
  );
}

/**
 * Parses a connection string or an `sb://` URL. Errors never quote it, as it may contain a secret.
 *
 * @throws {BabelQueueError} `invalid_option`.
 */
export function parseNamespace({ url: rawUrl = "", credentials }: NamespaceOptions): Namespace {
  const url = cleanUrl("url", rawUrl);
  // A connection string has the form `Name=value;Name=value`. A plain URL yields no fields.
  const connectionFields = new Map(
    [...url.matchAll(/(?:^|;)\s*(\w+)=([^;]*)/g)]
      .map(([, name, value]) => [name!.toLowerCase(), unwrap(value!)]),
  );
  const endpoint = readBrokerUrl(connectionFields.get("endpoint") ?? url, {
    form: "sb://<namespace>.servicebus.windows.net, or a connection string",
    schemes: ["sb", "servicebus", "azureservicebus"],
  });
  const [{ host, port }] = endpoint.hosts;
  if (host === "") throwInvalidUrl("the URL has no namespace");
  if (endpoint.path || endpoint.query.size > 0) {
    throwInvalidUrl(
      "the URL must end with the namespace; pass the queue as an option to BabelQueue",
    );
  }
  const username = connectionFields.get("sharedaccesskeyname") ?? endpoint.username;
  const password = connectionFields.get("sharedaccesskey") ?? endpoint.password;
  const effectiveCredentials = credentials ??
    (username && password ? { username, password } : undefined);
  return {
    host: port === undefined ? host : `${host}:${port}`,
    emulator: connectionFields.get("usedevelopmentemulator")?.toLowerCase() === "true",
    entityPath: connectionFields.get("entitypath") ?? "",
    urlCredentials: { password: password ?? connectionFields.get("sharedaccesssignature") },
    login: chooseLogin(effectiveCredentials, connectionFields.get("sharedaccesssignature")),
  };
}

/** Returns the HTTP URL of an _entity_: a queue, topic, subscription or dead-letter sub-queue. */
export function httpUrl(namespace: Pick<Namespace, "host" | "emulator">, entity: string): string {
  return `${namespace.emulator ? "http" : "https"}://${namespace.host}/${entity}`;
}

/** Returns true if the options say that an entity uses sessions. A sub-queue never does. */
export function hasSessions({ sessions = false }: NamespaceOptions, entity: string): boolean {
  if (isSubQueue(entity)) return false;
  return typeof sessions === "boolean" ? sessions : sessions.includes(entity);
}

function chooseLogin(
  credentials: NamespaceOptions["credentials"],
  signature: string | undefined,
): Login {
  if (credentials !== undefined) {
    return isTokenCredential(credentials) ? { entra: credentials } : { key: credentials };
  }
  if (signature) return { signature };
  return throwInvalidUrl(
    "the URL does not include both SharedAccessKeyName and SharedAccessKey, and the option " +
      "'credentials' is not set",
  );
}

function isTokenCredential(value: unknown): value is TokenCredential {
  return typeof (value as Partial<TokenCredential> | null)?.getToken === "function";
}

function throwInvalidUrl(reason: string): never {
  throw new BabelQueueError("invalid_option", `Cannot use option 'url': ${reason}`);
}
