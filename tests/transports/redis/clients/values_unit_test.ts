/**
 * A value becomes a string only where the string has the same bytes.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { copyValues, toArguments } from "../../../../transports/redis/layouts/values.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import { test } from "../../../fixtures/harness.ts";

test("small ASCII values become strings", () => {
  const texts = ["{}", "", "\0\r\n\x7f"];
  const values = texts.map((text) => bytes(text));
  assert.deepEqual(toArguments(values), texts);
  assert.deepEqual(copyValues(values), texts.map((text) => ({ bytes: bytes(text), text })));
});

test("other characters, malformed bytes and large values stay bytes", () => {
  const cases = [
    [bytes("a"), bytes("é")],
    [bytes("\uFEFFa")],
    [Uint8Array.of(0x61, 0xff)],
    [Uint8Array.of(0xc3), Uint8Array.of(0xa9)],
    [bytes("a".repeat(5_000))],
  ];
  for (const values of cases) {
    assert.deepEqual(toArguments(values), values);
    assert.deepEqual(
      copyValues(values),
      values.map((value) => ({ bytes: value, text: undefined })),
    );
  }
});
