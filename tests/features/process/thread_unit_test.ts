/**
 * Tests how the parent supervises one thread (`features/process/thread.ts`): when it restarts the
 * thread, gives up on it or terminates it.
 *
 * The test plays the thread, by sending the messages of `thread_messages.ts`. `LOADED` means that
 * the module's top level has finished, and `LISTENING` that it can receive a stop request.
 *
 * @module
 * @level unit
 */

import assert from "node:assert/strict";
import { workerThreads } from "../../../features/process/platform.ts";
import { Thread, type ThreadSetup } from "../../../features/process/thread.ts";
import { type FromThread, serializeError } from "../../../features/process/thread_messages.ts";
import { test } from "../../fixtures/harness.ts";
import { type FakeProcess, outcomeOf, reportWith, withFakeProcess } from "./fake_process.ts";

const LISTENING = { is: "listening" } as const;
const LOADED = { is: "loaded" } as const;
const STOP_TIMEOUT_MS = 35_000;
/** The time that a thread has to exit by itself, after its work is done, a crash or a forced stop. */
const EXIT_GRACE_MS = 2_000;
/** The time that a thread of `runWorker` has to start its worker, after `LOADED`. */
const LATE_START_MS = 30_000;

function crashWith(fields: object = {}): FromThread {
  return { is: "failed", error: serializeError(Object.assign(new Error("a slip"), fields)) };
}

/** Starts a thread. `worker` is its first native thread, and `run` is the outcome of `run()`. */
function startThread({ workers }: FakeProcess, setup: Partial<ThreadSetup> = {}) {
  const [stop, force] = [new AbortController(), new AbortController()];
  const seen = { crashes: [] as string[], backOffsMs: [] as number[], stopTimeouts: 0 };
  const thread = new Thread({
    platform: workerThreads()!,
    module: "file:///worker.ts",
    stop: stop.signal,
    force: force.signal,
    stopTimeoutMs: STOP_TIMEOUT_MS,
    onReport() {},
    onCrash({ message }, backOffMs) {
      seen.crashes.push(message);
      seen.backOffsMs.push(backOffMs);
    },
    onStopTimeout: () => void seen.stopTimeouts++,
    ...setup,
  });
  const run = outcomeOf(thread.run());
  return { thread, run, worker: workers[0]!, seen, stop, force };
}

for (const state of ["working", "stopping"] as const) {
  test(`a stop waits for a client that is ${state}, even if the module did not await run()`, () =>
    withFakeProcess(async (process) => {
      const { worker, run, seen, stop } = startThread(process);
      worker.deliver(LISTENING, LOADED, reportWith({ state }));

      stop.abort();
      await process.clock.advance(STOP_TIMEOUT_MS - EXIT_GRACE_MS - 1);
      assert.deepEqual(worker.posted, [{ is: "stop" }]);
      assert.equal(worker.isTerminated, false);

      // The handlers finish, but something else keeps the thread alive.
      worker.deliver(reportWith({ state: "idle" }));
      await process.clock.advance(EXIT_GRACE_MS);
      assert.equal(worker.isTerminated, true);
      assert.equal(run.state, "resolved");
      assert.equal(seen.stopTimeouts, 0);
    }));
}

test("a stop waits for a working client whose first report arrives after the stop", () =>
  withFakeProcess(async (process) => {
    const { worker, stop } = startThread(process);
    worker.deliver(LISTENING, LOADED);

    stop.abort();
    worker.deliver(reportWith({ state: "working" }));
    await process.clock.advance(2 * EXIT_GRACE_MS);
    assert.equal(worker.isTerminated, false);

    worker.deliver(reportWith({ state: "idle" }));
    await process.clock.advance(EXIT_GRACE_MS);
    assert.equal(worker.isTerminated, true);
  }));

test("a stop waits until stopTimeoutMs for a module that is still cleaning up after run()", () =>
  withFakeProcess(async (process) => {
    const { worker, seen, stop } = startThread(process);
    worker.deliver(LISTENING, reportWith({ state: "closed" }));

    stop.abort();
    await process.clock.advance(STOP_TIMEOUT_MS - 1);
    assert.equal(worker.isTerminated, false);

    await process.clock.advance(1);
    assert.equal(worker.isTerminated, true);
    assert.equal(seen.stopTimeouts, 1);
  }));

