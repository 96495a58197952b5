/**
 * Base64 is read strictly, whether or not the platform has a decoder for bytes.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { fromBase64, toBase64Text } from "../../core/base64.ts";
import { test } from "../fixtures/harness.ts";

test("base64 gives back bytes of every length", () => {
  for (let length = 0; length <= 260; length++) {
    const bytes = Uint8Array.from({ length }, (_, at) => 255 - at);
    assert.deepEqual(fromBase64(toBase64Text(bytes)), bytes);
  }
});

test("base64 with white space, without padding or in the URL's alphabet is refused", () => {
  const texts = ["QQ", "QUI", "QQ=", "Q===", "QQ==QQ==", "-_-_", "QUJé"];
  const spaced = ["    ", "QUI ", "QQ==    ", "Q Q  =\n=", "QQ    ==", "QUJD\r\n\r\n", " QQ  \t=="];
  assert.deepEqual([...texts, ...spaced].filter((text) => fromBase64(text) !== null), []);
});
