/**
 * Finds the settings that are accepted and have no effect. To apply them would move a running program to another
 * server or to other keys, so each gets a warning. No warning quotes a value, because it may be a secret.
 *
 * @module
 */

import { isClient } from "../clients/adapt.ts";
import type { ServerOptions } from "../clients/ioredis.ts";
import { losesKeyPrefix } from "../internals.ts";
import type { ResolvedOptions } from "../options.ts";

type Settings = Readonly<Record<string, unknown>>;

const USE_URL = "set it in the option 'url', as in redis://user:password@host:6379/3";
const USE_TLS = "use a rediss:// URL, and 'clientOptions.tls' for certificates";
const KEYS_MOVE = "that changes the keys, so let the queues and timers drain first";

/** Returns the text of a warning for each setting that has no effect. */
export function ignoredSettings(options: ResolvedOptions): string[] {
  const { client, cluster, server, url } = options;
  if (isClient(options.clientOptions)) {
    return ["a client in 'connection' or 'clientOptions' is not used: pass it as 'client'"];
  }
  const given: Settings = { ...options.clientOptions };
  if (client !== undefined) return besideClient(given, client);

  const first = cluster?.[0] ?? server;
  const warnings = [
    ...cluster ? besideCluster(given, cluster) : besideUrl(given, server, url === undefined),
    ...ofOtherClients(given, { db: 0, port: 6379, ...given, ...first, url }),
  ];
  // On a cluster, null leaves the TLS of the URL on.
  const tls = cluster ? given["tls"] ?? undefined : given["tls"];
  if (first["tls"] && tls !== undefined && !tls) {
    warnings.push(
      "the connection has no TLS, because 'clientOptions.tls' turns off that of the URL: " +
        "leave the option out",
    );
  }
  return warnings;
}

function besideClient(given: Settings, client: object): string[] {
  const ofClient: Settings = Object(client).options ?? {};
  const names = Object.keys(given).filter((name) => differs(given[name], ofClient[name]));
  const warnings = noEffect(names, "beside 'client': set it where you create the client");
  if (losesKeyPrefix(client)) {
    warnings.push(
      "the given client does not apply its 'keyPrefix' to this library's keys: " +
        `give 'url' and 'clientOptions.keyPrefix' instead; ${KEYS_MOVE}`,
    );
  }
  return warnings;
}

function besideUrl(given: Settings, server: ServerOptions, isDefault: boolean): string[] {
  // With Sentinels or a Unix socket, ioredis itself uses neither host nor port.
  const exempt = given["sentinels"] || given["path"] ? ["tls", "host", "port"] : ["tls"];
  const names = Object.keys(server)
    .filter((name) => !exempt.includes(name) && differs(given[name], server[name]));
  const winner = isDefault ? "the default URL, redis://localhost:6379/0" : "the URL";
  return noEffect(names, `beside ${winner}: ${USE_URL}`);
}

function besideCluster(given: Settings, nodes: readonly ServerOptions[]): string[] {
  const names = ["host", "port"].filter((name) =>
    nodes.every((node) => differs(given[name], { port: 6379, ...node }[name]))
  );
  const warnings = noEffect(names, "on a cluster: set it in the URLs of the nodes");
  const usePrefix = `set 'clientOptions.keyPrefix'; ${KEYS_MOVE}`;
  if (nodes.some((node) => differs(node["keyPrefix"], given["keyPrefix"]))) {
    warnings.push(`'keyPrefix' has no effect in the URL of a cluster: ${usePrefix}`);
  }
  if ([given, ...nodes].some(({ db }) => differs(db, 0))) {
    warnings.push(`a database ('db') other than 0 has no effect on a cluster: ${usePrefix}`);
  }
  if (!given["tls"] && !nodes[0]!["tls"] && nodes.some(({ tls }) => tls)) {
    warnings.push("the cluster has no TLS, because its first URL decides: use rediss:// in all");
  }
  return warnings;
}

/** BullMQ and node-redis have options that ioredis does not know. They do no harm if they repeat what is `used`. */
function ofOtherClients(given: Settings, used: Settings): string[] {
  const socket: Settings = Object(given["socket"]);
  const hasTls = Boolean(used["tls"]);
  const hasRedisOptions = Object.values(given["redisOptions"] ?? {}).some(Boolean);
  const rows: readonly (readonly [name: string, value: unknown, used: unknown, cure: string])[] = [
    ["url", given["url"], used["url"], USE_URL],
    ["database", given["database"], used["db"], USE_URL],
    ["socket.host", socket["host"], used["host"], USE_URL],
    ["socket.port", socket["port"], used["port"], USE_URL],
    ["socket.tls", socket["tls"], hasTls, USE_TLS],
    ["ssl", given["ssl"], hasTls, USE_TLS],
    ["ca", given["ca"], Object(used["tls"]).ca, USE_TLS],
    ["socket.path", socket["path"], used["path"], "set 'clientOptions.path'"],
    ["prefix", given["prefix"], used["keyPrefix"], `set 'clientOptions.keyPrefix'; ${KEYS_MOVE}`],
    [
      "redisOptions",
      hasRedisOptions,
      false,
      "move its fields, such as 'tls', into 'clientOptions'",
    ],
  ];
  return rows.flatMap(([name, value, inUse, cure]) =>
    differs(value, inUse) ? noEffect([name], `in ioredis: ${cure}`) : []
  );
}

/** Returns true for a value that is set, and is not the one in use. A number may come as text from the environment. */
function differs(value: unknown, used: unknown): boolean {
  if (!value && value !== 0) return false;
  return typeof value === "object" ? value !== used : String(value) !== String(used);
}

function noEffect(names: readonly string[], why: string): string[] {
  if (names.length === 0) return [];
  const list = names.map((name) => `'${name}'`).join(", ");
  return [`the setting of ${list} in 'clientOptions' (or 'connection') has no effect ${why}`];
}
