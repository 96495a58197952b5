/**
 * Tests the conversion of message bytes to strings (`transports/redis/layouts/values.ts`).
 *
 * ioredis encodes strings faster than bytes. A batch of values is converted only if all of them are
 * ASCII, so that no byte changes, and if their average size is at most 4,096 bytes.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { copyValues, toArguments } from "../../../../transports/redis/layouts/values.ts";
import { bytes } from "../../../fixtures/bytes.ts";
import { test } from "../../../fixtures/harness.ts";

test("toArguments() and copyValues() convert small ASCII values to strings", () => {
  const texts = ["{}", "", "\0\r\n\x7f"];
  const values = texts.map((text) => bytes(text));
  assert.deepEqual(toArguments(values), texts);
  assert.deepEqual(copyValues(values), texts.map((text) => ({ bytes: bytes(text), text })));
});

const UNCONVERTED_BATCHES = [
  { what: "a batch with one non-ASCII value", values: [bytes("a"), bytes("é")] },
  { what: "a value with a byte order mark", values: [bytes("\uFEFFa")] },
  { what: "malformed UTF-8", values: [Uint8Array.of(0x61, 0xff)] },
  {
    what: "a character split across two values",
    values: [Uint8Array.of(0xc3), Uint8Array.of(0xa9)],
  },
  { what: "a large ASCII value", values: [bytes("a".repeat(5_000))] },
];
for (const { what, values } of UNCONVERTED_BATCHES) {
  test(`toArguments() and copyValues() keep ${what} as bytes`, () => {
    assert.deepEqual(toArguments(values), values);
    assert.deepEqual(
      copyValues(values),
      values.map((value) => ({ bytes: value, text: undefined })),
    );
  });
}
