/**
 * Ends a process that `runWorker` is in charge of, if it does not end by itself. A process that
 * ends by itself loses no output, so none of these timers keeps it alive. There are three cases:
 *
 * 1. The process _lingers_: something still keeps it alive after the last `runWorker` has finished.
 * 2. A shutdown does not finish, as when a service ignores its signal.
 * 3. An error goes uncaught.
 *
 * Under `bun --watch`, an exit also ends the watcher, which could then not start the corrected
 * program. So there an uncaught error is only printed, and a worker that has failed may linger.
 *
 * A shutdown counts as hung after `shutdownTimeoutMs` plus `STOP_MARGIN_MS`, or `FORCED_STOP_MS`
 * after a forced stop. That can happen while the companion is unreachable.
 *
 * @module
 */

import { describeThrown } from "../../core/thrown.ts";
import { listenForAbort } from "../../internal/util/timeouts.ts";
import { globalProcess, isUnderBunWatch, setUnrefTimeout } from "./platform.ts";
import type { WorkerShutdown } from "./worker_shutdown.ts";

/** The time for the application's own cleanup. */
const LINGER_MS = 5_000;
/** The time for the services and the client to stop, in addition to `shutdownTimeoutMs`. */
const STOP_MARGIN_MS = 10_000;
const FORCED_STOP_MS = 5_000;
/**
 * Maximum length of a crash's message. The report is the only record of the crash, so the limit is
 * high. Without a limit, Node would exit before the stack trace has passed through a pipe.
 */
const MAX_CRASH_MESSAGE_LENGTH = 20_000;

// A process may run several workers, and must not exit under one because another has finished.
let runningWorkers = 0;
/** True once a `runWorker` without the option `signal` has started. */
let mayExit = false;
let cancelLingerTimer: (() => void) | undefined;

/**
 * Counts a `runWorker` as running. If it is in charge of the process, also sets the safety nets.
 *
 * @returns A function to call when that `runWorker` has finished.
 */
export function guardProcess(
  shutdown: WorkerShutdown,
  shutdownTimeoutMs: number,
  isInCharge: boolean,
): () => void {
  runningWorkers++;
  cancelLingerTimer?.();
  mayExit ||= isInCharge;
  const cancelDeadlines = isInCharge ? setDeadlines(shutdown, shutdownTimeoutMs) : undefined;
  if (isInCharge) exitOnUncaughtError();
  return () => {
    cancelDeadlines?.();
    if (isInCharge && shutdown.failure) globalProcess()!.exitCode = 1;
    runningWorkers--;
    // After Ctrl-C, the watcher must end even if the stop has failed.
    if (shutdown.failure?.wasStopping === false && isUnderBunWatch()) return;
    if (runningWorkers === 0 && mayExit) cancelLingerTimer = setUnrefTimeout(LINGER_MS, endLinger);
  };
}

function endLinger(): void {
  console.warn(
    `BabelQueue: the process is still running ${LINGER_MS / 1_000} s after its worker stopped, ` +
      "and exits now. Close your own connections and timers after runWorker(), in 'finally'",
  );
  globalProcess()!.exit();
}

/** Exits if a stop takes too long. Returns a function that cancels the deadlines. */
function setDeadlines(shutdown: WorkerShutdown, shutdownTimeoutMs: number): () => void {
  const cancellers: (() => void)[] = [];
  const exitAfter = (signal: AbortSignal, delayMs: number, what: string): void => {
    const giveUp = (): void => {
      // The error that began the shutdown would otherwise never be shown.
      const cause = shutdown.failure &&
        `, which followed ${describeCrash(shutdown.failure.error)}`;
      exitWithError(
        `the worker or one of its services has not finished ${delayMs} ms after ${what}` +
          (cause ?? ""),
      );
    };
    cancellers.push(
      listenForAbort([signal], () => cancellers.push(setUnrefTimeout(delayMs, giveUp))),
    );
  };
  exitAfter(shutdown.stop, shutdownTimeoutMs + STOP_MARGIN_MS, "the stop");
  exitAfter(shutdown.force, FORCED_STOP_MS, "the forced stop");
  return () => cancellers.forEach((cancel) => cancel());
}

/**
 * Bun survives an uncaught error during a top-level `await`, and every platform prints an error's
 * properties, where broker clients keep passwords. The exit is immediate, because a graceful stop
 * would requeue the message that causes the crashes without counting the crash.
 *
 * The listener is never removed, so that it also reports a rejection of `runWorker` itself. It is
 * needed under `bun --watch` too, because Bun calls no signal listener after it has reported an
 * uncaught error itself, so Ctrl-C would stop working.
 */
function exitOnUncaughtError(): void {
  const process = globalProcess()!;
  if (process.listenerCount("uncaughtException") > 0) return;
  const report = isUnderBunWatch() ? printError : exitWithError;
  const wasPrevented = trackPreventedErrors();
  process.on("uncaughtException", (error) => {
    if (!wasPrevented(error)) report(describeCrash(error));
  });
  // Deno and Node turn an unhandled rejection into an uncaught exception, but Bun does not.
  if ("Bun" in globalThis && process.listenerCount("unhandledRejection") === 0) {
    process.on("unhandledRejection", (error) => report(describeCrash(error)));
  }
}

/**
 * On Deno, an application handles an uncaught error by preventing the default of its `error` event,
 * but Deno emits `uncaughtException` all the same. Call this before listening for that, because Deno
 * then adds an `error` listener of its own, which prevents every default.
 *
 * @returns A function that returns true, once, for an error that the application has just handled.
 */
function trackPreventedErrors(): (error: unknown) => boolean {
  let prevented: { readonly error: unknown } | undefined;
  if ("Deno" in globalThis) {
    (globalThis as unknown as EventTarget).addEventListener("error", (event) => {
      prevented = event.defaultPrevented ? { error: Reflect.get(event, "error") } : undefined;
    });
  }
  return (error) => {
    const wasPrevented = prevented !== undefined && Object.is(prevented.error, error);
    prevented = undefined;
    return wasPrevented;
  };
}

function describeCrash(error: unknown): string {
  return describeThrown(error, MAX_CRASH_MESSAGE_LENGTH);
}

function printError(text: string): void {
  console.error(`error: ${text}`);
}

function exitWithError(text: string): void {
  printError(text);
  globalProcess()!.exit(1);
}
