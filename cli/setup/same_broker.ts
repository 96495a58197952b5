/**
 * Determines whether two transports address the same queues, without connecting.
 *
 * @module
 */

import type { Transport } from "@bq/core/transport";

/**
 * Compares the kind of broker, the hosts and the settings that select queues. Credentials, tuning
 * options and consumer groups are ignored. A transport with an unknown host matches nothing.
 */
export function isSameBroker(a: Transport, b: Transport): boolean {
  // Two host lists that overlap refer to the same cluster.
  return a.name === b.name && serializeQueueSettings(a) === serializeQueueSettings(b) &&
    normalizedHosts(a).some((host) => normalizedHosts(b).includes(host));
}

function normalizedHosts({ forTools }: Transport): string[] {
  const hosts = forTools?.location().host?.split(",") ?? [];
  return hosts.map((host) => host.replace(/^localhost(?=:|$)/, "127.0.0.1"));
}

/** Serialises the settings without the consumer group, whose setting is named by `groups.noun`. */
function serializeQueueSettings({ forTools }: Transport): string {
  const settings = Object.entries(forTools?.location().settings ?? {});
  return JSON.stringify(settings.filter(([name]) => name !== forTools?.groups?.noun));
}
