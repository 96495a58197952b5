/**
 * A fake cipher whose output is readable, for tests that check which fields are encrypted.
 *
 * @module
 */

import type { Cipher } from "../../gdpr/mod.ts";
import { bytes, text } from "../fixtures/bytes.ts";

/** Puts the plaintext in angle brackets, so that a test sees what was encrypted. */
export const visibleCipher: Cipher = {
  encrypt: (bytes) => `<${text(bytes)}>`,
  decrypt: (text) => bytes(text.slice(1, -1)),
};
