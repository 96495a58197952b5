/**
 * The name under which a tool finds the factory in the package of each broker.
 *
 * @module
 */

import { optionsOfUrl, type Transport } from "@bq/core/transport";
import { rabbitmq } from "./transport.ts";

/**
 * Makes a transport from a URL, for the `bq` command. It takes the same URL as
 * {@linkcode rabbitmq}.
 *
 * @param url The URL.
 * @returns The transport, not yet connected.
 * @throws {BabelQueueError} `invalid_option`. The message never contains a password.
 * @internal Exported for the packages of this library.
 *
 * @example A transport for a tool
 * ```ts
 * import { transportFromUrl } from "@bq/rabbitmq";
 * import assert from "node:assert/strict";
 *
 * const transport = transportFromUrl("amqp://localhost:5672?queue_type=quorum");
 * assert.equal(transport.name, "rabbitmq");
 * await transport.close();
 * ```
 */
export function transportFromUrl(url: string): Transport {
  return rabbitmq(optionsOfUrl(url, {}).url);
}
