/**
 * Tests what `runThreads()` (`features/process/threads.ts`) reports about a thread that crashes or
 * is blocked. The query parameter `fault` selects how the thread's module fails.
 *
 * @module
 * @level long
 */

import assert from "node:assert/strict";
import { monitor } from "@bq/core";
import { systemClock } from "@bq/core/codec";
import { runThreads } from "@bq/core/process";
import { captureConsoleWarnings, latch } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";

const FAULTY_THREAD = new URL("../../platforms/programs/faulty_thread.ts", import.meta.url);

test("a crash with a database driver's fatal flag is not final, and its stack is logged", async () => {
  const lines = await captureConsoleWarnings(async () => {
    const threads = runThreads(`${FAULTY_THREAD}?fault=crash`, { threads: 1 });
    // The promise rejects if the restarted thread crashes during the stop.
    threads.catch(() => {});
    while (!threads.health().reasons.includes("thread 1: crashed: lost")) {
      await systemClock.sleep(5);
    }
    await threads.stop().catch(() => {});
  });
  assert.match(lines.join("\n"), /^BabelQueue threadDied: .*backOffMs=.*\n +at .*loseDatabase/s);
});

test("/live fails after maxStallMs if the only thread is blocked", async () => {
  const stalled = latch();
  const threads = runThreads(`${FAULTY_THREAD}?fault=block`, {
    threads: 1,
    stopTimeoutMs: 1,
    onEvent({ type }) {
      if (type === "stalled") stalled.open();
    },
  });
  const probe = monitor(threads, { maxStallMs: 1_000 });
  const beforeStall = await probe(new Request("http://localhost/live"));
  await stalled.opened;
  const { status } = await probe(new Request("http://localhost/live"));
  await threads.stop();
  assert.equal(beforeStall.status, 200);
  assert.equal(status, 503);
});
