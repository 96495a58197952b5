/**
 * The name under which a tool finds the factory in the package of each broker.
 *
 * @module
 */

import { optionsOfUrl } from "@bq/core/transport";
import { sqs, type SqsTransport } from "./transport.ts";

/**
 * Makes a transport from a URL, for the `bq` command. It takes the same URL as {@linkcode sqs}.
 *
 * @param url The URL.
 * @returns The transport, not yet connected.
 * @throws {BabelQueueError} `invalid_option`. The message never contains a password.
 * @internal Exported for the packages of this library.
 *
 * @example A transport for a tool
 * ```ts
 * import { transportFromUrl } from "@bq/sqs";
 * import assert from "node:assert/strict";
 *
 * const transport = transportFromUrl("sqs://eu-central-1");
 * assert.equal(transport.name, "sqs");
 * await transport.close();
 * ```
 */
export function transportFromUrl(url: string): SqsTransport {
  return sqs(optionsOfUrl(url, {}).url);
}
