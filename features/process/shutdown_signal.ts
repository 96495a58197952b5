/**
 * Turns SIGINT and SIGTERM into `AbortSignal`s that stop a worker, first gracefully, then by force.
 *
 * @module
 */

import { systemClock } from "../../core/clock.ts";
import { ON_RUN } from "../../runtime/api/stop_signal.ts";
import type { BabelQueue } from "../../runtime/babel_queue.ts";
import { connectToParent } from "./in_thread.ts";
import { globalProcess, isUnderBunWatch, processSignals, setUnrefTimeout } from "./platform.ts";

/** Two signals for `run`: one for a graceful stop, and one for a forced stop. */
export interface ShutdownSignals {
  /** Aborted by the first SIGINT or SIGTERM. */
  readonly stop: AbortSignal;
  /** Aborted by a second signal that arrives at least half a second after the first. */
  readonly force: AbortSignal;
  /** Stops listening, which restores the platform's default handling of the signals. */
  dispose(): void;
}

/**
 * A task runner forwards the signal that the terminal has already sent to this process. A signal
 * within this time of the previous one is ignored as such a duplicate.
 */
export const DUPLICATE_SIGNAL_MS = 500;

/**
 * Listens for SIGINT and SIGTERM on Deno, Bun and Node. The first signal aborts `stop`, the second
 * aborts `force`, and a third ends the process. In a thread of {@linkcode runThreads}, the signals
 * come from the parent. On Bun and Node, listening does not by itself keep the process alive.
 *
 * A signal that follows another within half a second is ignored, because `bun run`, `deno task` and
 * `--watch` repeat signals. After Ctrl-C, it prints how many messages are still being handled.
 *
 * @returns The two abort signals, and a function that stops listening.
 * @throws {Error} if process signals are unavailable, for instance in a browser, or in a Bun or
 *   Node worker thread that `runThreads` did not start.
 *
 * @example Stop gracefully on the first signal, and immediately on the second
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { shutdownSignal } from "@bq/core/process";
 *
 * const bq = new BabelQueue(memory());
 * bq.handle("urn:babel:orders:created", () => {});
 * const { stop, force, dispose } = shutdownSignal();
 * const running = bq.run({ signal: stop, forceSignal: force });
 * await bq.close(); // here; in a service the signal does it
 * await running;
 * dispose();
 * ```
 */
export function shutdownSignal(): ShutdownSignals {
  const [stop, force] = [new AbortController(), new AbortController()];
  const parent = connectToParent();
  if (parent !== undefined) {
    // `run` passes its client to the signal's `ON_RUN` hook, so the thread can report on it.
    const stopSignal = Object.assign(stop.signal, {
      [ON_RUN]: (client: BabelQueue) => parent.watch(client),
    });
    return { stop: stopSignal, force: force.signal, dispose: parent.listen(stop, force) };
  }
  const healthSources: Set<HealthSource> = new Set();
  const osSignals = processSignals();
  let lastSignalAtMs = -Infinity;
  const listeners = osSignals.names.map((name) => (): void => {
    if (systemClock.elapsed() - lastSignalAtMs < DUPLICATE_SIGNAL_MS) return;
    lastSignalAtMs = systemClock.elapsed();
    if (stop.signal.aborted) {
      // Stop listening, so that a third signal ends the process. Wait first, because a duplicate of
      // the second signal may still arrive.
      setUnrefTimeout(DUPLICATE_SIGNAL_MS, dispose);
      return force.abort();
    }
    stop.abort();
    if (name === "SIGINT") printInFlightMessages(healthSources);
  });
  const dispose = (): void => {
    osSignals.names.forEach((name, index) => osSignals.remove(name, listeners[index]!));
    if (isUnderBunWatch() && !stop.signal.aborted) globalProcess()!.off("beforeExit", onProgramEnd);
  };
  // `bun --watch` keeps the process alive after the program has finished, but no longer runs the
  // unreferenced timers that call `dispose`. The listeners would then swallow every Ctrl-C.
  let hasEndedOnce = false;
  const onProgramEnd = (): void => {
    if (!stop.signal.aborted) return dispose();
    if (hasEndedOnce) globalProcess()!.exit();
    // Let the application's own `beforeExit` listeners finish. The timer causes a second event.
    hasEndedOnce = true;
    void systemClock.sleep(1);
  };
  osSignals.names.forEach((name, index) => osSignals.add(name, listeners[index]!));
  if (isUnderBunWatch()) globalProcess()!.on("beforeExit", onProgramEnd);
  warnOfHotReload();
  const stopSignal = Object.assign(stop.signal, {
    [ON_RUN]: (client: HealthSource) => healthSources.add(client),
  });
  return { stop: stopSignal, force: force.signal, dispose };
}

/** What the `stop` signal was passed to: a client, or the threads of `runThreads`. */
type HealthSource = Pick<BabelQueue, "health">;

function printInFlightMessages(healthSources: ReadonlySet<HealthSource>): void {
  const busyQueues = [...healthSources].flatMap((client) => client.health().queues).filter((
    { inFlight },
  ) => inFlight > 0);
  if (busyQueues.length === 0) return;
  const summary = busyQueues.map(({ queue, inFlight }) => `${inFlight} on '${queue}'`).join(", ");
  console.warn(
    `BabelQueue is waiting for messages to finish before it stops: ${summary}. ` +
      "Press Ctrl-C again to requeue them immediately.",
  );
}

/** `bun --hot` reloads a module only after its top level ends, and never stops the old worker. */
function warnOfHotReload(): void {
  if (!globalProcess()?.execArgv?.includes("--hot")) return;
  console.warn(
    "BabelQueue: under 'bun --hot' a worker keeps its old handlers; use 'bun --watch'",
  );
}
