/**
 * Tests the errors for reading schemas on a platform without a file system
 * (`features/schema/directory.ts`). Removing `process.getBuiltinModule` imitates such a platform.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import process from "node:process";
import { directoryProvider, schemaFile } from "@bq/core/schema";
import { test } from "../../fixtures/harness.ts";

test("without a file system, the error names the kind of file that was to be read", () => {
  const { getBuiltinModule } = process;
  Object.assign(process, { getBuiltinModule: undefined });
  try {
    assert.throws(() => schemaFile("order.json"), {
      code: "unsupported",
      message: /^Cannot read the schema file 'order\.json': this platform has no file system/,
    });
    assert.throws(() => directoryProvider("registry.json"), {
      code: "unsupported",
      message: /^Cannot read the registry 'registry\.json': this platform has no file system/,
    });
  } finally {
    Object.assign(process, { getBuiltinModule });
  }
});
