/**
 * Keeps one thread running: it starts the module, restarts it after a death, and passes on the stop.
 *
 * @module
 */

import { systemClock, systemRandom } from "../../core/clock.ts";
import { backOffMs, sleep } from "../../internal/util/time_outs.ts";
import { later, type NativeThread, processOf, type WorkerThreads } from "./platform.ts";
import {
  type FromThread,
  MODULE_KEY,
  receivedError,
  type Report,
  type SentError,
  sentError,
  type ToThread,
  withErrors,
} from "./thread_messages.ts";

/** Runs in the thread. The platforms differ in what they tell of a module that throws, so it tells that itself. */
const START = `
const { parentPort, workerData } = process.getBuiltinModule("node:worker_threads");
const failed = (thrown) => {
  const { name = "Error", message = String(thrown), stack, code, fatal } = Object(thrown);
  parentPort.postMessage({ is: "failed", error: { name, message, stack, code, fatal: fatal === true } });
};
process.on("uncaughtException", (thrown) => process.listenerCount("uncaughtException") > 1 || failed(thrown));
import(workerData.${MODULE_KEY}).then(() => parentPort.postMessage({ is: "loaded" }), failed);`;

/** Errors of the program. Another start would meet them again. */
const FINAL_CODES: readonly unknown[] = ["invalid_option", "duplicate_handler", "unsupported"];

/** After a life of this length, the backoff begins anew, in milliseconds. */
const STEADY_MS = 60_000;

/** The time in which a thread may end by itself after its work, or after a forced stop, in milliseconds. */
const LAST_MS = 2_000;

/** What a thread needs of its group. */
export interface ThreadSetup {
  readonly platform: WorkerThreads;
  /** The URL of the module. */
  readonly module: string;
  readonly stop: AbortSignal;
  readonly force: AbortSignal;
  /** The time from the stop until the thread is ended from outside, in milliseconds. */
  readonly stopTimeoutMs: number;
  reported(report: Report): void;
  /** Its life has ended with an error, and it starts again after a wait. */
  died(error: Error, backOffMs: number): void;
  /** It has not ended in time after the stop. */
  timedOut(): void;
}

/** One of the threads of `runThreads`, through all its lives. */
export class Thread {
  /** The last report of its present life. */
  report: Report | undefined;
  /** The error that has ended its last life, until it works again. */
  error: Error | undefined;
  /** True when it will not start again. */
  hasEnded = false;
  readonly #setup: ThreadSetup;
  readonly #questions: Map<number, PromiseWithResolvers<unknown>> = new Map();
  #native: NativeThread<FromThread, ToThread> | undefined;
  #hasWorked = false;
  #asked = 0;

  constructor(setup: ThreadSetup) {
    this.#setup = setup;
  }

  /**
   * Runs until the module ends by itself, or until the stop.
   *
   * @throws {Error} that of a thread which no further start can help.
   */
  async run(): Promise<void> {
    const { stop } = this.#setup;
    try {
      for (let failures = 1; !stop.aborted; failures++) {
        const sinceMs = systemClock.elapsed();
        const sent = await this.#live();
        if (sent === undefined) return;
        const error = this.error = receivedError(sent);
        if (stop.aborted || error.fatal || FINAL_CODES.includes(error.code) || !this.#hasWorked) {
          throw error;
        }
        if (systemClock.elapsed() - sinceMs >= STEADY_MS) failures = 1;
        const waitMs = Math.ceil(backOffMs(failures, systemRandom()));
        this.#setup.died(error, waitMs);
        await sleep(systemClock, waitMs, stop);
      }
    } finally {
      this.hasEnded = true;
    }
  }

  /** Lets a client of the thread count a queue, or tell the age of its overdue timers and late schedules. */
  size(queue: string, options: object, is: "size" | "overdue" | "late" = "size"): Promise<unknown> {
    const [id, question] = [this.#asked++, Promise.withResolvers<unknown>()];
    this.#questions.set(id, question);
    this.#native!.postMessage({ is, id, queue, options });
    return question.promise;
  }

  /** Resolves with the cause of its death, or with undefined after an orderly end. */
  async #live(): Promise<SentError | undefined> {
    const { platform, module, stop, force, stopTimeoutMs } = this.#setup;
    const options = {
      eval: true,
      workerData: { [MODULE_KEY]: module },
      argv: processOf()!.argv.slice(2),
    };
    const native = this.#native = new platform.Worker(START, options) as NativeThread<
      FromThread,
      ToThread
    >;
    const { promise: ended, resolve: end } = Promise.withResolvers<SentError | undefined>();
    const timers: (() => void)[] = [];
    const endIn = (ms: number, isLate: boolean): void =>
      void timers.push(later(ms, () => {
        if (isLate) this.#setup.timedOut();
        end(undefined);
      }));
    let [listens, isLoaded, isEnding] = [false, false, false];
    const passOn = (): void => {
      if (listens && stop.aborted) native.postMessage({ is: force.aborted ? "force" : "stop" });
    };
    // A module that leaves a pool or a timer open would keep its thread.
    const endIfDone = (): void => {
      const works = this.report?.healths.some(({ state }) =>
        state === "working" || state === "stopping"
      );
      if (isEnding || !stop.aborted || !isLoaded || works) return;
      isEnding = true;
      endIn(LAST_MS, false);
    };
    const stopped = (): void => (passOn(), endIn(stopTimeoutMs, true), endIfDone());
    const forced = (): void => (passOn(), endIn(LAST_MS, true));
    stop.addEventListener("abort", stopped);
    force.addEventListener("abort", forced);
    native.on("error", (error) => end(sentError(error)));
    native.on(
      "exit",
      (code) =>
        end(code === 0 ? undefined : sentError(`the thread ended with the exit code ${code}`)),
    );
    native.on("message", (message) => {
      if (native !== this.#native) return;
      if (message.is === "failed") return end(message.error);
      listens ||= message.is === "listening";
      isLoaded ||= message.is === "loaded";
      if (message.is === "listening") passOn();
      this.#hear(message);
      endIfDone();
    });
    const cause = await ended;
    this.#native = this.report = undefined;
    stop.removeEventListener("abort", stopped);
    force.removeEventListener("abort", forced);
    for (const callOff of timers) callOff();
    for (const { reject } of this.#questions.values()) {
      reject(new Error("Cannot count a queue: the thread has ended"));
    }
    this.#questions.clear();
    // One that computes may never answer, and must not keep the process.
    native.unref();
    void Promise.resolve(native.terminate()).catch(() => {});
    return cause;
  }

  #hear(message: FromThread): void {
    if (message.is === "report") {
      this.#hasWorked = true;
      this.error = undefined;
      this.#setup.reported(this.report = withErrors(message, receivedError));
    } else if (message.is === "size") {
      const question = this.#questions.get(message.id);
      this.#questions.delete(message.id);
      if (message.error) question?.reject(receivedError(message.error));
      else question?.resolve(message.size);
    }
  }
}
