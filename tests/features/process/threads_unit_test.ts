/**
 * Tests how a group of threads (`features/process/threads.ts`) refuses options, reports faults and
 * stops, under `runThreads()` and `runWorker()`. The test plays the threads, by sending the
 * messages of `thread_messages.ts`.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { BabelQueue, type BabelQueueEvent, memory } from "@bq/core";
import { runThreads, runWorker, type ThreadsOptions } from "@bq/core/process";
import { serializeError } from "../../../features/process/thread_messages.ts";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { outcomeOf, reportWith, runUntil, withFakeProcess } from "./fake_process.ts";

const MODULE = "file:///worker.ts";
const LISTENING = { is: "listening" } as const;
const STARTED: BabelQueueEvent = { level: "info", type: "started", queues: ["orders"] };
/** A thread that sends no report after this one stalls its queue within 3 s. */
const LAST_REPORT = { ...reportWith(), stallAfterMs: [["orders", 1_000]] } as const;

function crashWith(message: string) {
  return { is: "failed", error: serializeError(new Error(message)) } as const;
}

for (const [name, value] of Object.entries({ threads: 0, stopTimeoutMs: 0, onEvent: "log" })) {
  test(`runThreads() refuses '${name}: ${value}', and starts no thread`, () =>
    withFakeProcess(({ workers }) => {
      assert.throws(() => runThreads(MODULE, { [name]: value } as ThreadsOptions), {
        code: "invalid_option",
        message: new RegExp(`'${name}'`),
      });
      assert.equal(workers.length, 0);
    }));
}

test("runThreads() throws on a platform without worker threads", () =>
  withFakeProcess(({ modules }) => {
    delete modules["node:worker_threads"];

    assert.throws(() => runThreads(MODULE), { code: "unsupported", message: /worker threads/ });
  }));

test("a fatal error stops the other threads, and runThreads() rejects with the first error", () =>
  withFakeProcess(async ({ workers, clock }) => {
    const threads = outcomeOf(runThreads(MODULE, { threads: 2 }));
    workers[1]!.deliver(LISTENING, reportWith());

    // A crash before the thread's first report is fatal.
    workers[0]!.deliver(crashWith("the cause"));
    await clock.advance(0);
    assert.deepEqual(workers[1]!.posted, [{ is: "stop" }]);
    assert.equal(threads.state, "pending");

    workers[1]!.deliver(crashWith("a consequence"));
    await clock.advance(0);
    assert.equal(threads.error?.message, "the cause");
  }));

test("by default, a thread times out 35 s after a stop, and its unfinished messages are counted", () =>
  withFakeProcess(async ({ workers, clock }) => {
    const events: BabelQueueEvent[] = [];
    const threads = runThreads(MODULE, { threads: 1, onEvent: (event) => events.push(event) });
    workers[0]!.deliver(LISTENING, reportWith({}, { inFlight: 3 }));

    void threads.stop();
    await clock.advance(35_000 - 1);
    assert.deepEqual(events, []);

    await clock.advance(1);
    assert.deepEqual(events, [{ level: "error", type: "shutdownTimedOut", unfinished: 3 }]);
  }));

for (
  const { what, fail } of [
    { what: "throws", fail: () => assert.fail("a broken logger") },
    { what: "rejects", fail: () => Promise.reject(new Error("a broken logger")) },
  ]
) {
  test(`an onEvent that ${what} still receives the later events`, () =>
    withFakeProcess(async ({ workers, clock }) => {
      let callCount = 0;
      const onEvent = (): unknown => (callCount++, fail());
      const threads = outcomeOf(runThreads(MODULE, { threads: 1, onEvent }));

      workers[0]!.deliver({ ...reportWith(), events: [STARTED, STARTED] });
      await clock.advance(0);

      assert.equal(callCount, 2);
      assert.equal(threads.state, "pending");
    }));
}

test("without onEvent, a stall is printed, but its end is not", () =>
  withFakeProcess(async ({ workers, clock, printed }) => {
    void runThreads(MODULE, { threads: 1 });
    workers[0]!.deliver(LAST_REPORT);
    await clock.advance(3_000);

    workers[0]!.deliver(reportWith());
    await clock.advance(1_000);

    assert.deepEqual(printed.map((line) => line.split(":")[0]), ["BabelQueue stalled"]);
  }));

test("onEvent receives a stall, and its end when the threads exit, and nothing is printed", () =>
  withFakeProcess(async ({ workers, clock, printed }) => {
    const types: string[] = [];
    void runThreads(MODULE, { threads: 1, onEvent: ({ type }) => types.push(type) });
    workers[0]!.deliver(LAST_REPORT);
    await clock.advance(3_000);

    workers[0]!.emit("exit", 0);
    await clock.advance(0);

    assert.deepEqual(types, ["stalled", "stallEnded"]);
    assert.deepEqual(printed, []);
  }));

test("monitor's query for a queue's size rejects while no thread is running", () =>
  withFakeProcess(async () => {
    const { watched } = runThreads(MODULE, { threads: 1 });

    await assert.rejects((watched as BabelQueue).size("orders"), /no thread is running/);
  }));

/** Calls `runWorker` with two threads and one service. */
function startWorker(shutdownTimeoutMs: number) {
  // `runWorker` refuses threads on a transport with the name "memory".
  const transport = { ...memory(), name: "broker" };
  const bq = new BabelQueue(transport, { deadLetter: true, shutdownTimeoutMs, onEvent() {} });
  bq.handle(URN, () => {});
  const stop = new AbortController();
  const serviceEnd = Promise.withResolvers<void>();
  const worker = outcomeOf(runWorker(bq, {
    threads: { module: MODULE, count: 2 },
    services: [{ run: () => serviceEnd.promise }],
    signal: stop.signal,
  }));
  return { worker, stop, serviceEnd };
}

test("runWorker() gives a thread 5 s more than shutdownTimeoutMs for its cleanup", () =>
  withFakeProcess(async ({ workers, clock }) => {
    const { worker, stop, serviceEnd } = startWorker(1_000);
    await clock.advance(0);

    stop.abort();
    serviceEnd.resolve();
    await clock.advance(1_000 + 5_000 - 1);
    assert.deepEqual(workers.map(({ isTerminated }) => isTerminated), [false, false]);

    await clock.advance(1);
    await runUntil(clock, () => worker.state !== "pending");
    assert.equal(worker.state, "resolved");
  }));

test("runWorker() rejects with a thread's error, even if a service fails while the others stop", () =>
  withFakeProcess(async ({ workers, clock }) => {
    const { worker, serviceEnd } = startWorker(1_000);
    await clock.advance(0);

    workers[0]!.deliver(crashWith("the cause"));
    await clock.advance(0);
    serviceEnd.reject(new Error("a consequence"));
    await clock.advance(0);
    workers[1]!.emit("exit", 0);
    await runUntil(clock, () => worker.state !== "pending");

    assert.equal(worker.error?.message, "the cause");
  }));