test("a thread that ignores a forced stop is terminated after 2 s, and reported", () =>
  withFakeProcess(async (process) => {
    const { worker, seen, stop, force } = startThread(process);
    worker.deliver(LISTENING, reportWith());

    stop.abort();
    force.abort();
    await process.clock.advance(EXIT_GRACE_MS);

    assert.deepEqual(worker.posted, [{ is: "stop" }, { is: "force" }]);
    assert.equal(worker.isTerminated, true);
    assert.equal(seen.stopTimeouts, 1);
  }));

test("a thread that exits in time is not reported later as timed out", () =>
  withFakeProcess(async (process) => {
    const { worker, seen, stop } = startThread(process);
    stop.abort();
    worker.emit("exit", 0);

    await process.clock.advance(STOP_TIMEOUT_MS);

    assert.equal(seen.stopTimeouts, 0);
  }));

test("a thread whose terminate() rejects still ends without an error", () =>
  withFakeProcess(async (process) => {
    const { worker, run } = startThread(process);
    worker.terminate = () => Promise.reject(new Error("already gone"));

    worker.emit("exit", 0);
    await process.clock.advance(0);

    assert.equal(run.state, "resolved");
  }));

test("a stopTimeoutMs that is too long for setTimeout does not expire immediately", () =>
  withFakeProcess(async (process) => {
    const { worker, stop } = startThread(process, { stopTimeoutMs: 2 ** 31 });

    stop.abort();
    await process.clock.advance(60_000);

    assert.equal(worker.isTerminated, false);
  }));

test("a thread of runWorker() that stays alive but never starts its worker fails after 30 s", () =>
  withFakeProcess(async (process) => {
    const { worker, run } = startThread(process, { isForRunWorker: true });
    worker.deliver(LOADED);

    await process.clock.advance(LATE_START_MS - 1);
    assert.equal(run.state, "pending");

    await process.clock.advance(1);
    assert.match(String(run.error), /a thread did not call runWorker\(\)/);
    assert.equal(worker.isTerminated, true);
  }));

test("a thread of runWorker() may start its worker after its top level has finished", () =>
  withFakeProcess(async (process) => {
    const { worker, run } = startThread(process, { isForRunWorker: true });
    worker.deliver(LOADED);
    await process.clock.advance(LATE_START_MS - 1);

    worker.deliver(LISTENING, reportWith());
    await process.clock.advance(LATE_START_MS);

    assert.equal(run.state, "pending");
    assert.equal(worker.isTerminated, false);
  }));

test("a thread of runThreads() has no deadline for starting a worker", () =>
  withFakeProcess(async (process) => {
    const { worker, run } = startThread(process);
    worker.deliver(LOADED);

    await process.clock.advance(2 * LATE_START_MS);

    assert.equal(run.state, "pending");
  }));

test("a thread of runWorker() that has worked, and exits without a stop, is a fatal error", () =>
  withFakeProcess(async (process) => {
    const { worker, run } = startThread(process, { isForRunWorker: true });
    worker.deliver(LISTENING, reportWith());

    worker.emit("exit", 0);
    await process.clock.advance(0);

    assert.match(String(run.error), /a thread has ended, although it was not stopped/);
  }));

for (
  const { what, event, value, message } of [
    { what: "an error event", event: "error", value: new Error("no memory"), message: "no memory" },
    { what: "exit code 3", event: "exit", value: 3, message: "the thread exited with code 3" },
    {
      what: "a connection error that is not fatal",
      event: "message",
      value: crashWith({ code: "connection" }),
      message: "a slip",
    },
    {
      what: "another library's fatal error",
      event: "message",
      value: crashWith({ code: "PROTOCOL_CONNECTION_LOST", fatal: true }),
      message: "a slip",
    },
  ]
) {
  test(`a thread is restarted after ${what}`, () =>
    withFakeProcess(async (process) => {
      const { worker, seen } = startThread(process);
      worker.deliver(reportWith());

      if (event === "message") worker.deliver(value as FromThread);
      else worker.emit(event, value);
      // The first backoff is at most 100 ms.
      await process.clock.advance(100);

      assert.deepEqual(seen.crashes, [message]);
      assert.equal(process.workers.length, 2);
    }));
}

