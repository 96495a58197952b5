/**
 * Tests `run` in `tools/shell.ts`, which the tools use to run child processes.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { run } from "../../tools/shell.ts";
import { test } from "../fixtures/harness.ts";

test("run() kills a program after timeoutMs, and returns its output so far", async () => {
  // The child outlives its parent and holds the output open.
  const script = "echo begun; sleep 25 & echo warned >&2; wait";
  const { code, output, stdout, seconds } = await run("sh", ["-c", script], { timeoutMs: 1_000 });
  assert.equal(stdout, "begun\n");
  assert.equal(output, "begun\nwarned\n\nkilled after 1000 ms\n");
  // 128 + 15, for SIGTERM.
  assert.equal(code, 143);
  // The bound is only a margin below the child's 25 s sleep.
  assert.ok(seconds < 20, `run() took ${seconds} s`);
});

test("run() returns exit code 127 for a program that does not exist", async () => {
  assert.equal((await run("no-such-program", [])).code, 127);
});
