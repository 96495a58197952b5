/**
 * Sends signals to its own process and prints the state of `shutdownSignal()`, for
 * `shutdown_signal_test.ts`. The first argument selects the scenario. It needs its own process,
 * because test runners exit on SIGINT.
 *
 * @module
 */

import process from "node:process";
import { BabelQueue, memory } from "@bq/core";
import { shutdownSignal, type ShutdownSignals } from "@bq/core/process";
import { recorder } from "@bq/core/testing";
import { systemClock } from "@bq/core/codec";

const pause = (): Promise<void> => systemClock.sleep(5);

async function waitUntil(check: () => boolean): Promise<void> {
  while (!check()) await pause();
}

/**
 * Signals this process. It waits between signals, because `shutdownSignal()` ignores a signal
 * within 500 ms of the previous one as a duplicate.
 */
async function signalSelf(name: string): Promise<void> {
  if (hasSent) await systemClock.sleep(700);
  hasSent = true;
  process.kill(process.pid, name);
}
let hasSent = false;

function printState({ stop, force }: ShutdownSignals): void {
  console.log(`stop=${stop.aborted} force=${force.aborted}`);
}

/**
 * Sends each signal and prints the state. The first aborts `stop`, the second aborts `force`, and a
 * third terminates the process.
 */
async function send(names: readonly string[]): Promise<void> {
  const signals = shutdownSignal();
  printState(signals);
  for (const [index, name] of names.entries()) {
    await signalSelf(name);
    await waitUntil(() =>
      index === 0 ? signals.stop.aborted : index === 1 && signals.force.aborted
    );
    printState(signals);
  }
}

/** A disposed listener misses the signal, while another listener still receives it. */
async function dispose(): Promise<void> {
  const disposed = shutdownSignal();
  const listening = shutdownSignal();
  disposed.dispose();
  disposed.dispose();
  await signalSelf("SIGTERM");
  await waitUntil(() => listening.stop.aborted);
  printState(disposed);
  printState(listening);
  listening.dispose();
}

/** The first signal lets running handlers finish. The second requeues the unfinished message. */
async function work(): Promise<void> {
  const { stop, force, dispose } = shutdownSignal();
  const seen = recorder();
  const transport = memory();
  const bq = new BabelQueue(transport, { deadLetter: true, onEvent: seen, concurrency: 2 });
  const { promise, resolve } = Promise.withResolvers<void>();
  let started = 0;
  bq.handle("urn:babel:a", ({ hangs }) => {
    started++;
    return hangs ? new Promise(() => {}) : promise;
  });
  for (const hangs of [true, false, false]) await bq.publish("urn:babel:a", { hangs });
  const running = bq.run({ signal: stop, forceSignal: force });
  await waitUntil(() => started === 2);
  await signalSelf("SIGTERM");
  await waitUntil(() => stop.aborted);
  resolve();
  await seen.waitFor("handled");
  console.log(`in flight: ${bq.health().queues[0]?.inFlight}`);
  await signalSelf("SIGINT");
  await running;
  const { ready, inFlight } = await transport.size("default");
  console.log(`ready: ${ready}, in flight: ${inFlight}, returned: ${seen.of("returned").length}`);
  await bq.close();
  dispose();
}

/** Simulates one Ctrl-C that a task runner forwards as a second signal. */
async function echo(): Promise<void> {
  const signals = shutdownSignal();
  const bq = new BabelQueue(memory(), { deadLetter: true });
  // Freeze the time, so that the second signal counts as a duplicate even on a slow machine.
  const nowMs = performance.now();
  performance.now = () => nowMs;
  let sigtermCount = 0;
  process.on("SIGTERM", () => sigtermCount++);
  signals.stop.addEventListener("abort", () => process.kill(process.pid, "SIGTERM"));
  bq.handle("urn:babel:a", async () => {
    await signalSelf("SIGINT");
    await waitUntil(() => sigtermCount > 0);
    await pause();
  });
  await bq.publish("urn:babel:a", {});
  await bq.run({ signal: signals.stop, forceSignal: signals.force });
  printState(signals);
  process.exit(0);
}

const [scenario, ...rest] = process.argv.slice(2);
if (scenario === "send") await send(rest);
else if (scenario === "dispose") await dispose();
else if (scenario === "work") await work();
else if (scenario === "echo") await echo();
else if (scenario === "listen") shutdownSignal();
