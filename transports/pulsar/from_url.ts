/**
 * The name under which a tool finds the factory in the package of each broker.
 *
 * @module
 */

import { optionsOfUrl } from "@bq/core/transport";
import { pulsar, type PulsarTransport } from "./transport.ts";

/**
 * Makes a transport from a URL, for the `bq` command. It takes the same URL as {@linkcode pulsar}.
 *
 * @param url The URL.
 * @returns The transport, not yet connected.
 * @throws {BabelQueueError} `invalid_option`. The message never contains a password.
 * @internal Exported for the packages of this library.
 *
 * @example A transport for a tool
 * ```ts
 * import { transportFromUrl } from "@bq/pulsar";
 * import assert from "node:assert/strict";
 *
 * const transport = transportFromUrl("ws://localhost:8080?subscription=billing");
 * assert.equal(transport.name, "pulsar");
 * await transport.close();
 * ```
 */
export function transportFromUrl(url: string): PulsarTransport {
  return pulsar(optionsOfUrl(url, {}).url);
}
