/**
 * Makes the message id of a name.
 *
 * @module
 */

import { toHex } from "../../core/hex.ts";
import { encodeUtf8 } from "../../core/text.ts";
import { text } from "../../internal/util/option_checks.ts";

/** The namespace for URLs and URNs, of RFC 9562. */
const NAMESPACE = "6ba7b8119dad11d180b400c04fd430c8";

/**
 * Returns the same UUID for the same name, for the option `messageId`. It is version 5 in the URL
 * namespace, so other languages can compute it too: in Python
 * `uuid.uuid5(uuid.NAMESPACE_URL, name)`.
 *
 * @param name The identity of the message, such as the id of a request or the time of a schedule.
 * @returns The UUID, in lower case.
 * @throws {BabelQueueError} `invalid_option` when the name is not a string, or is empty.
 *
 * @example One id for one report
 * ```ts
 * import { uuidFor } from "@bq/core/idempotency";
 * import assert from "node:assert/strict";
 *
 * assert.equal(await uuidFor("report:2026-01-31"), "7232879f-b126-59eb-9419-ca6bd8628c04");
 * ```
 */
export async function uuidFor(name: string): Promise<string> {
  text("name", name);
  const namespace = NAMESPACE.match(/../g)!.map((pair) => parseInt(pair, 16));
  const input = new Uint8Array([...namespace, ...encodeUtf8(name)]);
  const bytes = new Uint8Array(await crypto.subtle.digest("SHA-1", input), 0, 16);
  bytes[6] = bytes[6]! & 0x0f | 0x50;
  bytes[8] = bytes[8]! & 0x3f | 0x80;
  return toHex(bytes).replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
}
