/**
 * Tests `features/process/silence_watch.ts`. A thread is _silent_ while it sends no new report. A
 * _step_ is one second of the parent's timer.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import type { BabelQueueEvent } from "@bq/core";
import { SilenceWatch } from "../../../features/process/silence_watch.ts";
import { test } from "../../fixtures/harness.ts";

const createReport = () => ({ stallAfterMs: [["orders", 3_000]] as const });

function watchTwoThreads() {
  const threads = [{ report: createReport() }, { report: createReport() }];
  const events: BabelQueueEvent[] = [];
  let nowMs = 0;
  const watch = new SilenceWatch(threads, { now: () => nowMs }, (event) => events.push(event));
  const runSteps = (count: number): void => {
    for (let step = 0; step < count; step++) {
      nowMs += 1_000;
      watch.step();
    }
  };
  return { threads, events, watch, runSteps };
}

test("a queue stalls once all its threads are silent, until one reports again", () => {
  const { threads, events, watch, runSteps } = watchTwoThreads();
  // The stall takes two steps of grace, and three for `stallAfterMs`.
  const stall = { reason: "handlersBusy", sinceMs: 2_000 };
  runSteps(4);
  assert.equal(watch.stallOf("orders"), undefined);
  runSteps(1);
  assert.deepEqual(watch.stallOf("orders"), stall);

  runSteps(4);
  threads[1]!.report = createReport();
  runSteps(1);
  assert.equal(watch.stallOf("orders"), undefined);
  assert.deepEqual(events, [
    { level: "warn", type: "stalled", queue: "orders", ...stall },
    { level: "info", type: "stallEnded", queue: "orders", forMs: 10_000 - 2_000 },
  ]);
});

test("a queue does not stall if one thread is silent while another keeps reporting", () => {
  const { threads, events, runSteps } = watchTwoThreads();
  for (let second = 0; second < 60; second++) {
    threads[1]!.report = createReport();
    runSteps(1);
  }
  assert.deepEqual(events, []);
});

test("stop() ends a stall, whose duration is 0 if the wall clock was set back", () => {
  const events: BabelQueueEvent[] = [];
  let nowMs = 60_000;
  const threads = [{ report: createReport() }];
  const watch = new SilenceWatch(threads, { now: () => nowMs }, (event) => events.push(event));
  for (let step = 0; step < 5; step++) watch.step();

  nowMs = 0;
  watch.stop();

  assert.deepEqual(events.at(-1), { level: "info", type: "stallEnded", queue: "orders", forMs: 0 });
});

test("a thread that has not reported yet causes no stall", () => {
  const events: BabelQueueEvent[] = [];
  const threads = [{ report: undefined }];
  const watch = new SilenceWatch(threads, { now: () => 0 }, (event) => events.push(event));

  for (let step = 0; step < 60; step++) watch.step();

  assert.deepEqual(events, []);
});
