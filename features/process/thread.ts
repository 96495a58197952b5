/**
 * Supervises one thread of `runThreads` from the parent: starts the user's module in a worker
 * thread, restarts it with backoff after a crash, and forwards stop requests. `in_thread.ts` is the
 * other side, and `thread_messages.ts` defines the protocol.
 *
 * @module
 */

import { systemClock, systemRandom } from "../../core/clock.ts";
import { backOffMs, sleep } from "../../internal/util/timeouts.ts";
import {
  globalProcess,
  type NativeThread,
  setUnrefTimeout,
  type WorkerThreads,
} from "./platform.ts";
import {
  convertErrors,
  deserializeError,
  type FromThread,
  MODULE_KEY,
  type Report,
  RUN_WORKER_KEY,
  type SerializedError,
  serializeError,
  type ToThread,
} from "./thread_messages.ts";

/**
 * The thread's entry point, which imports the user's module. Platforms differ in how they report a
 * module that throws, so this script reports errors itself. It leaves uncaught exceptions to the
 * module if the module has its own listener.
 *
 * After a crash, the thread exits by itself. On Bun and Node its output passes through the main
 * thread, and `terminate` would discard the last lines. The error is reported first, because an
 * `exit` listener may throw another one. That error is caught, because on Node it could overtake
 * the report, and the second `exit` there skips the listeners.
 */
const BOOTSTRAP_SCRIPT = `
const { parentPort, workerData } = process.getBuiltinModule("node:worker_threads");
const failed = (thrown) => {
  const { name = "Error", message = String(thrown), stack, code, fatal } = Object(thrown);
  parentPort.postMessage({ is: "failed", error: { name, message, stack, code, fatal: fatal === true } });
  try { process.exit(1); } catch { process.exit(1); }
};
process.on("uncaughtException", (thrown) => process.listenerCount("uncaughtException") > 1 || failed(thrown));
import(workerData.${MODULE_KEY}).then(() => parentPort.postMessage({ is: "loaded" }), failed);`;

/** Codes of programming errors, which a restart would only repeat. */
const PERMANENT_ERROR_CODES: readonly unknown[] = [
  "invalid_option",
  "duplicate_handler",
  "unsupported",
];

/** The restart backoff is reset if the thread ran at least this long before it crashed. */
const BACKOFF_RESET_MS = 60_000;

/** How long a thread may take to exit by itself after its work is done, a crash or a forced stop. */
const EXIT_GRACE_MS = 2_000;

/** How long a thread of `runWorker` may take to call it, after its top level has finished. */
const LATE_START_MS = 30_000;

const NOT_STARTED_MESSAGE =
  "Cannot run the worker on threads: a thread did not call runWorker(). " +
  "Each thread runs the whole module, in which import.meta.main is false";

export interface ThreadSetup {
  readonly platform: WorkerThreads;
  /** The URL of the user's module. */
  readonly module: string;
  /** True for a thread of `runWorker`, which must keep working until it is stopped. */
  readonly isForRunWorker?: boolean;
  readonly stop: AbortSignal;
  readonly force: AbortSignal;
  /** How long after `stop` the thread is terminated if it is still running. */
  readonly stopTimeoutMs: number;
  onReport(report: Report): void;
  /** Called when the thread has crashed and will be restarted after `backOffMs`. */
  onCrash(error: Error, backOffMs: number): void;
  /** Called when the thread is about to be terminated because it did not stop in time. */
  onStopTimeout(): void;
}

/**
 * One thread of `runThreads`, across restarts. Each start creates a new _native thread_, a `Worker`
 * of `node:worker_threads`. Before the first start, during backoff and after the end,
 * `#native` and `report` are `undefined` and no queries are pending.
 */
export class Thread {
  /** The latest report from the current native thread. */
  report: Report | undefined;
  /** The error of the last crash. Cleared by the next report. */
  error: Error | undefined;
  /** True once the thread has finished and will not be restarted. */
  hasEnded = false;
  readonly #setup: ThreadSetup;
  readonly #pendingQueries: Map<number, PromiseWithResolvers<unknown>> = new Map();
  #native: NativeThread<FromThread, ToThread> | undefined;
  /** Survives restarts. A crash before any report is a startup error, and is not retried. */
  #hasEverReported = false;
  #nextQueryId = 0;

  constructor(setup: ThreadSetup) {
    this.#setup = setup;
  }

