/**
 * Tests the client inside a web worker and a worker thread.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { test } from "../fixtures/harness.ts";
import { isPlatformMissing, PLATFORMS, runProgram } from "./start.ts";

for (const platform of PLATFORMS) {
  test(`a Worker of ${platform} publishes and handles`, async () => {
    const ended = await runProgram(platform, "start_worker.ts");
    assert.equal(ended.code, 0, ended.stdout + ended.stderr);
    assert.deepEqual(JSON.parse(ended.stdout), [{ order_id: 1042 }]);
  }, { ignore: isPlatformMissing(platform), timeoutMs: 90_000 });
}
