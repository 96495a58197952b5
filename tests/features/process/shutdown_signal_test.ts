/**
 * Tests `shutdownSignal()` (`features/process/shutdown_signal.ts`) with real process signals.
 *
 * Most tests run a scenario of `tests/platforms/programs/signals.ts`, which signals its own process
 * and prints whether the `stop` and `force` signals have aborted.
 *
 * @module
 * @level short
 * @portable short
 */

import assert from "node:assert/strict";
import { Worker } from "node:worker_threads";
import { shutdownSignal } from "@bq/core/process";
import { currentPlatform } from "../../fixtures/child.ts";
import { child, type ChildResult, test } from "../../fixtures/harness.ts";

const platform = currentPlatform();
const runtimeArgs = platform === "deno"
  ? ["run", "--no-prompt", "--allow-read", "--allow-run"]
  : [];

/** Runs a scenario of the program on this platform. */
function runScenario(...scenario: readonly string[]): Promise<ChildResult> {
  return child(platform, [...runtimeArgs, "tests/platforms/programs/signals.ts", ...scenario]);
}

for (const signals of [["SIGTERM", "SIGTERM"], ["SIGINT", "SIGINT"], ["SIGINT", "SIGTERM"]]) {
  test(`shutdownSignal() aborts stop on ${signals[0]}, and force on a later ${signals[1]}`, async () => {
    const { stdout, stderr, timedOut } = await runScenario("send", ...signals);
    assert.equal(timedOut, false, stderr);
    assert.deepEqual(stdout.trim().split("\n"), [
      "stop=false force=false",
      "stop=true force=false",
      "stop=true force=true",
    ]);
  });
}

test("shutdownSignal() lets a third signal terminate the process", async () => {
  const { stdout, code, timedOut } = await runScenario("send", "SIGTERM", "SIGTERM", "SIGTERM");
  // The program prints its state at the start, and after each signal that it survives.
  assert.equal(stdout.trim().split("\n").length, 3);
  assert.equal(timedOut, false);
  // Depending on the platform, SIGTERM gives no exit code, or 128 + 15.
  assert.ok(code === null || code === 143, `the exit code is ${code}`);
});

test("a Ctrl-C that arrives twice does not abort force, and the worker logs what it is waiting for", async () => {
  const { stdout, stderr } = await runScenario("echo");
  assert.equal(stdout.trim(), "stop=true force=false", stderr);
  assert.match(stderr, /is waiting for messages to finish before it stops: 1 on 'default'/);
});

if (platform === "bun") {
  test("shutdownSignal() warns under --hot", async () => {
    const { stderr } = await child("bun", ["--hot", "tests/platforms/programs/signals.ts", "echo"]);
    assert.match(stderr, /under 'bun --hot' a worker keeps its old handlers/);
  });
}

test("a disposed shutdownSignal() ignores a signal that another instance still receives", async () => {
  const { stdout, code } = await runScenario("dispose");
  assert.deepEqual(stdout.trim().split("\n"), ["stop=false force=false", "stop=true force=false"]);
  assert.equal(code, 0);
});

test("a worker lets handlers finish after the first signal, and requeues unfinished messages on the second", async () => {
  // Of three messages, one finishes, one hangs, and one never starts.
  const { stdout, stderr, code } = await runScenario("work");
  assert.deepEqual(stdout.trim().split("\n"), [
    "in flight: 1",
    "ready: 2, in flight: 0, returned: 1",
  ], stderr);
  assert.equal(code, 0);
});

if (platform !== "deno") {
  test("shutdownSignal() does not keep the process alive", async () => {
    const { timedOut, code } = await runScenario("listen");
    assert.deepEqual({ timedOut, code }, { timedOut: false, code: 0 });
  });
}

test("shutdownSignal() throws on a platform without process signals", () => {
  const scope = globalThis as { Deno?: unknown; process?: unknown };
  const originalGlobals = ["Deno", "process"].map((name) =>
    [name, Object.getOwnPropertyDescriptor(scope, name)] as const
  );
  try {
    for (const [name, descriptor] of originalGlobals) {
      if (descriptor) Object.defineProperty(scope, name, { value: undefined, configurable: true });
    }
    assert.throws(
      shutdownSignal,
      /^Error: Cannot listen for process signals: they are not available here$/,
    );
  } finally {
    for (const [name, descriptor] of originalGlobals) {
      if (descriptor) Object.defineProperty(scope, name, descriptor);
    }
  }
});

if (platform !== "deno") {
  test("shutdownSignal() throws in a plain worker thread, and suggests runThreads()", async () => {
    const thread = new Worker(
      new URL("../../platforms/programs/signal_thread.ts", import.meta.url),
    );
    const errorText = await new Promise((resolve, reject) => {
      thread.once("message", resolve);
      thread.once("error", reject);
    });
    await thread.terminate();
    assert.match(String(errorText), /^Error: Cannot listen for process signals: .* runThreads\(\)/);
  });
}
