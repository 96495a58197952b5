/**
 * The name under which a tool finds the factory in the package of each broker.
 *
 * @module
 */

import { optionsOfUrl } from "@bq/core/transport";
import { kafka, type KafkaTransport } from "./transport.ts";

/**
 * Makes a transport from a URL, for the `bq` command. It takes the same URL as {@linkcode kafka}.
 *
 * @param url The URL.
 * @returns The transport, not yet connected.
 * @throws {BabelQueueError} `invalid_option`. The message never contains a password.
 * @internal Exported for the packages of this library.
 *
 * @example A transport for a tool
 * ```ts
 * import { transportFromUrl } from "@bq/kafka";
 * import assert from "node:assert/strict";
 *
 * const transport = transportFromUrl("kafka://localhost:9092?group=billing&tiers=5000,60000");
 * assert.equal(transport.name, "kafka");
 * await transport.close();
 * ```
 */
export function transportFromUrl(url: string): KafkaTransport {
  return kafka(optionsOfUrl(url, {}).url);
}
