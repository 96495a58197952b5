/**
 * Runs a worker module on several threads. Each `Thread` supervises one of them. This module shares
 * the stop signals among them, and combines their health and events so that `monitor`, which serves
 * health probes and metrics, can treat the group as one client.
 *
 * @module
 */

import { systemClock } from "../../core/clock.ts";
import { BabelQueueError } from "../../core/errors.ts";
import { catchRejection, orUndefined } from "../../core/thrown.ts";
import {
  abortSignal,
  callable,
  checkOptions,
  duration,
  integer,
  refuseOption,
} from "../../internal/util/option_checks.ts";
import { combineSignals } from "../../internal/util/timeouts.ts";
import { printToConsole } from "../../runtime/api/events.ts";
import { announceRun } from "../../runtime/api/stop_signal.ts";
import type { BabelQueueEvent, HandlerContext, Health, Plugin } from "../../runtime/mod.ts";
import { combineHealth } from "./joined_health.ts";
import { workerThreads } from "./platform.ts";
import { shutdownSignal } from "./shutdown_signal.ts";
import { SilenceWatch } from "./silence_watch.ts";
import { Thread } from "./thread.ts";
import type { Report } from "./thread_messages.ts";

/** Options of {@linkcode runThreads}. */
export interface ThreadsOptions {
  /**
   * The number of threads.
   *
   * @default {the number of cores}
   */
  readonly threads?: number;
  /**
   * Stops the threads gracefully. If omitted, `runThreads` listens for process signals.
   *
   * @default {the first SIGINT or SIGTERM}
   */
  readonly signal?: AbortSignal;
  /**
   * Stops the threads immediately, and requeues the messages of running handlers.
   *
   * @default {the second one}
   */
  readonly forceSignal?: AbortSignal;
  /**
   * How long a thread may keep running after a stop before it is terminated, in milliseconds. Keep
   * it above the `shutdownTimeoutMs` of the threads' clients.
   *
   * @default {35000}
   */
  readonly stopTimeoutMs?: number;
  /**
   * Receives the events of all threads, each with its thread's number, starting at 1. An error in
   * an event keeps its name, message, stack and code, but not its class.
   *
   * @default {undefined}
   */
  readonly onEvent?: (event: BabelQueueEvent, thread: number) => void;
}

/**
 * The running threads. The promise resolves when all have exited, and rejects with the cause of a
 * fatal error. You can pass it to `monitor`.
 */
export interface Threads extends Promise<void> {
  /**
   * Returns the combined health of all threads, at most a second old unless a thread is blocked.
   * The counts of each queue are summed.
   */
  health(): Health;
  /** Stops the threads gracefully, and waits until they have exited. */
  stop(): Promise<void>;
  /**
   * The stand-in for a client that `monitor` uses.
   *
   * @internal
   */
  readonly watched: object;
}

const OPTION_CHECKS = {
  threads: integer(1),
  signal: abortSignal,
  forceSignal: abortSignal,
  stopTimeoutMs: duration(1),
  onEvent: callable,
};

/**
 * Runs a worker module on several threads, on Deno, Bun and Node. The module is an ordinary worker
 * program that passes the `stop` signal from {@linkcode shutdownSignal} to `run`. Each thread has
 * its own client and connection.
 *
 * A thread that crashes is restarted with backoff. An error that a restart cannot fix stops all
 * threads: a fatal broker error, an invalid option, or any error before the first `run`.
 *
 * If all threads of a queue block their event loops for `stallAfterMs`, the parent reports a
 * `handlersBusy` stall, even if the queue is empty. `/live` then fails after `maxStallMs`, if you
 * set it.
 *
 * With `bun build --compile`, add the module as a second entry point.
 *
 * @param module The module's URL, such as `new URL("./worker.ts", import.meta.url)`.
 * @param options The number of threads, the stop signals, and an event listener.
 * @returns A promise that resolves when all threads have exited, with `health()` and `stop()`.
 * @throws {BabelQueueError} `invalid_option` for an invalid option; `unsupported` on a platform
 *   without threads.
 *
 * @example A worker on every core, with one set of probes
 * ```ts ignore
 * import { monitor } from "@bq/core";
 * import { runThreads } from "@bq/core/process";
 *
 * const threads = runThreads(new URL("./worker.ts", import.meta.url));
 * const server = Deno.serve({ port: 9464 }, monitor(threads));
 * await threads;
 * await server.shutdown();
 * ```
 */
export function runThreads(module: URL | string, options: ThreadsOptions = {}): Threads {
  return startThreads(module, options);
}

/** How `runWorker` follows its threads. */
interface ThreadsOwner {
  /** Receives the events that arise in the parent, which would otherwise be printed. */
  emit(event: BabelQueueEvent): void;
  /** Called as soon as a thread has failed for good, while the others are still stopping. */
  onFatalError(error: unknown): void;
}

