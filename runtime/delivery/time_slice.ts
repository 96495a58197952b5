/**
 * Yields to the event loop between CPU-bound handlers. Otherwise heartbeats and lease extensions
 * would starve, and the broker would deliver the same messages again.
 *
 * 1. A _probe_ is a timer with no delay. Its lateness shows how long the loop has been blocked.
 * 2. Once that time reaches `MAX_BLOCKED_MS`, `claim` makes the next handlers wait.
 * 3. They start after a _turn_ of the loop, in which sockets, timers and signals are served.
 *
 * @module
 */

import { type Clock, ioTurn, systemClock } from "../../core/clock.ts";

/** After this much work, no handler starts until the event loop has had a turn. */
const MAX_BLOCKED_MS = 100;
/** Minimum time between probes. A probe that fires within this time shows a responsive loop. */
const PROBE_INTERVAL_MS = 20;
/** A user's clock counts as following real time while it drifts by less than this. */
const MAX_DRIFT_MS = 5;

/** All workers of a client share one `TimeSlice`, because they share the event loop. */
export class TimeSlice {
  readonly #clock: Clock;
  /** The callers that wait for a turn. They resume in arrival order, so that no queue starves. */
  readonly #waiters: (() => void)[] = [];
  /** Set while a probe is pending. */
  #probe: AbortController | undefined;
  #workerCount = 0;
  #probeSetAtMs = -Infinity;
  /** The difference between `#clock` and real time when the probe was set. */
  #clockOffsetMs = 0;
  /**
   * The total lateness of consecutive late probes. A late probe does not reset it, because on Deno
   * an overdue timer can fire while sockets stay unread.
   */
  #blockedMs = 0;
  #pendingYield: Promise<void> | undefined;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Call before starting a handler. Returns a promise to wait for if the loop needs a turn. */
  claim(): Promise<void> | undefined {
    if (this.#measureBlockedMs() < MAX_BLOCKED_MS) return undefined;
    this.#pendingYield ??= this.#yieldAndReleaseWaiters();
    return new Promise((resolve) => this.#waiters.push(resolve));
  }

  join(): void {
    this.#workerCount++;
  }

  /** Undoes a worker's `join`. The last worker to leave cancels the probe, so no timer remains. */
  async leave(): Promise<void> {
    this.#workerCount--;
    if (this.#workerCount > 0) return;
    if (this.#pendingYield) await this.#pendingYield;
    this.#probe?.abort(null);
  }

  /** Returns how long the loop has gone without a turn. Also sets a new probe if one is due. */
  #measureBlockedMs(): number {
    const nowMs = this.#clock.elapsed();
    if (this.#probe === undefined) {
      if (nowMs - this.#probeSetAtMs < PROBE_INTERVAL_MS) return this.#blockedMs;
      const probe = new AbortController();
      this.#probe = probe;
      this.#probeSetAtMs = nowMs;
      this.#clockOffsetMs = nowMs - systemClock.elapsed();
      void this.#clock.sleep(0, probe.signal).then(() => {
        if (this.#probe !== probe) return;
        const latenessMs = this.#probeAgeMs(this.#clock.elapsed());
        const isLoopResponsive = latenessMs < PROBE_INTERVAL_MS && !probe.signal.aborted &&
          !this.#pendingYield;
        this.#blockedMs = isLoopResponsive ? 0 : this.#blockedMs + latenessMs;
        this.#probe = undefined;
      });
    }
    return this.#blockedMs + this.#probeAgeMs(nowMs);
  }

  /** Returns the probe's age. A fake clock's jump is not blocking work, so the age is then 0. */
  #probeAgeMs(nowMs: number): number {
    const followsRealTime = this.#clock === systemClock ||
      Math.abs(nowMs - systemClock.elapsed() - this.#clockOffsetMs) < MAX_DRIFT_MS;
    return followsRealTime ? nowMs - this.#probeSetAtMs : 0;
  }

  async #yieldAndReleaseWaiters(): Promise<void> {
    do {
      await ioTurn();
      this.#probe?.abort(null);
      this.#probe = undefined;
      this.#probeSetAtMs = -Infinity;
      this.#blockedMs = 0;
      while (this.#waiters.length > 0 && this.#measureBlockedMs() < MAX_BLOCKED_MS) {
        this.#waiters.shift()!();
        // Let the released caller run now, so that the next measurement includes its work.
        await undefined;
      }
    } while (this.#waiters.length > 0);
    this.#pendingYield = undefined;
  }
}
