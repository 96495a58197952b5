/**
 * Maps the query parameters of a Pulsar URL to transport options.
 *
 * @module
 */

import { type UrlKeys, withUrlKeys } from "@bq/core/transport";
import type { PulsarOptions } from "../options.ts";

const OPTIONS_BY_QUERY_KEY: UrlKeys<PulsarOptions> = {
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
  // The empty list makes every other query parameter an error.
  return withUrlKeys(options, OPTIONS_BY_QUERY_KEY, []);
}
