/**
 * Makes the transport from a URL alone, for tools.
 *
 * @module
 */

import { optionsOfUrl } from "@bq/core/transport";
import { sqs, type SqsTransport } from "./transport.ts";

/**
 * Makes a transport from a URL alone. The query takes the keys of {@linkcode sqs}, such as `endpoint`. The AWS SDK
 * finds the credentials.
 *
 * @param url The URL.
 * @returns The transport, not yet connected.
 * @throws {BabelQueueError} `invalid_option`. No error shows a password.
 *
 * @example A transport for a tool
 * ```ts
 * import { transportFromUrl } from "@bq/sqs";
 * import assert from "node:assert/strict";
 *
 * await using transport = transportFromUrl("sqs://eu-central-1");
 * assert.equal(transport.name, "sqs");
 * ```
 */
export function transportFromUrl(url: string): SqsTransport {
  return sqs(optionsOfUrl(url, {}));
}