/** Implements `runThreads`. Only `runWorker` passes `owner`. */
export function startThreads(
  module: URL | string,
  options: ThreadsOptions,
  owner?: ThreadsOwner,
): Threads {
  if (!URL.canParse(String(module))) {
    refuseOption("module", module, `a URL, such as new URL("./worker.ts", import.meta.url)`);
  }
  const checked = checkOptions(options, OPTION_CHECKS);
  const platform = workerThreads();
  if (platform === undefined) {
    throw new BabelQueueError(
      "unsupported",
      "Cannot run threads: this platform does not support worker threads",
    );
  }
  const {
    threads: threadCount = globalThis.navigator?.hardwareConcurrency ?? 1,
    stopTimeoutMs = 35_000,
    onEvent,
  } = checked;
  const processSignals = checked.signal === undefined ? shutdownSignal() : undefined;
  const stopController = new AbortController();
  const force = combineSignals([checked.forceSignal, processSignals?.force]);
  const stop = combineSignals([
    checked.signal,
    processSignals?.stop,
    stopController.signal,
    force.signal,
  ]);
  // The plugins that `monitor` installs on the stand-in client.
  const monitorPlugins: Plugin[] = [];
  const emit = (event: BabelQueueEvent, threadNumber: number): void => {
    // `orUndefined` swallows a listener's error, so that the other listeners still run.
    for (const plugin of monitorPlugins) orUndefined(() => plugin.event?.(event));
    orUndefined(() => catchRejection("runThreads onEvent", onEvent?.(event, threadNumber)));
  };
  // For events that arise in the parent. The threads print their own warnings.
  const warnAndEmit = (event: BabelQueueEvent, threadNumber: number): void => {
    if (owner) owner.emit(event);
    else if (onEvent === undefined && event.level !== "info") printToConsole(event);
    emit(event, threadNumber);
  };
  const threads = Array.from({ length: threadCount }, (_, index) =>
    new Thread({
      platform,
      module: String(module),
      isForRunWorker: owner !== undefined,
      stop: stop.signal,
      force: force.signal,
      stopTimeoutMs,
      onReport({ events, starts }): void {
        // Replay the thread's handler starts and events for the metrics plugin of `monitor`.
        for (const plugin of monitorPlugins) {
          for (const start of starts) {
            plugin.handle?.(fakeHandlerContext(start), () => Promise.resolve());
          }
        }
        for (const event of events) {
          emit(event, index + 1);
        }
      },
      onCrash: (error, backOffMs) =>
        warnAndEmit(
          { level: "error", type: "threadDied", thread: index + 1, error, backOffMs },
          index + 1,
        ),
      onStopTimeout: () =>
        warnAndEmit({
          level: "error",
          type: "shutdownTimedOut",
          unfinished: countInFlight(threads[index]!.report),
        }, index + 1),
    }));
  const silenceWatch = new SilenceWatch(threads, systemClock, warnAndEmit);
  silenceWatch.start();
  let firstFailure: { readonly error: unknown } | undefined;
  const onFatalError = (error: unknown): void => {
    firstFailure ??= { error };
    owner?.onFatalError(error);
    stopController.abort();
  };
  const allThreadsEnded = Promise.all(threads.map((thread) => thread.run().catch(onFatalError)))
    .then(() => {
      // Remove the listeners that `combineSignals` added to the source signals.
      for (const { end } of [stop, force]) end();
      processSignals?.dispose();
      silenceWatch.stop();
      if (firstFailure) throw firstFailure.error;
    });
  const health = (): Health => combineHealth(threads, stop.signal.aborted, silenceWatch);
  // Let a `shutdownSignal` print the threads' in-flight messages after Ctrl-C.
  announceRun(checked.signal ?? processSignals?.stop, { health });
  return Object.assign(allThreadsEnded, {
    health,
    stop(): Promise<void> {
      stopController.abort();
      return allThreadsEnded;
    },
    watched: createClientStandIn(threads, health, monitorPlugins, warnAndEmit),
  });
}

function countInFlight(report: Report | undefined): number {
  return report?.healths.flatMap(({ queues }) => queues).reduce(
    (sum, { inFlight }) => sum + inFlight,
    0,
  ) ?? 0;
}

/** Fakes a handler context with only the fields that the metrics plugin reads. */
function fakeHandlerContext({ queue, waitedMs }: Report["starts"][number]): HandlerContext {
  return {
    queue,
    attempt: 1,
    envelope: { meta: { created_at: systemClock.now() - waitedMs } },
  } as unknown as HandlerContext;
}

/** Builds the stand-in client for `monitor`. Queries go to the first thread that has a report. */
function createClientStandIn(
  threads: readonly Thread[],
  health: () => Health,
  monitorPlugins: Plugin[],
  warnAndEmit: (event: BabelQueueEvent, threadNumber: number) => void,
): object {
  const runningThread = (): Thread | undefined =>
    threads.find(({ report }) => report !== undefined);
  return {
    health,
    use: (plugin: Plugin) => monitorPlugins.push(plugin),
    size: (queue: string, options: object = {}) =>
      runningThread()?.size(queue, options) ??
        Promise.reject(new Error("Cannot get the queue's size: no thread is running")),
    transport: { capabilities: { size: true } },
    internals: {
      clock: systemClock,
      emit: (event: BabelQueueEvent) =>
        warnAndEmit(event, threads.indexOf(runningThread() ?? threads[0]!) + 1),
      companion: {
        overdueMs: (queue: string, ofLine?: boolean) =>
          runningThread()?.size(queue, { ofLine }, "overdue"),
        lateSchedules: (queue: string) => runningThread()?.size(queue, {}, "late"),
      },
      // `monitor` checks its options against this before any client exists, so impose no minimum.
      stallAfterMs: 0,
      deadLetterQueueOf: (queue: string) => runningThread()?.report?.deadLetterQueues[queue] ?? "",
    },
  };
}
