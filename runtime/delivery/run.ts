/**
 * One run of a delivery, from the start of its plugins or its hook until it has an outcome or must wait.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import type { Deadline, Deadlines } from "../../internal/util/deadlines.ts";
import type { BeforeMark } from "../api/context.ts";
import type { SaveProgress } from "../api/other_releases.ts";
import type { BatchCall } from "./batch_call.ts";

/** The time of a worker. */
interface Timers {
  readonly clock: Clock;
  readonly deadlines: Deadlines;
}

/** The abort, the timeout and the slot of a run. A result that comes after its end is stale. */
export class Run {
  /** True for the first run of its delivery. */
  readonly isFirst: boolean;
  /** The start of the handler, in milliseconds of `Clock.elapsed`. A hook keeps that of the failed run. */
  startedAtMs: number;
  /** When its handler last reported new progress, by the same clock. */
  progressAtMs: number = -Infinity;
  /** The call of a batch handler whose slot it shares. */
  call: BatchCall | undefined;
  /** In a batch, the payload as `gdpr` has decrypted it, kept unchanged for a single run. */
  plaintext: object | undefined;
  /** False once it has left its slot. */
  hasSlot = true;
  /** True when it has got to a middleware of the user or to the handler. Only a run under a rate limit notes that. */
  reachedUserCode = false;
  /** True when it has passed the plugins and the schema. */
  reachedHandler = false;
  /** True when an earlier run of its delivery has got that far. */
  readonly reachedHandlerBefore: boolean;
  /** True for the tick of a schedule that is acknowledged without its handler. */
  isSkipped = false;
  /** True when its message is no longer wanted, and so is acknowledged even at the timeout. */
  isCancelled = false;
  hasEnded = false;
  beforeMark: BeforeMark | undefined;
  /** The first middleware of the user that this run has entered. */
  outermostMiddleware: object | undefined;
  /** Called when it is ended from outside. Its settlement waits a moment for the result, so that the next run finds it. */
  saveProgress: SaveProgress | undefined;
  /** True when the transaction of its handler has written an idempotency mark. */
  hasMark = false;
  /** True when its start counts under a rate limit. */
  hasRateLimit = false;
  /** The number of earlier runs of this attempt that asked for a rerun. Undefined for a hook, which cannot ask. */
  rerunCount: number | undefined;
  /** Set when its work was undone. It then ends with this error, whatever the user's code makes of it. */
  rerun: Error | undefined;
  /** The reason of the first abort. */
  reason: Error | undefined;
  readonly #timers: Timers;
  #controller: AbortController | undefined;
  #races: ((reason: Error) => void)[] | undefined;
  #timeout: Deadline | undefined;
  #timeoutMs = 0;
  #pauses = 0;

  constructor(timers: Timers, before: Run | undefined) {
    this.#timers = timers;
    this.isFirst = before === undefined;
    this.reachedHandlerBefore = before !== undefined &&
      (before.reachedHandler || before.reachedHandlerBefore);
    this.startedAtMs = before?.startedAtMs ?? 0;
  }

  /** Returns the handler's signal. It is made on first use, because most handlers never ask and a signal is costly. */
  signal(): AbortSignal {
    if (this.#controller === undefined) {
      this.#controller = new AbortController();
      if (this.reason) this.#controller.abort(this.reason);
    }
    return this.#controller.signal;
  }

  /** Waits for work, or rejects at the abort. It spares the cost of a signal and its listener. */
  race<T>(work: Promise<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      work.then(resolve, reject);
      if (this.reason) reject(this.reason);
      else (this.#races ??= []).push(reject);
    });
  }

  abort(reason: Error): void {
    this.reason ??= reason;
    for (const end of this.#races ?? []) end(this.reason);
    this.#controller?.abort(this.reason);
  }

  /** Aborts a run whose message is no longer wanted. */
  cancel(reason: Error): void {
    this.isCancelled ||= this.reason === undefined;
    this.abort(reason);
  }

  /** Called after code of the user, which may have caught or wrapped the request for a rerun. */
  throwIfRerunRequested(): void {
    if (this.rerun) throw this.rerun;
  }

  /** Notes that its handler has got further, so that it does not count as stalled. */
  progressed(): void {
    this.progressAtMs = this.#timers.clock.elapsed();
  }

  /** The time until its timeout, in milliseconds. */
  get leftMs(): number {
    return (this.#timeout?.atMs ?? Infinity) - this.#timers.clock.elapsed();
  }

  /** True while its time counts towards the timeout. */
  get isTimeoutRunning(): boolean {
    return this.#timeout !== undefined && this.#pauses === 0;
  }

  /** Calls `timedOut` when `timeoutMs` milliseconds have passed since a time of `Clock.elapsed`. */
  beginTimeout(fromMs: number, timeoutMs: number, timedOut: () => void): void {
    this.#timeoutMs = timeoutMs;
    this.#timeout = this.#timers.deadlines.at(fromMs + timeoutMs, timedOut);
  }

  /** Brings the timeout forward, unless the run has ended. */
  timeOutNow(): void {
    this.#timeout?.run();
  }

  /**
   * Stops the timeout, and returns the function that lets it go on.
   *
   * @param startsOver True when the handler only starts then, and so gets the whole time.
   */
  pauseTimeout(startsOver: boolean = false): () => void {
    const { clock, deadlines } = this.#timers;
    const timeout = this.#timeout;
    const leftMs = startsOver ? this.#timeoutMs : this.leftMs;
    deadlines.remove(timeout);
    this.#pauses++;
    return () => {
      this.#pauses--;
      if (timeout === undefined || this.#timeout !== timeout) return;
      if (startsOver) this.startedAtMs = clock.elapsed();
      this.#timeout = deadlines.add(leftMs, timeout.run);
    };
  }

  /** Waits for a store, and does not count that time towards the timeout. */
  untimed<T>(work: Promise<T>): Promise<T> {
    return this.hasEnded ? work : work.finally(this.pauseTimeout());
  }

  end(): void {
    this.hasEnded = true;
    this.#timers.deadlines.remove(this.#timeout);
    // Its closure would keep the parsed data in memory until the settle is answered.
    this.#timeout = undefined;
  }
}
