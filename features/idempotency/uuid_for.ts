/**
 * Derives a message id from a name, so that repeated publishes of the same work share an id.
 *
 * @module
 */

import { toHex } from "../../core/hex.ts";
import { encodeUtf8 } from "../../core/text.ts";
import { text } from "../../internal/util/option_checks.ts";

/** RFC 9562's namespace for URLs and URNs. */
const URL_NAMESPACE = "6ba7b8119dad11d180b400c04fd430c8";

/**
 * Derives a UUID from a name, for the `messageId` option. The same name always gives the same UUID.
 * It is version 5 in the URL namespace, so other languages can compute it too, as Python does with
 * `uuid.uuid5(uuid.NAMESPACE_URL, name)`.
 *
 * With a `messageId`, you can safely publish again after a `PublishUncertainError`. The option also
 * works in `publishMany`, `ctx.publish`, the outbox and `publishOnce`. A strict validator in
 * another SDK requires the id to be a UUID.
 *
 * @param name What identifies the message, such as a request's id or a schedule's due time.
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
  text("name", name); // Throws unless `name` is a non-empty string.
  const namespace = URL_NAMESPACE.match(/../g)!.map((pair) => parseInt(pair, 16));
  const input = new Uint8Array([...namespace, ...encodeUtf8(name)]);
  const bytes = new Uint8Array(await crypto.subtle.digest("SHA-1", input), 0, 16);
  // Set the version (5) and variant bits.
  bytes[6] = bytes[6]! & 0x0f | 0x50;
  bytes[8] = bytes[8]! & 0x3f | 0x80;
  return toHex(bytes).replace(/^(.{8})(.{4})(.{4})(.{4})/, "$1-$2-$3-$4-");
}
