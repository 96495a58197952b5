/**
 * Options of the Service Bus transports, and the parts of a connection string. Contract: A19.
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

/** The namespace, the login, and the queues that have sessions. */
export interface NamespaceOptions {
  /**
   * A connection string (`Endpoint=sb://…;SharedAccessKeyName=…;SharedAccessKey=…`), or
   * `sb://<namespace>.servicebus.windows.net` together with `credentials`.
   *
   * @default {undefined}
   */
  readonly url?: string;
  /**
   * A credential of `@azure/identity`, or a shared access key as
   * `{ username: <policy>, password: <key> }`, or a function that returns the current key. It
   * overrides the key of the connection string, with the warning `setting`.
   *
   * @default {the key of the connection string}
   */
  readonly credentials?: TokenCredential | CredentialsOption;
  /**
   * The queues, topics and subscriptions that have sessions; `true` means all. On these, `key` is
   * the session id. To publish to a subscription with sessions, list its topic too.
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
  /** Name of the client in the logs of the service. */
  readonly identifier?: string;
  /** Address to connect to instead of the namespace, for instance that of a gateway. */
  readonly customEndpointAddress?: string;
  /**
   * Retries and timeouts of the SDK, in milliseconds. The transport sets `maxRetries: 0`, because
   * a retry can send a message twice. `mode` is a `RetryMode` of the SDK.
   */
  readonly retryOptions?: {
    readonly maxRetries?: number;
    readonly retryDelayInMs?: number;
    readonly maxRetryDelayInMs?: number;
    readonly timeoutInMs?: number;
    readonly mode?: 0 | 1;
  };
  /** Sends AMQP over a WebSocket: the class of the socket, and options for its constructor. */
  readonly webSocketOptions?: {
    readonly webSocket?: new (url: string, ...rest: never[]) => unknown;
    readonly webSocketConstructorOptions?: unknown;
  };
  /** A prefix for the client's user agent. */
  readonly userAgentOptions?: { readonly userAgentPrefix?: string };
}

/** Options of {@linkcode serviceBus}. Give a `url`, or a `client` of your own. */
export interface ServiceBusOptions extends NamespaceOptions {
  /**
   * An existing `ServiceBusClient` of `@azure/service-bus` 7.9. The transport does not close it.
   *
   * @default {undefined}
   */
  readonly client?: ServiceBusClient;
  /**
   * Options for the `ServiceBusClient` that the transport makes, for instance `webSocketOptions`.
   *
   * @default {{}}
   */
  readonly clientOptions?: ServiceBusClientOptions;
}

/** A namespace and its login. */
export interface Namespace {
  /** Host, with the port where the URL has one. */
  readonly host: string;
  /** True for the emulator, which has no TLS. */
  readonly emulator: boolean;
  /** The only entity that the key is valid for; empty for a key of the namespace. */
  readonly entityPath: string;
  readonly login: Login;
  /** The key or the signature of the connection string, which `credentials` replaces. */
  readonly inUrl: { readonly password: string | undefined };
}

/** Checked options. */
export type ResolvedOptions =
  & Pick<ServiceBusOptions, "sessions" | "clientOptions" | "credentials">
  & ({ readonly client: ServiceBusClient } | { readonly namespace: Namespace });

/** The checks of the options that both transports have. */
export const NAMESPACE_CHECKS: Readonly<Record<keyof NamespaceOptions, OptionCheck>> = {
  url: text,
  credentials: (_, value) => {
    if (!isTokenCredential(value)) checkCredentials(value as CredentialsOption);
  },
  sessions: (name, value) => {
    const names = Array.isArray(value) && value.every((entity) => typeof entity === "string");
    if (typeof value !== "boolean" && !names) {
      refuseOption(name, value, "true, false or queue names");
    }
    if (names) { for (const entity of value) plainName(name, entity); }
  },
};

/**
 * Checks the options of {@linkcode serviceBus}.
 *
 * @throws {BabelQueueError} `invalid_option`.
 */
export function resolveOptions(given: ServiceBusOptions): ResolvedOptions {
  const { client, ...options } = checkOptions(given, {
    ...NAMESPACE_CHECKS,
    client: (name, value) => {
      if (typeof (value as Partial<ServiceBusClient> | null)?.createSender === "function") return;
      refuseOption(name, value, "a ServiceBusClient of @azure/service-bus");
    },
    clientOptions: (name, value) => {
      if (typeof value !== "object" || value === null) refuseOption(name, value, "an object");
    },
  });
  if (client === undefined) return { ...options, namespace: namespaceOf(options) };
  const beside = Object.keys(options).find((name) => name !== "sessions");
  if (beside === undefined) return { ...options, client };
  throw new BabelQueueError(
    "invalid_option",
    `Cannot set option '${beside}' with 'client': it is already configured`,
  );
}

/**
 * Reads the namespace and its login. No error contains the URL, because the URL contains a key.
 *
 * @throws {BabelQueueError} `invalid_option`.
 */
export function namespaceOf({ url: typed = "", credentials }: NamespaceOptions): Namespace {
  const url = cleanUrl("url", typed);
  const fields = new Map(
    [...url.matchAll(/(?:^|;)\s*(\w+)=([^;]*)/g)]
      .map(([, name, value]) => [name!.toLowerCase(), unwrap(value!)]),
  );
  const parts = readBrokerUrl(fields.get("endpoint") ?? url, {
    form: "sb://<namespace>.servicebus.windows.net, or a connection string",
    schemes: ["sb", "servicebus", "azureservicebus"],
  });
  const [{ host, port }] = parts.hosts;
  if (host === "") refuseUrl("it has no namespace");
  if (parts.path || parts.query.size > 0) {
    refuseUrl("it must end with the namespace; the queue is an option of BabelQueue");
  }
  const username = fields.get("sharedaccesskeyname") ?? parts.username;
  const password = fields.get("sharedaccesskey") ?? parts.password;
  const given = credentials ?? (username && password ? { username, password } : undefined);
  return {
    host: port === undefined ? host : `${host}:${port}`,
    emulator: fields.get("usedevelopmentemulator")?.toLowerCase() === "true",
    entityPath: fields.get("entitypath") ?? "",
    inUrl: { password: password ?? fields.get("sharedaccesssignature") },
    login: loginOf(given, fields.get("sharedaccesssignature")),
  };
}

/** Returns the HTTP address of an entity. */
export function httpUrl(namespace: Pick<Namespace, "host" | "emulator">, entity: string): string {
  return `${namespace.emulator ? "http" : "https"}://${namespace.host}/${entity}`;
}

/** Returns true when an entity has sessions. A dead-letter sub-queue never has them. */
export function hasSessions({ sessions = false }: NamespaceOptions, entity: string): boolean {
  if (isSubQueue(entity)) return false;
  return typeof sessions === "boolean" ? sessions : sessions.includes(entity);
}

function loginOf(given: NamespaceOptions["credentials"], signature: string | undefined): Login {
  if (given !== undefined) return isTokenCredential(given) ? { entra: given } : { key: given };
  if (signature) return { signature };
  return refuseUrl(
    "it has no SharedAccessKeyName and SharedAccessKey, and 'credentials' is not set",
  );
}

function isTokenCredential(value: unknown): value is TokenCredential {
  return typeof (value as Partial<TokenCredential> | null)?.getToken === "function";
}

function refuseUrl(why: string): never {
  throw new BabelQueueError("invalid_option", `Cannot use option 'url': ${why}`);
}
