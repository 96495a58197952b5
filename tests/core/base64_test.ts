/**
 * Tests base64 encoding and strict decoding (`core/base64.ts`).
 *
 * @module
 * @level unit
 * @portable long
 */

import assert from "node:assert/strict";
import { fromBase64, toBase64Text } from "../../core/base64.ts";
import { test } from "../fixtures/harness.ts";

test("fromBase64() reverses toBase64Text() for every length up to 260 bytes", () => {
  for (let length = 0; length <= 260; length++) {
    const bytes = Uint8Array.from({ length }, (_, index) => 255 - index);
    assert.deepEqual(fromBase64(toBase64Text(bytes)), bytes);
  }
});

test(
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

test("fromBase64() throws an error that names the method if the platform does not have it", () => {
  const descriptor = Object.getOwnPropertyDescriptor(Uint8Array, "fromBase64")!;
  Reflect.deleteProperty(Uint8Array, "fromBase64");
  try {
    assert.throws(() => fromBase64("QUJD"), { name: "TypeError", message: /fromBase64/ });
  } finally {
    Object.defineProperty(Uint8Array, "fromBase64", descriptor);
  }
});
