/**
 * The options that a URL can name.
 *
 * @module
 */

import { type UrlKeys, withUrlKeys } from "@bq/core/transport";
import type { RabbitmqOptions } from "../options.ts";

const KEYS: UrlKeys<RabbitmqOptions> = {
  queues: (queues) => ({ queues: queues as "declare" }),
  queue_type: (type) => ({ arguments: { "x-queue-type": type } }),
  delay: (delay) => ({ delay: delay as "queues" }),
  delay_exchange: (exchange) => ({ delay: { exchange } }),
  management_url: (managementUrl) => ({ managementUrl }),
};

/** Returns the options, with those that their URL names. */
export function withOptionsOfUrl(given: RabbitmqOptions): RabbitmqOptions {
  return withUrlKeys(given, KEYS);
}
