/**
 * Finds connection settings that have no effect. A setting is refused if it concerns TLS, the
 * server, the database or a key prefix, because ignoring it could leak a password or mix two
 * environments. Applying it instead would move a running application to another server or to other
 * keys. Other settings, such as tuning and logins, cause a warning. No message quotes a value,
 * because it may be a secret.
 *
 * @module
 */

import { BabelQueueError, type TransportContext, warnOfUnusedKeys } from "@bq/core/transport";
import { isClient } from "../clients/adapt.ts";
import type { ServerOptions } from "../clients/ioredis.ts";
import { serverOptions } from "../clients/own.ts";
import { losesKeyPrefix } from "../internals.ts";
import type { ResolvedOptions } from "../options.ts";

type Settings = Readonly<Record<string, unknown>>;

export interface IgnoredSetting {
  readonly message: string;
  /** False if a warning is enough. */
  readonly isRefused: boolean;
}

/** Matches the names, in any client, of settings for TLS, the server, the database or a prefix. */
const CRITICAL_NAME =
  /^(tls|ssl|ca|sentinelTLS|enableTLSForSentinelMode|url|host|port|path|socket(\..+)?|sentinels|name|db|database|prefix|keyPrefix)$/;

const URL_ADVICE = "set it in the option 'url', as in redis://user:password@host:6379/3";
const TLS_ADVICE = "use a rediss:// URL, and 'clientOptions.tls' for certificates";
const DRAIN_FIRST_ADVICE = "Adding a prefix changes the key names, so first let the queues and " +
  "delayed messages drain";
const PREFIX_ADVICE = `set 'clientOptions.keyPrefix' instead. ${DRAIN_FIRST_ADVICE}`;

/**
 * Warns about the harmless settings that have no effect.
 *
 * @throws {BabelQueueError} `invalid_option`, which names all the other settings without effect.
 */
export function checkIgnoredSettings(
  options: ResolvedOptions,
  context: Pick<TransportContext, "emit">,
): void {
  const settings = ignoredSettings(options);
  const refusals = settings.filter(({ isRefused }) => isRefused).map(({ message }) => message);
  if (refusals.length > 0) {
    throw new BabelQueueError(
      "invalid_option",
      `Cannot connect to Redis: ${refusals.join("; ")}. If you remove a setting that has no ` +
        "effect, the server and the keys stay the same as until now",
    );
  }
  warnOfUnusedKeys(Object.keys(options.unusedQuery), context);
  for (const { message } of settings) context.emit({ type: "warning", code: "setting", message });
}

/** Returns all settings that have no effect, apart from harmless keys in a URL's query. */
export function ignoredSettings(options: ResolvedOptions): IgnoredSetting[] {
  const { client, cluster, server, url } = options;
  if (isClient(options.clientOptions)) {
    return [refusal("a client in 'clientOptions' is ignored: pass it as 'client'")];
  }
  const clientOptions: Settings = { ...options.clientOptions };
  if (client !== undefined) return ignoredWithClient(clientOptions, client);

  const firstServer = cluster?.[0] ?? server;
  const inEffect: Settings = {
    db: 0,
    port: 6379,
    ...serverOptions({ server: firstServer, clientOptions }),
    url,
  };
  return [
    ...cluster
      ? ignoredWithCluster(clientOptions, cluster)
      : ignoredWithUrl(clientOptions, server, url === undefined),
    ...ignoredByIoredis(clientOptions, { ...inEffect, tls: inEffect["tls"] || firstServer["tls"] }),
    ...ignoredInQuery(options, inEffect),
    ...disabledTls(options, inEffect),
  ];
}

/** Finds an option that turns off the TLS that another setting asks for. */
function disabledTls(
  { cluster, server, clientOptions }: ResolvedOptions,
  inEffect: Settings,
): IgnoredSetting[] {
  // A falsy `clientOptions.tls` turns off the URL's TLS, except for `null` on a cluster.
  const tlsOverride = cluster ? clientOptions.tls ?? undefined : clientOptions.tls;
  if ((cluster?.[0] ?? server)["tls"] && tlsOverride !== undefined && !tlsOverride) {
    return [refusal(
      "the connection would not use TLS, because 'clientOptions.tls' overrides the URL and " +
        "disables TLS: remove the option",
    )];
  }
  if (inEffect["sentinels"] && inEffect["tls"] && !inEffect["enableTLSForSentinelMode"]) {
    return [refusal(
      "the connection to the master would not use TLS, because 'enableTLSForSentinelMode' is " +
        "false: remove that option",
    )];
  }
  return [];
}

