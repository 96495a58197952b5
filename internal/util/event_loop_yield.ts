/**
 * Keeps a loop of async calls that do no real I/O from starving timers and process signals.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";

/** The time between probes. A timer or a process signal is delayed by at most twice this. */
const YIELD_INTERVAL_MS = 15;

/**
 * Yields to the event loop, so that calls without I/O do not block timers and signals. It
 * periodically sets a zero-delay timer, the _probe_. A probe that has not fired after
 * `YIELD_INTERVAL_MS` is _overdue_: the event loop is starved, so callers wait for the probe.
 *
 * @internal Exported for the packages of this library.
 */
export class EventLoopYield {
  readonly #clock: Clock;
  readonly #closing: AbortController = new AbortController();
  /** When the pending probe started or, if there is none, when the last probe fired. */
  #intervalStartMs: number;
  #probe: Promise<void> | undefined;

  /** Creates an instance. It sets no timer until `ifOverdue` needs one. */
  constructor(clock: Clock) {
    this.#clock = clock;
    this.#intervalStartMs = clock.elapsed();
  }

  /**
   * Returns a promise for the next event-loop turn if the probe is overdue, or `undefined` if the
   * caller need not wait. Starts a new probe when one is due.
   */
  ifOverdue(nowMs: number = this.#clock.elapsed()): Promise<void> | undefined {
    if (nowMs - this.#intervalStartMs < YIELD_INTERVAL_MS) return undefined;
    if (this.#probe !== undefined) return this.#probe;
    this.#intervalStartMs = nowMs;
    const onProbeFired = (): void => {
      this.#probe = undefined;
      this.#intervalStartMs = this.#clock.elapsed();
    };
    this.#probe = this.#clock.sleep(0, this.#closing.signal).then(onProbeFired, onProbeFired);
    return undefined;
  }

  /** Clears the timer, and lets waiting callers continue. */
  close(): void {
    this.#closing.abort();
  }
}
