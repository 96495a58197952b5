/**
 * Tests that a fault in one thread shows in the combined health of `runThreads()`
 * (`features/process/joined_health.ts`).
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { combineHealth } from "../../../features/process/joined_health.ts";
import type { SilenceWatch } from "../../../features/process/silence_watch.ts";
import type { Report } from "../../../features/process/thread_messages.ts";
import type { Stall } from "../../../runtime/api/events.ts";
import { test } from "../../fixtures/harness.ts";
import { reportWith } from "./fake_process.ts";

interface Situation {
  readonly isStopping?: boolean;
  /** The stall that the parent has detected itself, because the threads no longer report. */
  readonly silence?: Stall | undefined;
}

const NO_REPORT = { report: undefined, error: undefined, hasEnded: false };

function watchWith(silence?: Stall): SilenceWatch {
  return { stallOf: () => silence } as Pick<SilenceWatch, "stallOf"> as SilenceWatch;
}

function combine(reports: readonly Report[], { isStopping = false, silence }: Situation = {}) {
  const threads = reports.map((report) => ({ ...NO_REPORT, report }));
  return combineHealth(threads, isStopping, watchWith(silence));
}

test("each thread that is not ready is named, with its reason", () => {
  const threads = [
    { ...NO_REPORT, report: reportWith() },
    { ...NO_REPORT, report: reportWith({ ok: false, reasons: ["the broker is down"] }) },
    NO_REPORT,
    { ...NO_REPORT, error: new Error("a slip") },
    { ...NO_REPORT, hasEnded: true },
  ];

  const { ok, reasons } = combineHealth(threads, false, watchWith());

  assert.equal(ok, false);
  assert.deepEqual(reasons, [
    "thread 2: the broker is down",
    "thread 3: not started yet",
    "thread 4: crashed: a slip",
    "thread 5: exited",
  ]);
});

test("after a stop, the group is not ready, although no thread has reported the stop yet", () => {
  const { ok, reasons } = combine([reportWith()], { isStopping: true });

  assert.deepEqual({ ok, reasons }, { ok: false, reasons: ["the threads are stopping"] });
});

test("the group is not alive if one client is not, except during a stop", () => {
  const reports = [reportWith(), reportWith({ alive: false })];

  assert.equal(combine(reports).alive, false);
  assert.equal(combine(reports, { isStopping: true }).alive, true);
});

test("one thread's lost connection and failing companion show, although another is healthy", () => {
  const error = new Error("the store is down");

  const { connected, companion } = combine([
    reportWith({ companion: { error: null } }),
    reportWith({ connected: false, companion: { error } }),
  ]);

  assert.deepEqual({ connected, companion }, { connected: false, companion: { error } });
});

test("one thread's backoff and another's pause show on their queue, although a third works", () => {
  const error = new Error("cannot receive");

  const { state, lastError, paused } = combine([
    reportWith(),
    reportWith({}, { state: "paused", paused: "circuitOpen" }),
    reportWith({}, { state: "backingOff", lastError: error }),
  ]).queues[0]!;

  assert.deepEqual(
    { state, lastError, paused },
    { state: "backingOff", lastError: error, paused: "circuitOpen" },
  );
});

test("a queue adds up its threads' permits, and has none without a shared cap", () => {
  const { shared } = combine([
    reportWith({}, { shared: { running: 2, waiting: 1 } }),
    reportWith({}, { shared: { running: 1, waiting: 4 } }),
  ]).queues[0]!;

  assert.deepEqual(shared, { running: 3, waiting: 5 });
  assert.ok(!("shared" in combine([reportWith()]).queues[0]!));
});

const OLD_WAIT: Stall = { reason: "sharedConcurrency", sinceMs: 1_000 };
const OLD_YIELD: Stall = { reason: "priority", sinceMs: 1_000 };
const OLD_BLOCK: Stall = { reason: "blocked", sinceMs: 1_000 };
const OLD_BUSY: Stall = { reason: "handlersBusy", sinceMs: 1_000 };
const NEW_BUSY: Stall = { reason: "handlersBusy", sinceMs: 9_000 };

for (
  const { what, stalls, silence, expected } of [
    { what: "the oldest stall of its threads", stalls: [NEW_BUSY, OLD_BLOCK], expected: OLD_BLOCK },
    { what: "a wait for permits", stalls: [OLD_WAIT], expected: OLD_WAIT },
    {
      what: "a thread that hangs, although another has waited longer for its permits",
      stalls: [OLD_WAIT, NEW_BUSY],
      expected: NEW_BUSY,
    },
    { what: "a wait for a higher queue", stalls: [OLD_YIELD], expected: OLD_YIELD },
    {
      what: "a thread that hangs, although another has waited longer for a higher queue",
      stalls: [OLD_YIELD, NEW_BUSY],
      expected: NEW_BUSY,
    },
    {
      what: "its threads' silence instead of another reason that they last reported",
      stalls: [OLD_BLOCK],
      silence: NEW_BUSY,
      expected: NEW_BUSY,
    },
    {
      what: "the start of a 'handlersBusy' stall that began before its threads went silent",
      stalls: [OLD_BUSY],
      silence: NEW_BUSY,
      expected: OLD_BUSY,
    },
  ]
) {
  test(`a queue shows ${what}`, () => {
    const reports = stalls.map((stalled) => reportWith({}, { stalled }));

    assert.deepEqual(combine(reports, { silence }).queues[0]!.stalled, expected);
  });
}
