/**
 * Makes the transport from a URL alone, for tools.
 *
 * @module
 */

import { optionsOfUrl, type UrlKeys, urlSwitch } from "@bq/core/transport";
import type { ArtemisOptions } from "./options.ts";
import { artemis, type ArtemisTransport } from "./transport.ts";

const KEYS: UrlKeys<ArtemisOptions> = {
  scheduler: (value) => ({ scheduler: urlSwitch("scheduler", value) }),
};

/**
 * Makes a transport from a URL alone. The query takes `scheduler`.
 *
 * @param url The URL.
 * @returns The transport, not yet connected.
 * @throws {BabelQueueError} `invalid_option`. No error shows a password.
 *
 * @example A transport for a tool
 * ```ts
 * import { transportFromUrl } from "@bq/artemis";
 * import assert from "node:assert/strict";
 *
 * await using transport = transportFromUrl("artemis://localhost:5672");
 * assert.equal(transport.name, "artemis");
 * ```
 */
export function transportFromUrl(url: string): ArtemisTransport {
  return artemis(optionsOfUrl(url, KEYS, []));
}
