/**
 * Tests when `runWorker()` ends its process (`features/process/safety_nets.ts`), with a fake
 * process and clock. A worker is _in charge_ of the process if it has no option `signal`.
 *
 * The module remembers that a worker was in charge, so this file must not share a process with the
 * unit tests.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { EventEmitter } from "node:events";
import { BabelQueue, memory } from "@bq/core";
import { runWorker } from "@bq/core/process";
import { WorkerShutdown } from "../../../features/process/worker_shutdown.ts";
import { URN } from "../../fixtures/client.ts";
import { test } from "../../fixtures/harness.ts";
import { outcomeOf, runUntil, withFakeProcess } from "./fake_process.ts";

type SafetyNets = typeof import("../../../features/process/safety_nets.ts");

const SHUTDOWN_TIMEOUT_MS = 30_000;
/** The services and the client have 10 s more than the handlers. */
const STOP_DEADLINE_MS = SHUTDOWN_TIMEOUT_MS + 10_000;
/** A process that is still running this long after its last worker is ended. */
const LINGER_MS = 5_000;

/** Loads a copy of the module that has seen no worker. Returns a function that starts a worker. */
async function loadSafetyNets() {
  const specifier = `../../../features/process/safety_nets.ts?${crypto.randomUUID()}`;
  const { guardProcess }: SafetyNets = await import(specifier);
  return ({ isInCharge }: { isInCharge: boolean }) => {
    const shutdown = new WorkerShutdown();
    return { shutdown, finish: guardProcess(shutdown, SHUTDOWN_TIMEOUT_MS, isInCharge) };
  };
}

test("a stop that hangs exits with 1, and shows the error that began it", () =>
  withFakeProcess(async (process) => {
    const startWorker = await loadSafetyNets();
    startWorker({ isInCharge: true }).shutdown.fail(new Error("no certificate"));

    await process.clock.advance(STOP_DEADLINE_MS - 1);
    assert.equal(process.hasExited, false);

    await process.clock.advance(1);
    assert.equal(process.hasExited, true);
    assert.equal(process.exitCode, 1);
    assert.match(process.printed.join(), /after the stop, which followed Error: no certificate/);
  }));

for (
  const { length, printedLength } of [
    { length: 20_000, printedLength: 20_000 },
    // The final `…` counts towards the limit of 20,000 characters.
    { length: 1_000_000, printedLength: 20_000 - 1 },
  ]
) {
  test(`a crash report has ${printedLength} of a message's ${length} characters, the stack and the cause`, () =>
    withFakeProcess(async (process) => {
      const events = new EventEmitter();
      Object.assign(process, { on: events.on.bind(events), listenerCount: () => 0 });
      const startWorker = await loadSafetyNets();
      startWorker({ isInCharge: true });

      const cause = new Error("status 502");
      events.emit("uncaughtException", new Error("x".repeat(length), { cause }));

      const report = process.printed.join();
      assert.equal(/^error: Error: (x*)/.exec(report)?.[1]?.length, printedLength);
      assert.match(report, /\n +at .*safety_nets_test/);
      assert.match(report, /\n +Caused by: Error: status 502$/);
      assert.equal(process.exitCode, 1);
    }));
}

test("a worker that starts after another has stopped is not ended by that worker's timers", () =>
  withFakeProcess(async (process) => {
    const startWorker = await loadSafetyNets();
    const first = startWorker({ isInCharge: true });
    first.shutdown.request();
    first.finish();
    await process.clock.advance(LINGER_MS - 1);

    startWorker({ isInCharge: true });
    await process.clock.advance(STOP_DEADLINE_MS);

    assert.equal(process.hasExited, false);
  }));

test("a worker that is not in charge never ends the process, during a slow stop or after it", () =>
  withFakeProcess(async (process) => {
    const startWorker = await loadSafetyNets();
    const { shutdown, finish } = startWorker({ isInCharge: false });

    shutdown.fail(new Error("no certificate"));
    await process.clock.advance(STOP_DEADLINE_MS);
    finish();
    await process.clock.advance(LINGER_MS);

    assert.equal(process.hasExited, false);
    assert.equal(process.exitCode, undefined);
  }));

test("after runWorker(), signals are caught for another 500 ms, and then end the process again", () =>
  withFakeProcess(async ({ signals, clock }) => {
    const bq = new BabelQueue(memory(), { deadLetter: true, onEvent() {} }).handle(URN, () => {});
    const worker = outcomeOf(runWorker(bq));
    await clock.advance(0);

    signals.emit("SIGTERM");
    await runUntil(clock, () => worker.state === "resolved");
    await clock.advance(500 - 1);
    assert.deepEqual(signals.eventNames(), ["SIGINT", "SIGTERM"]);

    await clock.advance(1);
    assert.deepEqual(signals.eventNames(), []);
  }));
