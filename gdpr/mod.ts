/**
 * Encrypts the personal data in a payload: the fields that its schema marks with
 * `x-gdpr-sensitive`.
 *
 * @example Encrypt personal data
 * ```ts
 * import { AesGcmCipher, protect } from "@bq/core/gdpr";
 * import assert from "node:assert/strict";
 *
 * const cipher = new AesGcmCipher(crypto.getRandomValues(new Uint8Array(32)));
 * const schema = { properties: { email: { type: "string", "x-gdpr-sensitive": "contact" } } };
 * const data = { order_id: 1042, email: "ada@example.com" };
 * await protect(data, schema, cipher);
 * assert.equal(data.order_id, 1042);
 * assert.ok(!JSON.stringify(data).includes("ada"));
 * ```
 *
 * @module
 */

export { allowUnencrypted } from "./allow_unencrypted.ts";
export { AesGcmCipher, type AesKey, type Cipher, keyRing, type KeyRingOptions } from "./cipher.ts";
export { DecryptError, InvalidKeySizeError, MalformedCiphertextError } from "../core/errors.ts";
export { type Encryption, markSupportOf, type ToolContext } from "../runtime/api/marks.ts";
export { listMarkedOutsidePlugins } from "./marked_keys.ts";
export { type MarkedSchema, type SensitivePath, sensitivePaths } from "./marked_values.ts";
export { audit, mask } from "./mask.ts";
export { gdpr, type GdprOptions } from "./plugin.ts";
export { protect, unprotect, type UnprotectOptions } from "./protect.ts";
