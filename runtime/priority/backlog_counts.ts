/**
 * Tells `backlog_guess.ts` when to ask the broker for a count of its waiting messages, and whether
 * to believe the answer. Times are by `Clock.elapsed`.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";

/** Requested messages are late after this time, plus two round trips. */
const MARGIN_MS = 10;

/** The least time between two counts that end no wait. */
const RECOUNT_MS = 100;

/** Spaces the counts, and measures their round trip. */
export class CountPace {
  readonly #clock: Clock;
  #roundTripMs = 2;
  #nextAtMs = -Infinity;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** The earliest time for another count. */
  get nextAtMs(): number {
    return this.#nextAtMs;
  }

  /** Returns when to ask for a count, if messages requested at `sinceMs` have not all come. */
  lateAtMs(sinceMs: number): number {
    return Math.max(this.#nextAtMs, sinceMs + MARGIN_MS + 2 * this.#roundTripMs);
  }

  postponeNext(): void {
    this.#nextAtMs = this.#clock.elapsed() + RECOUNT_MS;
  }

  recordAnswer(askedAtMs: number): void {
    const tookMs = this.#clock.elapsed() - askedAtMs;
    // One slow count, such as the first, says little about the next receive.
    this.#roundTripMs = Math.min(tookMs, 2 * this.#roundTripMs + 1, RECOUNT_MS);
  }
}

/**
 * The broker may count messages that only other workers can get, as in their partitions. Once
 * counted messages have failed to come, the queue no longer waits for any, until some come in time.
 */
export class CountTrust {
  readonly #inTimeMs: number;
  #isTrusted = true;
  /** When the last request began that was given up for lack of trust. */
  #cutShortAtMs: number | undefined;

  /** @param inTimeMs How soon after its request a message must come to restore the trust. */
  constructor(inTimeMs: number) {
    this.#inTimeMs = inTimeMs;
  }

  get isTrusted(): boolean {
    return this.#isTrusted;
  }

  /** Called when the broker has counted no message, or has filled a request. */
  restore(): void {
    this.#isTrusted = true;
  }

  /** Called when counted messages have failed to come. */
  lose(): void {
    this.#isTrusted = false;
  }

  recordCutShort(requestedAtMs: number): void {
    this.#cutShortAtMs = requestedAtMs;
  }

  /** Messages that come soon after a request was cut short were merely slower than the count. */
  recordArrival(nowMs: number): void {
    if (this.#cutShortAtMs === undefined) return;
    if (nowMs - this.#cutShortAtMs < this.#inTimeMs) this.restore();
  }
}
