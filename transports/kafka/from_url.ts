/**
 * Makes the transport from a URL alone, for tools.
 *
 * @module
 */

import { optionsOfUrl, type UrlKeys } from "@bq/core/transport";
import type { KafkaOptions } from "./options.ts";
import { kafka, type KafkaTransport } from "./transport.ts";

const KEYS: UrlKeys<KafkaOptions> = {
  sasl: (mechanism) => ({ saslMechanism: mechanism as "plain" }),
  group: (groupId) => ({ groupId }),
  prefix: (prefix) => ({ prefix }),
  tiers: (list) => ({ retryTiersMs: list.split(",").map((ms) => Number(ms || NaN)) }),
  reinject_group: (reinjectGroupId) => ({ reinjectGroupId }),
};

/**
 * Makes a transport from a URL alone. The query takes `ssl`, `sasl` (the mechanism), `group`, `prefix`,
 * `tiers` (milliseconds, with commas between them) and `reinject_group`.
 *
 * @param url The URL.
 * @returns The transport, not yet connected.
 * @throws {BabelQueueError} `invalid_option`. No error shows a password.
 *
 * @example A transport for a tool
 * ```ts
 * import { transportFromUrl } from "@bq/kafka";
 * import assert from "node:assert/strict";
 *
 * await using transport = transportFromUrl("kafka://localhost:9092?group=billing&tiers=5000,60000");
 * assert.equal(transport.name, "kafka");
 * ```
 */
export function transportFromUrl(url: string): KafkaTransport {
  return kafka(optionsOfUrl(url, KEYS, ["ssl"]));
}
