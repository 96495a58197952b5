/**
 * Tests that `@bq/core` leaves no timer or handle that keeps a process alive after its client has
 * closed. Each program in the table prints "done" at its end, and never calls `process.exit()`.
 *
 * @module
 * @level short
 * @portable short
 */

import assert from "node:assert/strict";
import { test } from "../fixtures/harness.ts";
import { isPlatformMissing, PLATFORMS, runProgram } from "./start.ts";

const PROGRAMS = [
  { what: "imports every entry point", program: "import.ts" },
  { what: "only publishes", program: "publish.ts" },
  { what: "handles, retries and dead-letters with consume()", program: "consume.ts" },
  { what: "works with run() until it is stopped", program: "run.ts" },
];

for (const platform of PLATFORMS) {
  const ignore = isPlatformMissing(platform);
  for (const { what, program } of PROGRAMS) {
    test(`a process on ${platform} that ${what} exits by itself`, async () => {
      const result = await runProgram(platform, program);
      assert.equal(result.timedOut, false, `still running: ${result.stdout}${result.stderr}`);
      assert.equal(result.code, 0, result.stdout + result.stderr);
      assert.equal(result.stdout.trim(), "done");
    }, { ignore, timeoutMs: 90_000 });
  }
}
