/**
 * Finds connection settings that are accepted but have no effect, so that `connect.ts` can warn
 * about them. Applying them instead would move a running application to another server or to other
 * keys. Warnings never quote a value, because it may be a secret.
 *
 * @module
 */

import { isClient } from "../clients/adapt.ts";
import type { ServerOptions } from "../clients/ioredis.ts";
import { losesKeyPrefix } from "../internals.ts";
import type { ResolvedOptions } from "../options.ts";

type Settings = Readonly<Record<string, unknown>>;

const URL_ADVICE = "set it in the option 'url', as in redis://user:password@host:6379/3";
const TLS_ADVICE = "use a rediss:// URL, and 'clientOptions.tls' for certificates";
const DRAIN_FIRST_ADVICE = "Adding a prefix changes the key names, so first let the queues and " +
  "delayed messages drain";
const PREFIX_ADVICE = `set 'clientOptions.keyPrefix' instead. ${DRAIN_FIRST_ADVICE}`;

/** Returns the warning messages for all settings that have no effect. */
export function ignoredSettings(options: ResolvedOptions): string[] {
  const { client, cluster, server, url } = options;
  if (isClient(options.clientOptions)) {
    return ["a client in 'clientOptions' is ignored: pass it as 'client'"];
  }
  const clientOptions: Settings = { ...options.clientOptions };
  if (client !== undefined) return ignoredWithClient(clientOptions, client);

  const firstServer = cluster?.[0] ?? server;
  const warnings = [
    ...cluster
      ? ignoredWithCluster(clientOptions, cluster)
      : ignoredWithUrl(clientOptions, server, url === undefined),
    ...ignoredByIoredis(clientOptions, {
      db: 0,
      port: 6379,
      ...clientOptions,
      ...firstServer,
      url,
    }),
  ];
  // A falsy `clientOptions.tls` turns off the URL's TLS, except for `null` on a cluster.
  const tlsOverride = cluster ? clientOptions["tls"] ?? undefined : clientOptions["tls"];
  if (firstServer["tls"] && tlsOverride !== undefined && !tlsOverride) {
    warnings.push(
      "the connection does not use TLS, because 'clientOptions.tls' overrides the URL and " +
        "disables TLS: remove the option",
    );
  }
  return warnings;
}

function ignoredWithClient(clientOptions: Settings, client: object): string[] {
  const optionsInUse: Settings = Object(client).options ?? {};
  const names = Object.keys(clientOptions).filter((name) =>
    conflicts(clientOptions[name], optionsInUse[name])
  );
  const warnings = noEffectWarning(
    names,
    "when you pass 'client': configure that client when you create it",
  );
  if (losesKeyPrefix(client)) {
    warnings.push(
      "the client you passed does not apply its 'keyPrefix' to this library's keys. To " +
        "prefix those keys, replace 'client' with 'url' and 'clientOptions.keyPrefix'. " +
        DRAIN_FIRST_ADVICE,
    );
  }
  return warnings;
}

function ignoredWithUrl(
  clientOptions: Settings,
  server: ServerOptions,
  isDefaultUrl: boolean,
): string[] {
  // `clientOptions.tls` overrides the URL, so it does have an effect. With Sentinels or a Unix
  // socket, ioredis itself uses neither host nor port.
  const exemptNames = clientOptions["sentinels"] || clientOptions["path"]
    ? ["tls", "host", "port"]
    : ["tls"];
  const names = Object.keys(server)
    .filter((name) => !exemptNames.includes(name) && conflicts(clientOptions[name], server[name]));
  const urlLabel = isDefaultUrl ? "the default URL, redis://localhost:6379/0" : "the URL";
  return noEffectWarning(names, `because it is overridden by ${urlLabel}: ${URL_ADVICE}`);
}

function ignoredWithCluster(clientOptions: Settings, nodes: readonly ServerOptions[]): string[] {
  const names = ["host", "port"].filter((name) =>
    nodes.every((node) => conflicts(clientOptions[name], { port: 6379, ...node }[name]))
  );
  const warnings = noEffectWarning(names, "on a cluster: set it in the node URLs");
  if (nodes.some((node) => conflicts(node["keyPrefix"], clientOptions["keyPrefix"]))) {
    warnings.push(
      `'keyPrefix' has no effect in a cluster URL. To prefix the keys, ${PREFIX_ADVICE}`,
    );
  }
  if ([clientOptions, ...nodes].some(({ db }) => conflicts(db, 0))) {
    warnings.push(
      "a database ('db') other than 0 has no effect on a cluster. To keep your keys " +
        `separate, ${PREFIX_ADVICE}`,
    );
  }
  if (!clientOptions["tls"] && !nodes[0]!["tls"] && nodes.some(({ tls }) => tls)) {
    warnings.push(
      "the cluster connections do not use TLS, because only the first URL's TLS setting " +
        "applies: use rediss:// in every URL",
    );
  }
  return warnings;
}

/**
 * Warns about BullMQ and node-redis options that ioredis does not know. Such an option is harmless
 * if it matches the settings that are in effect anyway.
 */
function ignoredByIoredis(clientOptions: Settings, inEffect: Settings): string[] {
  const socket: Settings = Object(clientOptions["socket"]);
  const hasTls = Boolean(inEffect["tls"]);
  const hasRedisOptions = Object.values(clientOptions["redisOptions"] ?? {}).some(Boolean);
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
    [
      "redisOptions",
      hasRedisOptions,
      false,
      "move its fields, such as 'tls', into 'clientOptions'",
    ],
  ];
  return rows.flatMap(([name, value, actual, advice]) =>
    conflicts(value, actual) ? noEffectWarning([name], `in ioredis: ${advice}`) : []
  );
}

/** True if `value` is set and differs. Scalars compare as text, since env variables are strings. */
function conflicts(value: unknown, actual: unknown): boolean {
  if (!value && value !== 0) return false;
  return typeof value === "object" ? value !== actual : String(value) !== String(actual);
}

function noEffectWarning(names: readonly string[], reason: string): string[] {
  if (names.length === 0) return [];
  const list = names.map((name) => `'${name}'`).join(", ");
  return [`setting ${list} in 'clientOptions' has no effect ${reason}`];
}
