/**
 * Tells whether two transports lead to the same queues, without connecting.
 *
 * @module
 */

import type { Transport } from "@bq/core/transport";

/** Logins, tuning and groups make no difference. A transport that does not know its host matches no other. */
export function isSameBroker(one: Transport, other: Transport): boolean {
  // Lists of hosts that overlap name one cluster.
  return one.name === other.name && settingsOf(one) === settingsOf(other) &&
    hostsOf(one).some((host) => hostsOf(other).includes(host));
}

function hostsOf({ forTools }: Transport): string[] {
  const hosts = forTools?.location().host?.split(",") ?? [];
  return hosts.map((host) => host.replace(/^localhost(?=:|$)/, "127.0.0.1"));
}

function settingsOf({ forTools }: Transport): string {
  const settings = Object.entries(forTools?.location().settings ?? {});
  return JSON.stringify(settings.filter(([name]) => name !== forTools?.groups?.noun));
}
