/**
 * Tests what a real thread leaves in the log when it crashes (`features/process/thread.ts`). The
 * process is `tests/platforms/programs/crashing_thread.ts`, on the current runtime.
 *
 * @module
 * @level short
 * @portable short
 */

import assert from "node:assert/strict";
import { currentPlatform } from "../../fixtures/child.ts";
import { child, test } from "../../fixtures/harness.ts";

const platform = currentPlatform();
/** The thread writes these lines to each of its two streams. */
const LAST_LINES = Array.from({ length: 10 }, (_, line) => `line ${line}`);

function runProgram(...args: string[]): ReturnType<typeof child> {
  const flags = platform === "deno" ? ["run", "--no-prompt", "--allow-read"] : [];
  return child(platform, [...flags, "tests/platforms/programs/crashing_thread.ts", ...args]);
}

for (
  const { where, argument, report } of [
    { where: "at its start", argument: "start", report: "rejected: no customer" },
    { where: "in a callback", argument: "callback", report: "died: no customer" },
  ]
) {
  test(`a thread that crashes ${where} prints its last lines on both streams`, async () => {
    const { stdout, stderr } = await runProgram(argument);

    assert.deepEqual(stdout.match(/^line \d+$/gm), LAST_LINES);
    assert.deepEqual(stderr.match(/^line \d+$/gm), LAST_LINES);
  });

  test(`a crash ${where} is reported with its own error, although an exit listener throws`, async () => {
    const { code, stdout, stderr } = await runProgram(argument, "failingListener");

    assert.deepEqual(stdout.match(/^(died|rejected): .*/gm), [report]);
    assert.equal(code, 0, stderr);
  });
}
