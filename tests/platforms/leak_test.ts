/**
 * Tests that closed clients (`runtime/`) leak no memory and no handles. `programs/leak.ts` measures
 * the process before and after it uses and closes 200 clients.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { test, testedPlatforms } from "../fixtures/harness.ts";
import { isPlatformMissing, PLATFORMS, runProgram } from "./start.ts";

/** The clients handle 40 MB of messages in total. The test fails if 5% of that is retained. */
const ALLOWED_BYTES = 2_000_000;
/**
 * The test fails if one in five clients leaks an object of a given type. Only Bun counts objects.
 */
const ALLOWED_OBJECTS = 40;

for (const platform of testedPlatforms(PLATFORMS)) {
  test(`200 closed clients leak no memory and no open handles on ${platform}`, async () => {
    const result = await runProgram(platform, "leak.ts");
    assert.equal(result.code, 0, result.stdout + result.stderr);
    const { before, after } = JSON.parse(result.stdout);
    assert.deepEqual(after.handles, before.handles);
    for (const type of Object.keys(after.objects)) {
      const leaked = after.objects[type] - before.objects[type];
      assert.ok(
        leaked < ALLOWED_OBJECTS,
        `${leaked} additional objects of type ${type} are retained`,
      );
    }
    const growth = after.bytes - before.bytes;
    assert.ok(growth < ALLOWED_BYTES, `${growth} additional bytes are retained`);
  }, { ignore: isPlatformMissing(platform), timeoutMs: 90_000 });
}
