/**
 * Maps the query parameters of a Pulsar URL to transport options.
 *
 * @module
 */

import { type UrlKeys, withUrlKeys } from "@bq/core/transport";
import type { PulsarOptions } from "../options.ts";

const KEYS: UrlKeys<PulsarOptions> = {
  tenant: (tenant) => ({ tenant }),
  namespace: (namespace) => ({ namespace }),
  prefix: (prefix) => ({ prefix }),
  subscription: (subscription) => ({ subscription }),
  subscription_type: (type) => ({ subscriptionType: type as "Shared" }),
  admin_url: (adminUrl) => ({ adminUrl }),
  token: (password) => ({ credentials: { password } }),
};

/** Merges the options from the URL's query into `options`. Explicit options take precedence. */
export function withOptionsOfUrl(options: PulsarOptions): PulsarOptions {
  return withUrlKeys(options, KEYS, []);
}
