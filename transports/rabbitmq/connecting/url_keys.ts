/**
 * Maps the query keys of a RabbitMQ URL, such as `queue_type`, to transport options.
 *
 * @module
 */

import { type UrlKeys, withUrlKeys } from "@bq/core/transport";
import type { RabbitmqOptions } from "../options.ts";

const OPTIONS_BY_QUERY_KEY: UrlKeys<RabbitmqOptions> = {
  queues: (queues) => ({ queues: queues as "declare" }),
  queue_type: (type) => ({ arguments: { "x-queue-type": type } }),
  delay: (delay) => ({ delay: delay as "queues" }),
  delay_exchange: (exchange) => ({ delay: { exchange } }),
  management_url: (managementUrl) => ({ managementUrl }),
};

/** Merges the options from the URL's query into `options`. Explicit options take precedence. */
export function withOptionsOfUrl(options: RabbitmqOptions): RabbitmqOptions {
  return withUrlKeys(options, OPTIONS_BY_QUERY_KEY);
}
