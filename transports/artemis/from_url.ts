/**
 * The name under which a tool finds the factory in the package of each broker.
 *
 * @module
 */

import { optionsOfUrl } from "@bq/core/transport";
import { artemis, type ArtemisTransport } from "./transport.ts";

/**
 * Makes a transport from a URL, for the `bq` command. It takes the same URL as {@linkcode artemis}.
 *
 * @param url The URL.
 * @returns The transport, not yet connected.
 * @throws {BabelQueueError} `invalid_option`. The message never contains a password.
 * @internal Exported for the packages of this library.
 *
 * @example A transport for a tool
 * ```ts
 * import { transportFromUrl } from "@bq/artemis";
 * import assert from "node:assert/strict";
 *
 * const transport = transportFromUrl("artemis://localhost:5672");
 * assert.equal(transport.name, "artemis");
 * await transport.close();
 * ```
 */
export function transportFromUrl(url: string): ArtemisTransport {
  return artemis(optionsOfUrl(url, {}).url);
}
