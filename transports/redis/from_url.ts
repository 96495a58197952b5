/**
 * The name under which a tool finds the factory in the package of each broker.
 *
 * @module
 */

import { optionsOfUrl } from "@bq/core/transport";
import { redis, type RedisTransport } from "./transport.ts";

/**
 * Makes a transport from a URL, for the `bq` command. It takes the same URL as {@linkcode redis}.
 *
 * @param url The URL.
 * @returns The transport, not yet connected.
 * @throws {BabelQueueError} `invalid_option`. The message never contains a password.
 * @internal Exported for the packages of this library.
 *
 * @example A transport for a tool
 * ```ts
 * import { transportFromUrl } from "@bq/redis";
 * import assert from "node:assert/strict";
 *
 * const transport = transportFromUrl("redis://localhost:6379/0?layout=zset&prefix=shop:");
 * assert.equal(transport.name, "redis");
 * await transport.close();
 * ```
 */
export function transportFromUrl(url: string): RedisTransport {
  return redis(optionsOfUrl(url, {}).url);
}
