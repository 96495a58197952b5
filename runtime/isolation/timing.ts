/**
 * Limits how much of a worker's time crash isolation takes, and how long it lets suspects wait.
 *
 * A _suspect_ is a message that may have crashed a worker. `Isolation` runs suspects apart from
 * other messages in _turns_, each of which first lets the running handlers finish (_drain_).
 * Between two turns the worker _rests_ from suspects, and runs other messages. All times are by
 * `Clock.elapsed`, and -Infinity means never.
 *
 * @module
 */

import type { Candidate } from "./urgency.ts";

/** The largest share of its time that a busy worker spends on turns that it then gives up. */
const MAX_WASTED_SHARE = 0.1;
/** A turn is given up only if a handler has been running for at least this long. */
const MIN_DRAIN_MS = 2_000;
/**
 * The time allowed for a message in transit to arrive. A worker that has had no other work for this
 * long is idle, and cuts its rest short.
 */
export const IDLE_MS = 200;
/** Suspects that have waited this long are _overdue_. It is also the longest rest. */
const MAX_WAIT_MS = 300_000;
/** A handler that has been running for this long is a _long job_. */
const LONG_JOB_MS = MAX_WASTED_SHARE * MAX_WAIT_MS;

export function isLongJob({ isAtWork, startedAtMs }: Candidate, nowMs: number): boolean {
  return isAtWork && nowMs - startedAtMs >= LONG_JOB_MS;
}

/** The worker's rest after its latest turn. */
export class Rest {
  #beganAtMs = -Infinity;
  #endsAtMs = -Infinity;
  #lastBusyAtMs = -Infinity;

  /** Begins a rest in which other messages get as long as the turn took. */
  beginAfterTurn(nowMs: number, turnMs: number): void {
    this.#begin(nowMs, turnMs);
  }

  /** Begins a rest so long that given-up turns take only `MAX_WASTED_SHARE` of the time. */
  beginAfterWastedTurn(nowMs: number, turnMs: number): void {
    this.#begin(nowMs, Math.max(MIN_DRAIN_MS / 2, turnMs) * (1 / MAX_WASTED_SHARE - 1));
  }

  #begin(nowMs: number, restMs: number): void {
    this.#beganAtMs = nowMs;
    this.#endsAtMs = nowMs + Math.min(MAX_WAIT_MS, restMs);
    this.#lastBusyAtMs = nowMs;
  }

  recordBusy(nowMs: number): void {
    this.#lastBusyAtMs = nowMs;
  }

  /** True right after a turn, when more suspects may still be in transit. */
  hasJustBegun(nowMs: number): boolean {
    return nowMs - this.#beganAtMs < IDLE_MS;
  }

  /** True if the rest's time is up, or the worker is idle. */
  isOver(nowMs: number): boolean {
    return nowMs >= this.#endsAtMs || nowMs - this.#lastBusyAtMs >= IDLE_MS;
  }
}

/** A stretch of time in which a worker has suspects. It ends after `LONG_JOB_MS` without one. */
export class Series {
  #startedAtMs = -Infinity;
  #lastSuspectAtMs = -Infinity;
  #progressAtMs = -Infinity;

  /** When a suspect last started, or else when the series began. */
  get progressAtMs(): number {
    return this.#progressAtMs;
  }

  /** True if the series has lasted for less than `LONG_JOB_MS`. */
  get isYoung(): boolean {
    return this.#lastSuspectAtMs - this.#startedAtMs < LONG_JOB_MS;
  }

  /** Records a suspect. Its wait counts from its first arrival, even if it was requeued since. */
  recordArrival(nowMs: number, firstArrivalAtMs: number): void {
    const beginsNewSeries = nowMs - this.#lastSuspectAtMs > LONG_JOB_MS;
    if (beginsNewSeries) {
      this.#progressAtMs = nowMs;
      this.#startedAtMs = nowMs;
    }
    this.#lastSuspectAtMs = nowMs;
    this.#startedAtMs = Math.min(this.#startedAtMs, firstArrivalAtMs);
  }

  /** Records that the worker is still occupied with suspects. */
  extendTo(nowMs: number): void {
    this.#lastSuspectAtMs = nowMs;
  }

  recordStart(nowMs: number): void {
    this.#progressAtMs = nowMs;
  }

  isOverdue(nowMs: number): boolean {
    return nowMs - this.#startedAtMs >= MAX_WAIT_MS;
  }

  /** How long a handler may have run before a turn stops waiting for it. It grows with the wait. */
  allowedDrainMs(nowMs: number): number {
    const shareOfWaitMs = MAX_WASTED_SHARE * (nowMs - this.#startedAtMs);
    return Math.max(MIN_DRAIN_MS, Math.min(LONG_JOB_MS, shareOfWaitMs));
  }
}
