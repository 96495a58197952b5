/**
 * Reads a message with `meta.bq_bigint`, which release 0.19.0 was the first to write. A number prints
 * the same digits for both of its long integers.
 *
 * The data file is frozen: never generate it again.
 *
 * @module
 * @level short
 * @portable long
 */

import { BabelQueue, memory } from "@bq/core";
import assert from "node:assert/strict";
import { readFileSync } from "node:fs";
import { test } from "../../fixtures/harness.ts";

test("the bigints of a message published by 0.19.0 arrive as bigints", async () => {
  const line = readFileSync(new URL("./stored_bigint.ndjson", import.meta.url), "utf8");
  const bq = new BabelQueue(memory());
  const received: unknown[] = [];
  bq.handle("urn:babel:players:ban", ({ id }, { envelope }) => {
    received.push(id, envelope.meta["account"]);
  });
  await bq.publishRaw("default", new TextEncoder().encode(line.trimEnd()));
  await bq.consume({ waitMs: 0 });
  await bq.close();
  assert.deepEqual(received, [1_234_567_890_123_456_800n, 76_561_197_960_265_730n]);
});