/** Finds the unused keys of a URL's query that ask for TLS, or for another server or other keys. */
function ignoredInQuery(
  { unusedQuery, prefix }: ResolvedOptions,
  inEffect: Settings,
): IgnoredSetting[] {
  const adviceFor = (key: string, value: string): string | undefined => {
    if (/^ssl[_[]/.test(key)) {
      // `ssl` itself is unused only if it turns TLS off, as in a URL template for development.
      const asksForTls = value !== "" && !unusedQuery["ssl"];
      return asksForTls && !inEffect["tls"] ? TLS_ADVICE : undefined;
    }
    if (key === "prefix") return conflicts(value, prefix) ? "set the option 'prefix'" : undefined;
    if (!["host", "port", "db", "database"].includes(key)) return undefined;
    return conflicts(value, inEffect[key === "database" ? "db" : key]) ? URL_ADVICE : undefined;
  };
  return Object.entries(unusedQuery).flatMap(([key, value]) => {
    const advice = adviceFor(key, value);
    return advice ? [refusal(`'${key}' has no effect in the URL's query: ${advice}`)] : [];
  });
}

function ignoredWithClient(clientOptions: Settings, client: object): IgnoredSetting[] {
  const optionsInUse: Settings = Object(client).options ?? {};
  const names = Object.keys(clientOptions).filter((name) =>
    conflicts(clientOptions[name], optionsInUse[name])
  );
  const settings = withoutEffect(
    names,
    "when you pass 'client': configure that client when you create it",
  );
  if (losesKeyPrefix(client)) {
    settings.push(refusal(
      "the client you passed does not apply its 'keyPrefix' to this library's keys. To keep " +
        "the current keys, replace 'client' with 'url'. To prefix them, also set " +
        `'clientOptions.keyPrefix'. ${DRAIN_FIRST_ADVICE}`,
    ));
  }
  return settings;
}

function ignoredWithUrl(
  clientOptions: Settings,
  server: ServerOptions,
  isDefaultUrl: boolean,
): IgnoredSetting[] {
  // `clientOptions.tls` overrides the URL, so it does have an effect. With Sentinels or a Unix
  // socket, ioredis itself uses neither host nor port.
  const exemptNames = clientOptions["sentinels"] || clientOptions["path"]
    ? ["tls", "host", "port"]
    : ["tls"];
  const names = Object.keys(server)
    .filter((name) => !exemptNames.includes(name) && conflicts(clientOptions[name], server[name]));
  const urlLabel = isDefaultUrl ? "the default URL, redis://localhost:6379/0" : "the URL";
  return withoutEffect(names, `because it is overridden by ${urlLabel}: ${URL_ADVICE}`);
}

function ignoredWithCluster(
  clientOptions: Settings,
  nodes: readonly ServerOptions[],
): IgnoredSetting[] {
  const names = ["host", "port"].filter((name) =>
    nodes.every((node) => conflicts(clientOptions[name], { port: 6379, ...node }[name]))
  );
  const settings = withoutEffect(names, "on a cluster: set it in the node URLs");
  if (nodes.some((node) => conflicts(node["keyPrefix"], clientOptions["keyPrefix"]))) {
    settings.push(
      refusal(`'keyPrefix' has no effect in a cluster URL. To prefix the keys, ${PREFIX_ADVICE}`),
    );
  }
  if ([clientOptions, ...nodes].some(({ db }) => conflicts(db, 0))) {
    settings.push(refusal(
      "a database ('db') other than 0 has no effect on a cluster. To keep your keys " +
        `separate, ${PREFIX_ADVICE}`,
    ));
  }
  if (!clientOptions["tls"] && !nodes[0]!["tls"] && nodes.some(({ tls }) => tls)) {
    settings.push(refusal(
      "the cluster connections would not use TLS, because only the first URL's TLS setting " +
        "applies: use rediss:// in every URL",
    ));
  }
  return settings;
}

/**
 * Finds BullMQ and node-redis options that ioredis does not know. Such an option is harmless if it
 * matches the settings that are in effect anyway.
 */
function ignoredByIoredis(clientOptions: Settings, inEffect: Settings): IgnoredSetting[] {
  const socket: Settings = Object(clientOptions["socket"]);
  const hasTls = Boolean(inEffect["tls"]);
  const redisOptionNames = Object.entries(clientOptions["redisOptions"] ?? {})
    .filter(([, value]) => value).map(([name]) => name);
  const rows: readonly (readonly [name: string, value: unknown, used: unknown, cure: string])[] = [
    ["url", clientOptions["url"], inEffect["url"], URL_ADVICE],
    ["database", clientOptions["database"], inEffect["db"], URL_ADVICE],
    ["socket.host", socket["host"], inEffect["host"], URL_ADVICE],
    ["socket.port", socket["port"], inEffect["port"], URL_ADVICE],
    ["socket.tls", socket["tls"], hasTls, TLS_ADVICE],
    ["ssl", clientOptions["ssl"], hasTls, TLS_ADVICE],
    ["ca", clientOptions["ca"], Object(inEffect["tls"]).ca, TLS_ADVICE],
    ["socket.path", socket["path"], inEffect["path"], "set 'clientOptions.path'"],
    [
      "prefix",
      clientOptions["prefix"],
      inEffect["keyPrefix"],
      `to prefix the keys, ${PREFIX_ADVICE}`,
    ],
  ];
  const settings = rows.flatMap(([name, value, actual, advice]) =>
    conflicts(value, actual) ? withoutEffect([name], `in ioredis: ${advice}`) : []
  );
  if (redisOptionNames.length > 0) {
    settings.push({
      message: "setting 'redisOptions' in 'clientOptions' has no effect in ioredis: move its " +
        "fields, such as 'tls', into 'clientOptions'",
      isRefused: redisOptionNames.some((name) => CRITICAL_NAME.test(name)),
    });
  }
  return settings;
}

/** True if `value` is set and differs. Scalars compare as text, since env variables are strings. */
function conflicts(value: unknown, actual: unknown): boolean {
  if (!value && value !== 0) return false;
  return typeof value === "object" ? value !== actual : String(value) !== String(actual);
}

function withoutEffect(names: readonly string[], reason: string): IgnoredSetting[] {
  if (names.length === 0) return [];
  const list = names.map((name) => `'${name}'`).join(", ");
  return [{
    message: `setting ${list} in 'clientOptions' has no effect ${reason}`,
    isRefused: names.some((name) => CRITICAL_NAME.test(name)),
  }];
}

function refusal(message: string): IgnoredSetting {
  return { message, isRefused: true };
}
