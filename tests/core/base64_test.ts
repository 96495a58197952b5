/**
 * Tests base64 encoding and strict decoding (`core/base64.ts`). The results must be the same
 * whether or not the platform has `Uint8Array.fromBase64`.
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { fromBase64, toBase64Text } from "../../core/base64.ts";
import { test } from "../fixtures/harness.ts";

/** Registers a test twice: on the platform as it is, and without `Uint8Array.fromBase64`. */
function testBothDecoders(title: string, run: () => void): void {
  test(title, run);
  test(`${title}, without Uint8Array.fromBase64`, () => {
    const native = Object.getOwnPropertyDescriptor(Uint8Array, "fromBase64");
    Reflect.deleteProperty(Uint8Array, "fromBase64");
    try {
      run();
    } finally {
      if (native) Object.defineProperty(Uint8Array, "fromBase64", native);
    }
  });
}

testBothDecoders("fromBase64() reverses toBase64Text() for every length up to 260 bytes", () => {
  for (let length = 0; length <= 260; length++) {
    const bytes = Uint8Array.from({ length }, (_, index) => 255 - index);
    assert.deepEqual(fromBase64(toBase64Text(bytes)), bytes);
  }
});

testBothDecoders(
  "fromBase64() returns null for whitespace, wrong padding or a non-standard alphabet",
  () => {
    const malformed = ["QQ", "QUI", "QQ=", "Q===", "QQ==QQ==", "-_-_", "QUJé"];
    const spaced = [
      "    ",
      "QUI ",
      "QQ==    ",
      "Q Q  =\n=",
      "QQ    ==",
      "QUJD\r\n\r\n",
      " QQ  \t==",
    ];
    const accepted = [...malformed, ...spaced].filter((text) => fromBase64(text) !== null);
    assert.deepEqual(accepted, []);
  },
);
