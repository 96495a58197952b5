/**
 * Remembers the limits that one worker has lately reached, for its status report. When a quota is
 * renewed or a permit changes hands, no limit is reached for a moment, although it still sets the
 * queue's pace.
 *
 * @module
 */

import type { Waits } from "../../../runtime/api/waits.ts";

/** A queue's share is remembered for one period of its limit, within these bounds. */
const MIN_SHARE_MEMORY_MS = 10_000;
const MAX_SHARE_MEMORY_MS = 60_000;
const PERIOD_MEMORY_MS = 60_000;

/** Times are by `Clock.elapsed`. */
export class RecentLimits {
  #lastShare: Pick<Waits, "share" | "fullCap" | "rateLimits"> | undefined;
  #shareUntilMs = -Infinity;
  readonly #reachedAtMsByPeriod: Map<number, number> = new Map();

  /** Returns the longest period of the rate limits without a key that were reached lately. */
  longestPeriodMs(nowMs: number): number | undefined {
    const periodsMs = [...this.#reachedAtMsByPeriod]
      .filter(([, atMs]) => nowMs - atMs < PERIOD_MEMORY_MS).map(([perMs]) => perMs);
    return periodsMs.length > 0 ? Math.max(...periodsMs) : undefined;
  }

  /** Forgets the share, because the queue now waits for handler slots and not for a limit. */
  forgetShare(): void {
    this.#shareUntilMs = -Infinity;
  }

  /** Records `waits`, and returns it with any share of a limit that the queue has just waited for. */
  update(waits: Waits | undefined, nowMs: number): Waits | undefined {
    // `cost` describes a message that may no longer be waiting.
    const rateLimits = (waits?.rateLimits ?? []).filter(({ hasKey }) => !hasKey)
      .map(({ cost: _, ...limit }) => limit);
    for (const { perMs } of rateLimits) this.#reachedAtMsByPeriod.set(perMs, nowMs);
    if (waits?.share === undefined) {
      if (nowMs >= this.#shareUntilMs) return waits;
      return { held: 0, ...this.#lastShare, ...waits };
    }
    const { share, fullCap } = waits;
    const periodMs = Math.max(MIN_SHARE_MEMORY_MS, ...rateLimits.map(({ perMs }) => perMs));
    this.#lastShare = {
      share,
      ...(fullCap && { fullCap }),
      ...(rateLimits.length > 0 && { rateLimits }),
    };
    this.#shareUntilMs = nowMs + Math.min(periodMs, MAX_SHARE_MEMORY_MS);
    return waits;
  }
}
