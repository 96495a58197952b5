/**
 * The URNs that one worker keeps releasing, because it has no handler for them.
 *
 * @module
 */

import { cutText, MAX_ROW_URNS, RECENT_MS, type ReleasedUrn } from "./worker_row.ts";

/** The time that a due message may take to reach a worker again, in milliseconds. */
const RETURN_MS = 120_000;

/** Times are milliseconds of `Clock.elapsed`. */
export class ReleasedUrns {
  readonly #byUrn: Map<string, { sinceMs: number; atMs: number }> = new Map();

  /** Notes a release. */
  add(urn: string, nowMs: number): void {
    const known = this.#byUrn.get(urn);
    if (known) known.atMs = nowMs;
    else if (this.#byUrn.size < MAX_ROW_URNS) this.#byUrn.set(urn, { sinceMs: nowMs, atMs: nowMs });
  }

  /** Returns the list of the row. `delayMs` is that of a release, and `offsetMs` turns a time into Unix time. */
  report(delayMs: number, nowMs: number, offsetMs: number): ReleasedUrn[] {
    for (const [urn, { atMs }] of this.#byUrn) {
      // Other workers get the message too, so it may stay away from this one for long.
      if (nowMs - atMs > RECENT_MS + 2 * delayMs) this.#byUrn.delete(urn);
    }
    return [...this.#byUrn].map(([urn, { sinceMs, atMs }]) => ({
      urn: cutText(urn),
      sinceMs: Math.round(sinceMs + offsetMs),
      atMs: Math.round(atMs + offsetMs),
      backByMs: Math.round(atMs + offsetMs + 2 * delayMs + RETURN_MS),
    }));
  }
}
