/**
 * Decides when a worker next reads a shared cap's record, and when its _turn_ with the permits is
 * over (see `cap_proposal.ts`). Times are by `Clock.elapsed`.
 *
 * @module
 */

import type { Proposal, SyncContext } from "./cap_proposal.ts";

/** A due time that is before any other. */
export const IMMEDIATELY: number = -Infinity;

/** A permit takes up to about 150 ms to change hands, which is a tenth of such a turn. */
const TURN_MS = 1_400;

/**
 * The time between reads: for a worker that is next to get a permit, one that wants more than it
 * has, and one that only looks for other workers. Each is a multiple of the one before, so that the
 * reads of a worker's caps share a call.
 */
const POLL_MS = { next: 60, short: 240, content: 960 } as const;

/** A worker that has been next for this long waits for a long handler, and reads less often. */
const MAX_NEXT_MS = 3_000;

export class CapSchedule {
  #syncAtMs: number = IMMEDIATELY;
  /** Since when the worker has had usable permits. Undefined while it has none. */
  #turnSinceMs: number | undefined;
  /** Since when the worker has been next to get a permit. Undefined while it is not. */
  #nextSinceMs: number | undefined;

  get syncAtMs(): number {
    return this.#syncAtMs;
  }

  isTurnOver(nowMs: number): boolean {
    return this.#turnSinceMs !== undefined && nowMs - this.#turnSinceMs >= TURN_MS;
  }

  recordTurn(hasPermits: boolean, nowMs: number): void {
    this.#turnSinceMs = hasPermits ? this.#turnSinceMs ?? nowMs : undefined;
  }

  syncNow(): void {
    this.#syncAtMs = IMMEDIATELY;
  }

  syncAt(atMs: number): void {
    this.#syncAtMs = atMs;
  }

  pollSlowly(nowMs: number): void {
    this.#syncAtMs = nowMs + POLL_MS.content;
  }

  /** Schedules the next read of a worker that wants permits, after a confirmed proposal. */
  poll({ isShort, isNext, leavesOthersOut }: Proposal, { nowMs, phaseMs }: SyncContext): void {
    this.#nextSinceMs = isShort && isNext ? this.#nextSinceMs ?? nowMs : undefined;
    const expectsPermit = this.#nextSinceMs !== undefined &&
      nowMs - this.#nextSinceMs < MAX_NEXT_MS;
    const intervalMs = expectsPermit ? POLL_MS.next : isShort ? POLL_MS.short : POLL_MS.content;
    this.#syncAtMs = (Math.floor((nowMs - phaseMs) / intervalMs) + 1) * intervalMs + phaseMs;
    if (!leavesOthersOut || this.#turnSinceMs === undefined) return;
    const turnEndsAtMs = this.#turnSinceMs + TURN_MS;
    if (turnEndsAtMs > nowMs) this.#syncAtMs = Math.min(this.#syncAtMs, turnEndsAtMs);
  }
}
