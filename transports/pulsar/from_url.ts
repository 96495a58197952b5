/**
 * Makes the transport from a URL alone, for tools.
 *
 * @module
 */

import { optionsOfUrl, type UrlKeys } from "@bq/core/transport";
import type { PulsarOptions } from "./options.ts";
import { pulsar, type PulsarTransport } from "./transport.ts";

const KEYS: UrlKeys<PulsarOptions> = {
  tenant: (tenant) => ({ tenant }),
  namespace: (namespace) => ({ namespace }),
  prefix: (prefix) => ({ prefix }),
  subscription: (subscription) => ({ subscription }),
  subscription_type: (type) => ({ subscriptionType: type as "Shared" }),
  admin_url: (adminUrl) => ({ adminUrl }),
  token: (password) => ({ credentials: { password } }),
};

/**
 * Makes a transport from a URL alone. The query takes `tenant`, `namespace`, `prefix`, `subscription`,
 * `subscription_type`, `admin_url` and `token`.
 *
 * @param url The URL.
 * @returns The transport, not yet connected.
 * @throws {BabelQueueError} `invalid_option`. No error shows a password.
 *
 * @example A transport for a tool
 * ```ts
 * import { transportFromUrl } from "@bq/pulsar";
 * import assert from "node:assert/strict";
 *
 * await using transport = transportFromUrl("ws://localhost:8080?subscription=billing");
 * assert.equal(transport.name, "pulsar");
 * ```
 */
export function transportFromUrl(url: string): PulsarTransport {
  return pulsar(optionsOfUrl(url, KEYS, []));
}
