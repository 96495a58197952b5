/**
 * The URNs that one worker keeps releasing: it has no handler for them, or their handler defers them.
 *
 * @module
 */

import { cutText, MAX_ROW_URNS, RECENT_MS, type ReleasedUrn } from "./worker_row.ts";

/** The time that a due message may take to reach a worker again, in milliseconds. */
const RETURN_MS = 120_000;

/** The releases of one URN. */
interface Releases {
  readonly sinceMs: number;
  atMs: number;
  /** The longest delay. */
  delayMs: number;
  /** The id of the one message that was deferred, and null for several. Undefined for an unknown URN. */
  onlyId: string | null | undefined;
}

/** Times are milliseconds of `Clock.elapsed`. */
export class ReleasedUrns {
  readonly #byUrn: Map<string, Releases> = new Map();

  /** Notes a release, or the deferral of the message with that id. */
  add(urn: string, delayMs: number, nowMs: number, deferredId?: string): void {
    const known = this.#byUrn.get(urn);
    if (known) {
      known.atMs = nowMs;
      known.delayMs = Math.max(known.delayMs, delayMs);
      if (known.onlyId !== deferredId) known.onlyId = null;
    } else if (this.#byUrn.size < MAX_ROW_URNS) {
      this.#byUrn.set(urn, { sinceMs: nowMs, atMs: nowMs, delayMs, onlyId: deferredId });
    }
  }

  /** Forgets a URN, because one of its messages was handled. */
  delete(urn: string): void {
    if (this.#byUrn.size > 0) this.#byUrn.delete(urn);
  }

  /** Returns the list of the row. `offsetMs` turns a time into Unix time. */
  report(nowMs: number, offsetMs: number): ReleasedUrn[] {
    for (const [urn, { atMs, delayMs }] of this.#byUrn) {
      // Other workers get the message too, so it may stay away from this one for long.
      if (nowMs - atMs > RECENT_MS + 2 * delayMs) this.#byUrn.delete(urn);
    }
    return [...this.#byUrn].map(([urn, { sinceMs, atMs, delayMs, onlyId }]) => ({
      urn: cutText(urn),
      sinceMs: Math.round(sinceMs + offsetMs),
      atMs: Math.round(atMs + offsetMs),
      backByMs: Math.round(atMs + offsetMs + 2 * delayMs + RETURN_MS),
      ...(onlyId !== undefined &&
        { deferral: { longestMs: delayMs, onlyId: onlyId && cutText(onlyId) } }),
    }));
  }
}
