/**
 * The name under which a tool finds the factory in the package of each broker.
 *
 * @module
 */

import { serviceBus, type ServiceBusTransport } from "./transport.ts";

/**
 * Makes a transport from a URL, for the `bq` command. It takes the same URL as
 * {@linkcode serviceBus}.
 *
 * @param url The URL.
 * @returns The transport, not yet connected.
 * @throws {BabelQueueError} `invalid_option`. The message never contains a password.
 * @internal Exported for the packages of this library.
 *
 * @example A transport for a tool
 * ```ts
 * import { transportFromUrl } from "@bq/azure-service-bus";
 * import assert from "node:assert/strict";
 *
 * const transport = transportFromUrl("sb://operator:key@shop.servicebus.windows.net");
 * assert.equal(transport.name, "azure-service-bus");
 * await transport.close();
 * ```
 */
export function transportFromUrl(url: string): ServiceBusTransport {
  return serviceBus(url);
}
