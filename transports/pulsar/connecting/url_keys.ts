/**
 * The options that a URL can name.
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

/** Returns the options, with those that their URL names. */
export function withOptionsOfUrl(given: PulsarOptions): PulsarOptions {
  return withUrlKeys(given, KEYS, []);
}
