/**
 * Tracks the URNs whose messages a worker keeps _releasing_ (requeueing), for its status report.
 * `RecentRuns` keeps one list for URNs without a handler, and one for deferrals.
 *
 * @module
 */

import { MAX_ROW_URNS, RECENT_MS, type ReleasedUrn, truncate } from "./worker_row.ts";

/** The time to allow for a due message to reach a worker again. */
const REDELIVERY_ALLOWANCE_MS = 120_000;

/** One URN's releases, from the first at `sinceMs` to the last at `atMs`. */
interface ReleaseHistory {
  readonly sinceMs: number;
  atMs: number;
  /** The longest delay that any of these releases has asked for. */
  delayMs: number;
  /** The deferred message's id, or null if there were several. Undefined for an unknown URN. */
  onlyId: string | null | undefined;
}

/** A bounded list of released URNs. Times are by `Clock.elapsed`, until `report` converts them. */
export class ReleasedUrns {
  readonly #historyByUrn: Map<string, ReleaseHistory> = new Map();

  /** Records a release. For a deferral, pass the message's id as `deferredId`. */
  add(urn: string, delayMs: number, nowMs: number, deferredId?: string): void {
    const history = this.#historyByUrn.get(urn);
    if (history) {
      history.atMs = nowMs;
      history.delayMs = Math.max(history.delayMs, delayMs);
      if (history.onlyId !== deferredId) history.onlyId = null;
    } else if (this.#historyByUrn.size < MAX_ROW_URNS) {
      this.#historyByUrn.set(urn, { sinceMs: nowMs, atMs: nowMs, delayMs, onlyId: deferredId });
    }
  }

  /** Forgets a URN. Called when one of its messages has been handled. */
  delete(urn: string): void {
    if (this.#historyByUrn.size > 0) this.#historyByUrn.delete(urn);
  }

  /** Drops stale URNs, and returns the rest. Adding `unixOffsetMs` converts to Unix time. */
  report(nowMs: number, unixOffsetMs: number): ReleasedUrn[] {
    for (const [urn, { atMs, delayMs }] of this.#historyByUrn) {
      // Other workers receive the message too, so it may not return to this one for a long time.
      if (nowMs - atMs > RECENT_MS + 2 * delayMs) this.#historyByUrn.delete(urn);
    }
    return [...this.#historyByUrn].map(([urn, { sinceMs, atMs, delayMs, onlyId }]) => ({
      urn: truncate(urn),
      sinceMs: Math.round(sinceMs + unixOffsetMs),
      atMs: Math.round(atMs + unixOffsetMs),
      backByMs: Math.round(atMs + unixOffsetMs + 2 * delayMs + REDELIVERY_ALLOWANCE_MS),
      ...(onlyId !== undefined &&
        { deferral: { longestMs: delayMs, onlyId: onlyId && truncate(onlyId) } }),
    }));
  }
}
