/**
 * The state of a _run_: one pass of a delivery through its plugins and handler, or through its
 * `onFinalFailure` hook. A run lasts until the delivery has an outcome or must wait.
 *
 * `HandlerSlots` creates a `Run` each time, so a delivery can have several in a row. Built-in
 * middleware reaches the current one through `ctx["~run"]`.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import type { Deadline, Deadlines } from "../../internal/util/deadlines.ts";
import type { BeforeMark } from "../api/context.ts";
import type { SaveProgress } from "../api/other_releases.ts";
import type { BatchCall } from "./batch_call.ts";

interface Timers {
  readonly clock: Clock;
  readonly deadlines: Deadlines;
}

/** A run's abort signal, timeout and progress. Times come from `Clock.elapsed`. */
export class Run {
  readonly isFirst: boolean;
  /** When the handler started. A hook's run keeps the start of the run that failed. */
  startedAtMs: number;
  /** When the handler last reported new progress. */
  progressAtMs: number = -Infinity;
  /** The batch handler call whose handler slot this run shares. */
  call: BatchCall | undefined;
  /** In a batch, the unchanged payload as `gdpr` decrypted it, in case the item must run alone. */
  plaintext: object | undefined;
  /** False once the run has freed its handler slot early. */
  hasSlot = true;
  /** True once it has reached user middleware or the handler. Only set under a rate limit. */
  reachedUserCode = false;
  /** True once it has passed the plugins and the schema. */
  reachedHandler = false;
  /** True if an earlier run of the same delivery reached the handler. */
  readonly reachedHandlerBefore: boolean;
  /** True if the message is a schedule's tick that is acknowledged without calling its handler. */
  isSkipped = false;
  /** True if the message is no longer wanted. It is then acknowledged even if the run times out. */
  isCancelled = false;
  /** Once this is true, the worker ignores whatever the handler returns or throws. */
  hasEnded = false;
  /** Set for a job. It stores what must be written before the message's idempotency mark. */
  beforeMark: BeforeMark | undefined;
  /** The first user middleware that this run has entered. */
  outermostMiddleware: object | undefined;
  /**
   * Saves a job's progress if the run is ended from outside. The settlement waits briefly for the
   * save, so that the next run finds the progress.
   */
  saveProgress: SaveProgress | undefined;
  /** True once the handler's transaction has written an idempotency mark. */
  hasMark = false;
  /** True if this run counts towards a rate limit. */
  hasRateLimit = false;
  /** How often this attempt has asked for a rerun so far. Undefined for a hook, which cannot. */
  rerunCount: number | undefined;
  /** Set after a rollback. The run then ends with this error, even if user code catches it. */
  rerun: Error | undefined;
  /** The reason for the first abort; undefined if the run has not been aborted. */
  reason: Error | undefined;
  readonly #timers: Timers;
  #controller: AbortController | undefined;
  #raceRejecters: ((reason: Error) => void)[] | undefined;
  /** Stays set while the timeout is paused, though it is then removed from `deadlines`. */
  #timeout: Deadline | undefined;
  #timeoutMs = 0;
  #timeoutPauseCount = 0;

  constructor(timers: Timers, previousRun: Run | undefined) {
    this.#timers = timers;
    this.isFirst = previousRun === undefined;
    this.reachedHandlerBefore = previousRun !== undefined &&
      (previousRun.reachedHandler || previousRun.reachedHandlerBefore);
    this.startedAtMs = previousRun?.startedAtMs ?? 0;
  }

  /** Returns the handler's signal. It is created lazily, since it is costly and rarely used. */
  signal(): AbortSignal {
    if (this.#controller === undefined) {
      this.#controller = new AbortController();
      if (this.reason) this.#controller.abort(this.reason);
    }
    return this.#controller.signal;
  }

  /** Waits for `work`, but rejects if the run is aborted. Cheaper than listening to `signal()`. */
  race<T>(work: Promise<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      work.then(resolve, reject);
      if (this.reason) reject(this.reason);
      else (this.#raceRejecters ??= []).push(reject);
    });
  }

  abort(reason: Error): void {
    this.reason ??= reason;
    for (const reject of this.#raceRejecters ?? []) reject(this.reason);
    this.#controller?.abort(this.reason);
  }

  /** Aborts the run because its message is no longer wanted. An earlier abort takes precedence. */
  cancel(reason: Error): void {
    this.isCancelled ||= this.reason === undefined;
    this.abort(reason);
  }

  /** Called after user code, which may have caught or wrapped the error that requests a rerun. */
  throwIfRerunRequested(): void {
    if (this.rerun) throw this.rerun;
  }

  /** Records that the handler has made progress, so that it does not count as stalled. */
  progressed(): void {
    this.progressAtMs = this.#timers.clock.elapsed();
  }

  /** The time until the run times out; Infinity without a timeout. */
  get leftMs(): number {
    return (this.#timeout?.atMs ?? Infinity) - this.#timers.clock.elapsed();
  }

  /** True if a timeout is set and not paused. */
  get isTimeoutRunning(): boolean {
    return this.#timeout !== undefined && this.#timeoutPauseCount === 0;
  }

  /** Calls `onTimeout` once `timeoutMs` have passed since `fromMs`. */
  beginTimeout(fromMs: number, timeoutMs: number, onTimeout: () => void): void {
    this.#timeoutMs = timeoutMs;
    this.#timeout = this.#timers.deadlines.at(fromMs + timeoutMs, onTimeout);
  }

  /** Fires the timeout immediately, unless the run has ended. */
  timeOutNow(): void {
    this.#timeout?.run();
  }

  /**
   * Pauses the timeout, and returns the function that resumes it.
   *
   * @param startsOver True if the handler only starts after the pause, and so gets its full time.
   */
  pauseTimeout(startsOver: boolean = false): () => void {
    const { clock, deadlines } = this.#timers;
    const timeout = this.#timeout;
    const remainingMs = startsOver ? this.#timeoutMs : this.leftMs;
    deadlines.remove(timeout);
    this.#timeoutPauseCount++;
    return () => {
      this.#timeoutPauseCount--;
      if (timeout === undefined || this.#timeout !== timeout) return;
      if (startsOver) this.startedAtMs = clock.elapsed();
      this.#timeout = deadlines.add(remainingMs, timeout.run);
    };
  }

  /** Waits for `work`, such as a store call, without counting that time towards the timeout. */
  untimed<T>(work: Promise<T>): Promise<T> {
    return this.hasEnded ? work : work.finally(this.pauseTimeout());
  }

  end(): void {
    this.hasEnded = true;
    this.#timers.deadlines.remove(this.#timeout);
    // The timeout's closure would keep the parsed payload in memory until the message is settled.
    this.#timeout = undefined;
  }
}
