/**
 * Tracks the URNs whose messages a worker keeps _releasing_ (requeueing), for its status report.
 * `RecentRuns` keeps one list for URNs without a handler, and one for deferrals.
 *
 * @module
 */

import { cutText, MAX_ROW_URNS, RECENT_MS, type ReleasedUrn } from "./worker_row.ts";

/** The time to allow for a due message to reach a worker again. */
const REDELIVERY_ALLOWANCE_MS = 120_000;

/** One URN's releases, from the first at `sinceMs` to the last at `atMs`. */
interface Releases {
  readonly sinceMs: number;
  atMs: number;
  /** The longest delay. */
  delayMs: number;
  /** The deferred message's id, or null if there were several. Undefined for an unknown URN. */
  onlyId: string | null | undefined;
}

/** A bounded list of released URNs. Times are by `Clock.elapsed`, until `report` converts them. */
export class ReleasedUrns {
  readonly #byUrn: Map<string, Releases> = new Map();

  /** Records a release. For a deferral, pass the message's id as `deferredId`. */
  add(urn: string, delayMs: number, nowMs: number, deferredId?: string): void {
    const releases = this.#byUrn.get(urn);
    if (releases) {
      releases.atMs = nowMs;
      releases.delayMs = Math.max(releases.delayMs, delayMs);
      if (releases.onlyId !== deferredId) releases.onlyId = null;
    } else if (this.#byUrn.size < MAX_ROW_URNS) {
      this.#byUrn.set(urn, { sinceMs: nowMs, atMs: nowMs, delayMs, onlyId: deferredId });
    }
  }

  /** Forgets a URN. Called when one of its messages has been handled. */
  delete(urn: string): void {
    if (this.#byUrn.size > 0) this.#byUrn.delete(urn);
  }

  /** Drops stale URNs, and returns the rest. Adding `offsetMs` converts a time to Unix time. */
  report(nowMs: number, offsetMs: number): ReleasedUrn[] {
    for (const [urn, { atMs, delayMs }] of this.#byUrn) {
      // Other workers receive the message too, so it may not return to this one for a long time.
      if (nowMs - atMs > RECENT_MS + 2 * delayMs) this.#byUrn.delete(urn);
    }
    return [...this.#byUrn].map(([urn, { sinceMs, atMs, delayMs, onlyId }]) => ({
      urn: cutText(urn),
      sinceMs: Math.round(sinceMs + offsetMs),
      atMs: Math.round(atMs + offsetMs),
      backByMs: Math.round(atMs + offsetMs + 2 * delayMs + REDELIVERY_ALLOWANCE_MS),
      ...(onlyId !== undefined &&
        { deferral: { longestMs: delayMs, onlyId: onlyId && cutText(onlyId) } }),
    }));
  }
}
