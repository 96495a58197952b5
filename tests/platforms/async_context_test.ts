/**
 * Tests the guard of `internal/util/async_context.ts` on Node's older implementation of
 * `AsyncLocalStorage`, which keeps the context on the current async resource.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { child } from "../fixtures/child.ts";
import { absentPlatforms, test } from "../fixtures/harness.ts";

const PROGRAM = "tests/runtime/worker/programs/entered_context.ts";

test(
  "a handler's context does not reach later messages under --no-async-context-frame",
  async () => {
    const { code, stdout, stderr } = await child("node", ["--no-async-context-frame", PROGRAM]);
    assert.equal(code, 0, stderr);
    assert.deepEqual(JSON.parse(stdout), ["worker", "worker", "worker"]);
  },
  { ignore: absentPlatforms("node") },
);
