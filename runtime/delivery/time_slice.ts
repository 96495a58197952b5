/**
 * Gives sockets, timers and signals a turn while handlers compute. Without it, heartbeats and lease extensions would
 * starve, and the broker would deliver the same messages again.
 *
 * @module
 */

import { type Clock, ioTurn, systemClock } from "../../core/clock.ts";

/** After this much work no handler starts until the event loop has had a turn. All times are milliseconds. */
const SLICE_MS = 100;
/** The interval of the probe. One that fires within this time shows an event loop that turns by itself. */
const PROBE_MS = 20;
/** A clock of the user that follows the real time differs from it by less than this. */
const MAX_DRIFT_MS = 5;

/** All workers of a client share one, because they share the event loop. A timer of 0 measures the work. */
export class TimeSlice {
  readonly #clock: Clock;
  /** Those that wait for a turn, in the order of their arrival, so that a busy queue starves no other. */
  readonly #waiting: (() => void)[] = [];
  #probe: AbortController | undefined;
  #workers = 0;
  #probedAtMs = -Infinity;
  /** The distance of the clock from the real time, when the probe was set. */
  #offsetMs = 0;
  /** The lateness of the last probes in a row. On Deno an overdue timer can fire while sockets stay unread. */
  #spentMs = 0;
  #turning: Promise<void> | undefined;

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** Called before each start. Returns the wait for a turn, or undefined when the handler may start at once. */
  claim(): Promise<void> | undefined {
    if (this.#measure() < SLICE_MS) return undefined;
    this.#turning ??= this.#turn();
    return new Promise((resolve) => this.#waiting.push(resolve));
  }

  /** Notes a worker. */
  join(): void {
    this.#workers++;
  }

  /** Notes the end of a worker. The last one leaves no timer behind. */
  async leave(): Promise<void> {
    if (--this.#workers > 0) return;
    if (this.#turning) await this.#turning;
    this.#probe?.abort(null);
  }

  /** Returns the work since the last turn, and sets a probe when one is due. */
  #measure(): number {
    const nowMs = this.#clock.elapsed();
    if (this.#probe === undefined) {
      if (nowMs - this.#probedAtMs < PROBE_MS) return this.#spentMs;
      const probe = this.#probe = new AbortController();
      this.#probedAtMs = nowMs;
      this.#offsetMs = nowMs - systemClock.elapsed();
      void this.#clock.sleep(0, probe.signal).then(() => {
        if (this.#probe !== probe) return;
        const lateMs = this.#lateMs(this.#clock.elapsed());
        const hasTurned = lateMs < PROBE_MS && !probe.signal.aborted && !this.#turning;
        this.#spentMs = hasTurned ? 0 : this.#spentMs + lateMs;
        this.#probe = undefined;
      });
    }
    return this.#spentMs + this.#lateMs(nowMs);
  }

  /** Returns the age of the probe. The jump of a fake clock is no work. */
  #lateMs(nowMs: number): number {
    const isReal = this.#clock === systemClock ||
      Math.abs(nowMs - systemClock.elapsed() - this.#offsetMs) < MAX_DRIFT_MS;
    return isReal ? nowMs - this.#probedAtMs : 0;
  }

  async #turn(): Promise<void> {
    do {
      await ioTurn();
      this.#probe?.abort(null);
      [this.#probe, this.#probedAtMs, this.#spentMs] = [undefined, -Infinity, 0];
      while (this.#waiting.length > 0 && this.#measure() < SLICE_MS) {
        this.#waiting.shift()!();
        // It does its work in this promise job.
        await undefined;
      }
    } while (this.#waiting.length > 0);
    this.#turning = undefined;
  }
}
