/**
 * Tests that a process exits by itself after its client has closed.
 *
 * @module
 * @level short
 * @portable short
 */

import assert from "node:assert/strict";
import { test } from "../fixtures/harness.ts";
import { isPlatformMissing, PLATFORMS, runProgram } from "./start.ts";

const PROGRAMS: readonly [what: string, program: string][] = [
  ["imports every entry point", "import.ts"],
  ["only publishes", "publish.ts"],
  ["handles, retries and dead-letters with consume()", "consume.ts"],
  ["works with run() until it is stopped", "run.ts"],
];

for (const platform of PLATFORMS) {
  const ignore = isPlatformMissing(platform);
  for (const [what, program] of PROGRAMS) {
    test(`a process on ${platform} that ${what} exits by itself`, async () => {
      const ended = await runProgram(platform, program);
      assert.equal(ended.timedOut, false, `still running: ${ended.stdout}${ended.stderr}`);
      assert.equal(ended.code, 0, ended.stdout + ended.stderr);
      assert.equal(ended.stdout.trim(), "done");
    }, { ignore, timeoutMs: 90_000 });
  }
}
