/**
 * Tests how `otel()` treats an unknown option (`otel/plugin.ts`).
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { otel } from "@bq/core/otel";
import { test } from "../fixtures/harness.ts";

test("otel() refuses an unknown option, and lists the valid options", () => {
  assert.throws(() => otel({ contrct: "1.9", relation: "link" } as never), {
    code: "invalid_option",
    message: /'contrct': unknown option; valid options are contract, system/,
  });
});
