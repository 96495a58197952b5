/**
 * Tests `runThreads()` on real threads whose module has an unusual shape
 * (`features/process/thread.ts` and its bootstrap script).
 *
 * The module is `tests/platforms/programs/unusual_thread.ts`, which explains its _shapes_.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { runThreads } from "@bq/core/process";
import { eventually, test } from "../../fixtures/harness.ts";

const MODULE = new URL("../../platforms/programs/unusual_thread.ts", import.meta.url);
/** A terminated thread releases its resources in the background. */
const OPTIONS = { sanitize: false };

/** Starts one thread. `types` collects the types of its events. */
function startThread(shape: string) {
  const types: string[] = [];
  const threads = runThreads(`${MODULE}?shape=${shape}`, {
    threads: 1,
    signal: new AbortController().signal,
    onEvent: ({ type }) => void types.push(type),
  });
  return { threads, types };
}

test("stop() lets a slow handler finish, even if the module did not await run()", async () => {
  const { threads, types } = startThread("unawaited");

  await eventually(() => threads.health().queues[0]?.inFlight === 1).finally(threads.stop);

  assert.ok(types.includes("handled"), `the events are ${types}`);
}, OPTIONS);

test("a thread with its own uncaughtException listener survives an uncaught error", async () => {
  const { threads, types } = startThread("ownListener");

  await eventually(() => types.includes("handled") || types.includes("threadDied"))
    .finally(threads.stop);

  assert.ok(!types.includes("threadDied"), `the events are ${types}`);
}, OPTIONS);

test("runThreads() rejects with an Error if the module throws a string", async () => {
  const { threads } = startThread("throwsString");

  await assert.rejects(threads, { name: "Error", message: "no configuration" });
}, OPTIONS);
