/**
 * Tests `@bq/core` inside a web worker, or a worker thread on Node. `programs/start_worker.ts`
 * prints the data that the thread's handler received.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { test } from "../fixtures/harness.ts";
import { isPlatformMissing, PLATFORMS, runProgram } from "./start.ts";

for (const platform of PLATFORMS) {
  test(`a client inside a Worker on ${platform} publishes and handles a message`, async () => {
    const result = await runProgram(platform, "start_worker.ts");
    assert.equal(result.code, 0, result.stdout + result.stderr);
    assert.deepEqual(JSON.parse(result.stdout), [{ order_id: 1042 }]);
  }, { ignore: isPlatformMissing(platform), timeoutMs: 90_000 });
}
