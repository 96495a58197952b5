/**
 * Runs a worker module on several threads.
 *
 * @module
 */

import { systemClock } from "../../core/clock.ts";
import { BabelQueueError } from "../../core/errors.ts";
import { orUndefined } from "../../core/thrown.ts";
import {
  abortSignal,
  callable,
  checkOptions,
  duration,
  integer,
  refuseOption,
} from "../../internal/util/option_checks.ts";
import { firstOf } from "../../internal/util/time_outs.ts";
import { announceRun } from "../../runtime/api/stop_signal.ts";
import {
  type BabelQueueEvent,
  describeEvent,
  type HandlerContext,
  type Plugin,
  type ReportedHealth,
} from "../../runtime/mod.ts";
import { joinedHealth } from "./joined_health.ts";
import { workerThreads } from "./platform.ts";
import { shutdownSignal } from "./shutdown_signal.ts";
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
   * Stops the threads gracefully. Without it, `runThreads` listens to the signals of the process.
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
   * Time after a stop until a thread that is still running is terminated, in milliseconds. Keep it
   * above the `shutdownTimeoutMs` of the threads' clients.
   *
   * @default {35000}
   */
  readonly stopTimeoutMs?: number;
  /**
   * Gets the events of all threads, each with the number of its thread, from 1. An error in them keeps its name,
   * message, stack and code, but not its class.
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
   * Returns the combined health of all threads, at most a second old. The counts of each queue are
   * summed.
   */
  health(): ReportedHealth;
  /** Stops the threads gracefully, and waits until they have exited. */
  stop(): Promise<void>;
  /**
   * What `monitor` needs of a client.
   *
   * @internal
   */
  readonly watched: object;
}

const CHECKS = {
  threads: integer(1),
  signal: abortSignal,
  forceSignal: abortSignal,
  stopTimeoutMs: duration(1),
  onEvent: callable,
};

/**
 * Runs a worker module on several threads, on Deno, Bun and Node. The module is an ordinary worker
 * program that passes the `stop` of {@linkcode shutdownSignal} to `run`. Each thread has its own
 * client and connection.
 *
 * A thread that crashes is restarted with backoff. An error that a restart cannot fix stops all
 * threads: a fatal broker error, an invalid option, or any error before the first `run`.
 *
 * @param module The URL of the module, as `new URL("./worker.ts", import.meta.url)` gives it.
 * @param options The number of threads, the signals, and a listener.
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
  if (!URL.canParse(String(module))) {
    refuseOption("module", module, `a URL, such as new URL("./worker.ts", import.meta.url)`);
  }
  const given = checkOptions(options, CHECKS);
  const platform = workerThreads();
  if (platform === undefined) {
    throw new BabelQueueError("unsupported", "Cannot run threads: this platform has none");
  }
  const {
    threads: count = globalThis.navigator?.hardwareConcurrency ?? 1,
    stopTimeoutMs = 35_000,
    onEvent,
  } = given;
  const own = given.signal === undefined ? shutdownSignal() : undefined;
  const asked = new AbortController();
  const force = firstOf([given.forceSignal, own?.force]);
  const stop = firstOf([given.signal, own?.stop, asked.signal, force.signal]);
  const plugins: Plugin[] = [];
  const emit = (event: BabelQueueEvent, thread: number): void => {
    for (const plugin of plugins) orUndefined(() => plugin.event?.(event));
    orUndefined(() => onEvent?.(event, thread));
  };
  // A thread prints its own warnings. These only the parent knows.
  const warn = (event: BabelQueueEvent, thread: number): void => {
    if (onEvent === undefined) console.warn(describeEvent(event));
    emit(event, thread);
  };
  const threads = Array.from({ length: count }, (_, at) =>
    new Thread({
      platform,
      module: String(module),
      stop: stop.signal,
      force: force.signal,
      stopTimeoutMs,
      reported({ events, starts }): void {
        for (const plugin of plugins) {
          for (const start of starts) plugin.handle?.(contextOf(start), () => Promise.resolve());
        }
        for (const event of events) {
          emit(event, at + 1);
        }
      },
      died: (error, backOffMs) =>
        warn({ level: "error", type: "threadDied", thread: at + 1, error, backOffMs }, at + 1),
      timedOut: () =>
        warn({
          level: "error",
          type: "shutdownTimedOut",
          unfinished: unfinishedIn(threads[at]!.report),
        }, at + 1),
    }));
  let cause: { readonly error: unknown } | undefined;
  const failed = (error: unknown): void => {
    cause ??= { error };
    asked.abort();
  };
  const ended = Promise.all(threads.map((thread) => thread.run().catch(failed))).then(() => {
    for (const { end } of [stop, force]) end();
    own?.dispose();
    if (cause) throw cause.error;
  });
  const health = (): ReportedHealth => joinedHealth(threads, stop.signal.aborted);
  announceRun(given.signal ?? own?.stop, { health });
  return Object.assign(ended, {
    health,
    stop(): Promise<void> {
      asked.abort();
      return ended;
    },
    watched: watchedOf(threads, health, plugins, warn),
  });
}

function unfinishedIn(report: Report | undefined): number {
  return report?.healths.flatMap(({ queues }) => queues).reduce(
    (sum, { inFlight }) => sum + inFlight,
    0,
  ) ?? 0;
}

/** Makes what the metrics read of a handler's context. */
function contextOf({ queue, waitedMs }: Report["starts"][number]): HandlerContext {
  return {
    queue,
    attempt: 1,
    envelope: { meta: { created_at: systemClock.now() - waitedMs } },
  } as unknown as HandlerContext;
}

/** Stands for a client in `monitor`. A thread that works counts the queues. */
function watchedOf(
  threads: readonly Thread[],
  health: () => ReportedHealth,
  plugins: Plugin[],
  warn: (event: BabelQueueEvent, thread: number) => void,
): object {
  const working = (): Thread | undefined => threads.find(({ report }) => report !== undefined);
  return {
    health,
    use: (plugin: Plugin) => plugins.push(plugin),
    size: (queue: string, options: object = {}) =>
      working()?.size(queue, options) ??
        Promise.reject(new Error("Cannot count a queue: no thread is running")),
    transport: { capabilities: { size: true } },
    internals: {
      clock: systemClock,
      emit: (event: BabelQueueEvent) => warn(event, threads.indexOf(working() ?? threads[0]!) + 1),
      companion: {
        overdueMs: (queue: string, ofLine?: boolean) =>
          working()?.size(queue, { ofLine }, "overdue"),
        lateSchedules: (queue: string) => working()?.size(queue, {}, "late"),
      },
      // The threads' clients are not there yet when `monitor` checks its options.
      stallAfterMs: 0,
      deadLetterQueueOf: (queue: string) => working()?.report?.deadLetterQueues[queue] ?? "",
    },
  };
}