for (const code of ["invalid_option", "duplicate_handler", "unsupported"]) {
  test(`a crash with the code '${code}' is fatal, even if the thread has worked before`, () =>
    withFakeProcess(async (process) => {
      const { worker, run } = startThread(process);

      worker.deliver(reportWith(), crashWith({ code }));
      await process.clock.advance(0);

      assert.equal(run.state, "rejected");
      assert.equal(Object(run.error).code, code);
    }));
}

test("a crashed thread that does not exit is terminated after 2 s, with its first error", () =>
  withFakeProcess(async (process) => {
    const { worker, seen } = startThread(process);
    worker.deliver(reportWith());

    worker.emit("message", crashWith());
    worker.emit("message", crashWith({ message: "an exit listener has thrown" }));
    await process.clock.advance(EXIT_GRACE_MS - 1);
    assert.equal(worker.isTerminated, false);

    await process.clock.advance(1);
    assert.equal(worker.isTerminated, true);
    assert.deepEqual(seen.crashes, ["a slip"]);
  }));

test("a stop that times out while a crashed thread exits reports only the crash", () =>
  withFakeProcess(async (process) => {
    const { worker, run, seen, stop } = startThread(process);
    stop.abort();
    await process.clock.advance(STOP_TIMEOUT_MS - 1);

    worker.emit("message", crashWith());
    await process.clock.advance(1);

    assert.equal(run.error?.message, "a slip");
    assert.equal(seen.stopTimeouts, 0);
  }));

test("a crash during a stop rejects, and announces no restart", () =>
  withFakeProcess(async (process) => {
    const { worker, run, seen, stop } = startThread(process);
    stop.abort();

    worker.deliver(reportWith(), crashWith());
    await process.clock.advance(0);

    assert.equal(run.error?.message, "a slip");
    assert.deepEqual(seen.crashes, []);
  }));

test("a stop during the backoff resolves immediately, without a restart", () =>
  withFakeProcess(async (process) => {
    const { worker, run, stop } = startThread(process);
    worker.deliver(reportWith(), crashWith());
    await process.clock.advance(0);

    stop.abort();
    await process.clock.advance(0);

    assert.equal(run.state, "resolved");
    assert.equal(process.workers.length, 1);
  }));

test("the backoff grows with each crash, and starts again after a minute without one", () =>
  withFakeProcess(async (process) => {
    const { seen } = startThread(process);

    for (const uptimeMs of [1_000, 1_000, 59_000, 60_000]) {
      await process.clock.advance(uptimeMs);
      process.workers.at(-1)!.deliver(reportWith(), crashWith());
      await process.clock.advance(0);
      await process.clock.advance(seen.backOffsMs.at(-1)!);
    }

    // The backoff doubles from 100 ms, and jitter takes off less than half.
    const limitsMs = seen.backOffsMs.map((ms) => [100, 200, 400].find((limitMs) => ms <= limitMs));
    assert.deepEqual(limitsMs, [100, 200, 400, 100]);
  }));

test("a crash's error is cleared by a report of the new thread, but not of the crashed one", () =>
  withFakeProcess(async (process) => {
    const { thread, worker } = startThread(process);
    worker.deliver(reportWith(), crashWith());
    await process.clock.advance(100);

    worker.deliver(reportWith());
    assert.equal(thread.error?.message, "a slip");
    assert.equal(thread.report, undefined);

    process.workers[1]!.deliver(reportWith());
    assert.equal(thread.error, undefined);
  }));

test("size() rejects with the error that the thread answers", () =>
  withFakeProcess(async (process) => {
    const { thread, worker } = startThread(process);
    const size = outcomeOf(thread.size("orders", {}));

    worker.deliver({ is: "size", id: 0, error: serializeError(new Error("no such queue")) });
    await process.clock.advance(0);

    assert.equal(size.error?.message, "no such queue");
  }));

test("size() rejects if the thread exits before it answers", () =>
  withFakeProcess(async (process) => {
    const { thread, worker } = startThread(process);
    const size = outcomeOf(thread.size("orders", {}));

    worker.emit("exit", 0);
    await process.clock.advance(0);

    assert.match(String(size.error), /the thread has exited/);
  }));
