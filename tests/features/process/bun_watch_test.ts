/**
 * Tests `runWorker()` and `shutdownSignal()` under `bun --watch` (`features/process/safety_nets.ts`
 * and `shutdown_signal.ts`). The watcher runs in the worker's own process, so Ctrl-C must end that
 * process, and an error must not.
 *
 * The process is `tests/platforms/programs/watched_worker.ts`.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import process from "node:process";
import { absentPlatforms, child, eventually, test } from "../../fixtures/harness.ts";

const PROGRAM = "tests/platforms/programs/watched_worker.ts";
const OPTIONS = { ignore: absentPlatforms("bun"), sanitize: false };

/**
 * Runs a scenario, and presses Ctrl-C once when the program has printed `step`. Asserts that the
 * process lives until then, and that it ends afterwards.
 */
async function assertEndsOnlyAtCtrlC(scenario: string, step: string) {
  let output = "";
  let pid: number | undefined;
  const ended = child("bun", ["--watch", PROGRAM, scenario], {
    onSpawn(subprocess) {
      pid = subprocess.pid;
      subprocess.on("exit", () => pid = undefined);
      subprocess.stdout.on("data", (text) => output += text);
      subprocess.stderr.on("data", (text) => output += text);
    },
  });
  await eventually(() => pid === undefined || output.includes(`step:${step}`), {
    timeoutMs: 40_000,
  });
  assert.ok(pid !== undefined, `the process ended before Ctrl-C: ${output}`);

  process.kill(pid, "SIGINT");

  const { code, timedOut } = await ended;
  assert.ok(!timedOut, `the process outlived Ctrl-C: ${output}`);
  return { code, output, steps: output.match(/(?<=^step:).*/gm) };
}

for (
  const { what, scenario } of [
    { what: "runWorker()", scenario: "plain" },
    { what: "run() with shutdownSignal()", scenario: "ownSignals" },
  ]
) {
  test(`Ctrl-C ends the process of ${what} with 0, after its cleanup`, async () => {
    const { code, steps } = await assertEndsOnlyAtCtrlC(scenario, "handled");

    assert.deepEqual({ code, steps }, { code: 0, steps: ["handled", "cleanup"] });
  }, OPTIONS);
}

test("Ctrl-C lets the application's beforeExit listener finish its work", async () => {
  const { code, steps } = await assertEndsOnlyAtCtrlC("flushing", "handled");

  assert.deepEqual({ code, steps }, { code: 0, steps: ["handled", "flushed"] });
}, OPTIONS);

test("Ctrl-C ends a busy process with 1 if a service fails while it stops", async () => {
  const { code } = await assertEndsOnlyAtCtrlC("failingStop", "handled");

  assert.equal(code, 1);
}, OPTIONS);

test("a worker that stops by itself leaves the watcher running until Ctrl-C", async () => {
  const { steps } = await assertEndsOnlyAtCtrlC("selfStopping", "idle");

  assert.deepEqual(steps?.slice(0, 3), ["handled", "cleanup", "idle"]);
}, OPTIONS);

test("a refused option is printed, and leaves the watcher running until Ctrl-C", async () => {
  const { output } = await assertEndsOnlyAtCtrlC("refused", "lingered");

  assert.match(output, /^error: .*'concurrency'/m);
  assert.doesNotMatch(output, /is still running/);
}, OPTIONS);

for (
  const { what, scenario } of [
    { what: "an uncaught error", scenario: "throwing" },
    { what: "an unhandled rejection", scenario: "rejecting" },
  ]
) {
  test(`${what} is printed without its properties, and the worker runs until Ctrl-C`, async () => {
    const { output, steps } = await assertEndsOnlyAtCtrlC(scenario, "still consuming");

    assert.deepEqual(output.match(/^error: .*/gm), ["error: Error: a slip"]);
    assert.doesNotMatch(output, /hidden-word/);
    assert.deepEqual(steps, ["handled", "still consuming", "cleanup"]);
  }, OPTIONS);
}
