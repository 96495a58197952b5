/**
 * The state of a _run_: one pass of a delivery through its plugins and handler, or through its
 * `onFinalFailure` hook. A run lasts until the delivery has an outcome or must wait.
 *
 * `SlotLedger` creates a `Run` each time, so a delivery can have several in a row. Built-in
 * middleware reaches the current one through `ctx["~run"]`.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import type { KeyCheck } from "../../internal/util/clear_keys.ts";
import type { Deadline, Deadlines } from "../../internal/util/deadlines.ts";
import type { SaveProgress } from "../api/context.ts";
import type { BatchCall } from "./batch_call.ts";
import type { RunPermits } from "./permit.ts";

interface Timers {
  readonly clock: Clock;
  readonly deadlines: Deadlines;
}

/** A run's abort signal, timeout and progress. Times come from `Clock.elapsed`. */
export class Run {
  readonly isFirst: boolean;
  /** When the worker received the message. */
  readonly arrivedAtMs: number;
  /** When the handler started. A hook's run keeps the start of the run that failed. */
  startedAtMs: number;
  /** When the handler last reported new progress. */
  progressAtMs: number = -Infinity;
  /** Set for a batch handler: the call that this run joins, and whose handler slot it shares. */
  call: BatchCall | undefined;
  /**
   * The unmodified payload that the `gdpr` plugin decrypted, set only in a batch. If the batch
   * handler changes its data and then throws, the message may run again alone with this payload.
   */
  plaintext: object | undefined;
  /** The run's permits under the option `concurrency.shared`. */
  permits: RunPermits | undefined;
  /** False once the run has freed its handler slot early. */
  hasSlot = true;
  /** True once the run has reached user middleware or the handler. Only set under a rate limit. */
  reachedUserCode = false;
  /** True once the run has passed the plugins and the schema. */
  reachedHandler = false;
  /** True if an earlier run of the same delivery reached the handler. */
  readonly reachedHandlerBefore: boolean;
  /** True if the message was sent by a schedule, and is acknowledged without being handled. */
  isSkipped = false;
  /** True if the message is no longer wanted. It is then acknowledged even if the run times out. */
  isCancelled = false;
  /** Once this is true, the worker ignores whatever the handler returns or throws. */
  hasEnded = false;
  /** The state that `Jobs` keeps for this run, until the run ends. */
  job: object | undefined;
  /** Checks the `key` of each `idempotent` plugin that is running, when an inner plugin decrypts. */
  checkKeys: KeyCheck | undefined;
  /** The first user middleware that this run has entered. */
  outermostMiddleware: object | undefined;
  /**
   * Saves a job's progress if the run is ended from outside. The settlement waits briefly for the
   * save, so that the next run finds the progress.
   */
  saveProgress: SaveProgress | undefined;
  /** True once the handler's transaction has marked the message as processed (idempotency). */
  hasMark = false;
  /** True if `idempotent` or `withTransaction` has found the message's mark, and skipped its work. */
  wasSkippedByMark = false;
  /** True while a job's `after` runs. The message must not be marked before its handler has run. */
  isListingParts = false;
  /** True from the start of a job's `after` until its handler is called, which a split never does. */
  isSplitting = false;
  /** True if `idempotent` treats messages with other ids as duplicates of this one. */
  hasSharedKey = false;
  /** True once user code has read `ctx.signal`, and so may return early after an abort. */
  wasSignalRead = false;
  /** How many calls of `withTransaction` are in progress, or have failed after an abort. */
  unfinishedTransactions = 0;
  /** True if this run counts towards a rate limit. */
  hasRateLimit = false;
  /**
   * How many _reruns_ this attempt has requested. A rerun repeats the handler after a conflict has
   * rolled back its transaction. Undefined for a hook, which cannot request one.
   */
  rerunCount: number | undefined;
  /**
   * The error that requests a rerun, or postpones a job. The run ends with it, even if user code
   * catches it.
   */
  rerun: Error | undefined;
  /** The reason for the first abort; undefined if the run has not been aborted. */
  reason: Error | undefined;
  readonly #timers: Timers;
  #controller: AbortController | undefined;
  #raceRejecters: ((reason: Error) => void)[] | undefined;
  /** While the timeout is paused, this stays set but is not scheduled in `deadlines`. */
  #timeout: Deadline | undefined;
  #timeoutMs = 0;
  #timeoutPauseCount = 0;

  constructor(timers: Timers, previousRun: Run | undefined, arrivedAtMs: number) {
    this.#timers = timers;
    this.arrivedAtMs = arrivedAtMs;
    this.isFirst = previousRun === undefined;
    this.reachedHandlerBefore = previousRun !== undefined &&
      (previousRun.reachedHandler || previousRun.reachedHandlerBefore);
    this.startedAtMs = previousRun?.startedAtMs ?? 0;
  }

  /** True if the user's handler was called, so that the outcome tells of what it depends on. */
  get hasCalledHandler(): boolean {
    return this.reachedHandler && !this.isSplitting && !this.wasSkippedByMark;
  }

  /**
   * Returns the handler's signal, without setting `wasSignalRead`. The library uses this, and never
   * `ctx.signal`. The signal is created lazily, since it is costly and rarely used.
   */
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

  /** The time remaining until the run times out; Infinity without a timeout. */
  get leftMs(): number {
    return (this.#timeout?.atMs ?? Infinity) - this.#timers.clock.elapsed();
  }

  /** True if a timeout is set and not paused. */
  get isTimeoutRunning(): boolean {
    return this.#timeout !== undefined && this.#timeoutPauseCount === 0;
  }

  /** Calls `onTimeout` once `timeoutMs` have passed since `startMs`. */
  beginTimeout(startMs: number, timeoutMs: number, onTimeout: () => void): void {
    this.#timeoutMs = timeoutMs;
    this.#timeout = this.#timers.deadlines.at(startMs + timeoutMs, onTimeout);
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
    if (this.hasEnded) return work;
    const resume = this.pauseTimeout();
    work.then(resume, resume);
    return work;
  }

  end(): void {
    this.hasEnded = true;
    this.permits?.end();
    this.#timers.deadlines.remove(this.#timeout);
    // These would keep the parsed payload in memory until the message is settled.
    this.#timeout = undefined;
    this.job = undefined;
  }
}
