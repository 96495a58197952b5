/**
 * Tests how the values of a Redis reply are copied (`transports/redis/layouts/values.ts`). A
 * message keeps its whole buffer alive while it waits in the worker.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { copyValues } from "../../../../transports/redis/layouts/values.ts";
import { test } from "../../../fixtures/harness.ts";

test("copyValues() keeps the values in order, and lets them share at most 32 KB", () => {
  const sizes = [...Array(50).fill(3_000), 100_000, 0, ...Array(50).fill(300)];
  const values = sizes.map((size, index) => new Uint8Array(size).fill(index));

  const copies = copyValues(values);

  assert.deepEqual(copies.map(({ bytes }) => bytes), values);
  for (const { bytes: { buffer, length } } of copies) {
    assert.ok(
      buffer.byteLength <= Math.max(length, 32_768),
      `${length} bytes keep ${buffer.byteLength} alive`,
    );
  }
});