  /**
   * Runs the module, restarting it after crashes, until it exits by itself or is stopped.
   *
   * @throws {Error} the thread's error, if a restart cannot help or a stop was already requested.
   */
  async run(): Promise<void> {
    const { stop } = this.#setup;
    try {
      for (let crashCount = 1; !stop.aborted; crashCount++) {
        const startedAtMs = systemClock.elapsed();
        const crash = await this.#runOnce();
        if (crash === undefined) return this.#assertMayEnd();
        const error = deserializeError(crash);
        this.error = error;
        if (stop.aborted || isPermanent(crash) || !this.#hasEverReported) throw error;
        if (systemClock.elapsed() - startedAtMs >= BACKOFF_RESET_MS) crashCount = 1;
        const waitMs = Math.ceil(backOffMs(crashCount, systemRandom()));
        this.#setup.onCrash(error, waitMs);
        await sleep(systemClock, waitMs, stop);
      }
    } finally {
      this.hasEnded = true;
    }
  }

  #assertMayEnd(): void {
    if (!this.#setup.isForRunWorker || this.#setup.stop.aborted) return;
    throw new Error(
      this.#hasEverReported
        ? "Cannot keep the worker running: a thread has ended, although it was not stopped"
        : NOT_STARTED_MESSAGE,
    );
  }

  /**
   * Asks a client in the thread for a queue's size, the age of its oldest overdue timer
   * (`"overdue"`), or its late schedules (`"late"`). With the option `ofLine`, `"overdue"` measures
   * the age of a fair queue's backlog instead. The thread must be running.
   */
  size(queue: string, options: object, is: "size" | "overdue" | "late" = "size"): Promise<unknown> {
    const id = this.#nextQueryId++;
    const query = Promise.withResolvers<unknown>();
    this.#pendingQueries.set(id, query);
    this.#native!.postMessage({ is, id, queue, options });
    return query.promise;
  }

  /** Runs one native thread. Resolves with its error, or `undefined` if it did not crash. */
  async #runOnce(): Promise<SerializedError | undefined> {
    const { platform, module, isForRunWorker, stop, force, stopTimeoutMs } = this.#setup;
    const options = {
      eval: true,
      workerData: { [MODULE_KEY]: module, [RUN_WORKER_KEY]: isForRunWorker },
      argv: globalProcess()!.argv.slice(2),
    };
    const native = new platform.Worker(BOOTSTRAP_SCRIPT, options) as NativeThread<
      FromThread,
      ToThread
    >;
    this.#native = native;
    const { promise: outcome, resolve } = Promise.withResolvers<SerializedError | undefined>();
    // The first error that the thread reports is the outcome, however the thread then ends.
    let reportedError: SerializedError | undefined;
    const end = (error: SerializedError | undefined): void => resolve(reportedError ?? error);
    const timerCancellers: (() => void)[] = [];
    // Resolving `outcome` makes the code at the end of this method terminate the native thread.
    const terminateAfter = (delayMs: number, isTimeout: boolean): () => void => {
      const cancel = setUnrefTimeout(delayMs, () => {
        if (isTimeout && reportedError === undefined) this.#setup.onStopTimeout();
        end(undefined);
      });
      timerCancellers.push(cancel);
      return cancel;
    };
    let isListening = false;
    let hasTopLevelFinished = false;
    let cancelExitGrace: (() => void) | undefined;
    // A stop may come before the module listens for it, so this also runs on "listening".
    const forwardStop = (): void => {
      if (isListening && stop.aborted) native.postMessage({ is: force.aborted ? "force" : "stop" });
    };
    // A module that leaves a connection pool or a timer open would keep its thread alive. After a
    // stop, terminate the thread shortly after its top level and all its clients have finished.
    const terminateIfDone = (): void => {
      const hasActiveClient = this.report?.healths.some(({ state }) =>
        state === "working" || state === "stopping"
      );
      if (hasActiveClient) {
        // The thread's first report may arrive after the stop.
        cancelExitGrace?.();
        cancelExitGrace = undefined;
      } else if (stop.aborted && hasTopLevelFinished) {
        cancelExitGrace ??= terminateAfter(EXIT_GRACE_MS, false);
      }
    };
    const onStop =
      (): void => (forwardStop(), terminateAfter(stopTimeoutMs, true), terminateIfDone());
    const onForce = (): void => (forwardStop(), void terminateAfter(EXIT_GRACE_MS, true));
    stop.addEventListener("abort", onStop);
    force.addEventListener("abort", onForce);
    native.on("error", (error) => end(serializeError(error)));
    native.on(
      "exit",
      (code) => end(code === 0 ? undefined : serializeError(`the thread exited with code ${code}`)),
    );
    native.on("message", (message) => {
      // Ignore late messages from a native thread that has already ended or been terminated.
      if (native !== this.#native) return;
      if (message.is === "failed") {
        reportedError ??= message.error;
        return void terminateAfter(EXIT_GRACE_MS, false);
      }
      isListening ||= message.is === "listening";
      hasTopLevelFinished ||= message.is === "loaded";
      if (message.is === "listening") forwardStop();
      // A pool or a timer can keep a thread alive although it never starts to work.
      if (message.is === "loaded" && isForRunWorker && !isListening) {
        const failUnlessStarted = (): unknown =>
          isListening || end(serializeError(new Error(NOT_STARTED_MESSAGE)));
        timerCancellers.push(setUnrefTimeout(LATE_START_MS, failUnlessStarted));
      }
      this.#handleMessage(message);
      terminateIfDone();
    });
    const crash = await outcome;
    this.report = undefined;
    this.#native = undefined;
    stop.removeEventListener("abort", onStop);
    force.removeEventListener("abort", onForce);
    for (const cancel of timerCancellers) cancel();
    for (const { reject } of this.#pendingQueries.values()) {
      reject(new Error("Cannot get the queue's size: the thread has exited"));
    }
    this.#pendingQueries.clear();
    // A CPU-bound thread may never respond to `terminate`, and must not keep the process alive.
    native.unref();
    void Promise.resolve(native.terminate()).catch(() => {});
    return crash;
  }

  #handleMessage(message: FromThread): void {
    if (message.is === "report") {
      this.#hasEverReported = true;
      this.error = undefined;
      this.report = convertErrors(message, deserializeError);
      this.#setup.onReport(this.report);
    } else if (message.is === "size") {
      const query = this.#pendingQueries.get(message.id);
      this.#pendingQueries.delete(message.id);
      if (message.error) query?.reject(deserializeError(message.error));
      else query?.resolve(message.size);
    }
  }
}

/** Returns true if a restart would only repeat the error. */
function isPermanent({ code, fatal }: SerializedError): boolean {
  // Other libraries also set `fatal`. For example, mysql2 sets it for a lost connection.
  return (fatal && code === "connection") || PERMANENT_ERROR_CODES.includes(code);
}
