/**
 * Makes the transport from a URL alone, for tools.
 *
 * @module
 */

import { cleanUrl, optionsOfUrl, readSwitch } from "@bq/core/transport";
import type { ServiceBusOptions } from "./options.ts";
import { serviceBus, type ServiceBusTransport } from "./transport.ts";

function sessions(value: string): ServiceBusOptions {
  return { sessions: readSwitch(value) ?? value.split(",") };
}

/**
 * Makes a transport from a URL alone. It is a connection string, or `sb://<policy>:<key>@<host>`. `Sessions=` in the
 * first and `?sessions=` in the second take `true`, or queue names with commas between them.
 *
 * @param url The URL.
 * @returns The transport, not yet connected.
 * @throws {BabelQueueError} `invalid_option`. No error shows a password.
 *
 * @example A transport for a tool
 * ```ts
 * import { transportFromUrl } from "@bq/azure-service-bus";
 * import assert from "node:assert/strict";
 *
 * await using transport = transportFromUrl("sb://operator:key@shop.servicebus.windows.net");
 * assert.equal(transport.name, "azure-service-bus");
 * ```
 */
export function transportFromUrl(url: string): ServiceBusTransport {
  if (!/(^|;|["'])\s*endpoint=/i.test(url)) return serviceBus(optionsOfUrl(url, { sessions }, []));
  const value = /(?:^|;)\s*sessions=([^;]*)/i.exec(cleanUrl("url", url))?.[1];
  return serviceBus({ url, ...(value === undefined ? {} : sessions(value.trim())) });
}
