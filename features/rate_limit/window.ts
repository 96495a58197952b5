/**
 * The sliding window algorithm of the SQL and memory stores. The Redis store has a copy in Lua.
 *
 * A _start_ is permission for one message to begin, and counts against the limit for `perMs`. A
 * limit's _window_ lists the starts that still count, grouped into _entries_ by when they expire.
 * More starts are granted while the total is below `max` and the limit is not paused.
 *
 * @module
 */

import { type RateLimitGrant, withUnused } from "../../runtime/api/rate_limit_store.ts";
import type { Step } from "./step.ts";

/** A number of starts that expire at the same time. */
type Entry = readonly [endsAtMs: number, starts: number];

/** A limit's entries, oldest first, and the end of its pause. Times are on the store's clock. */
export interface Window {
  readonly entries: readonly Entry[];
  readonly pausedUntilMs: number;
}

/**
 * Drops expired entries, applies any pause, and grants as many of the requested starts as fit.
 *
 * @param nowMs The current time, rounded down. Starts and pauses count from the next millisecond,
 *   so that none expires early.
 */
export function advance(
  previous: Window,
  { count, max, perMs, grainMs, pauseMs, minCount }: Step,
  nowMs: number,
): { readonly window: Window; readonly grant: RateLimitGrant } {
  const entries = previous.entries.filter(([endsAtMs]) => endsAtMs > nowMs);
  const pausedUntilMs = Math.max(previous.pausedUntilMs, pauseMs > 0 ? nowMs + 1 + pauseMs : 0);
  const isPaused = pausedUntilMs > nowMs;
  let used = entries.reduce((sum, [, starts]) => sum + starts, 0);
  const taken = isPaused || max - used < minCount ? 0 : Math.min(count, max - used);
  if (taken > 0) {
    const endsAtMs = Math.ceil((nowMs + 1) / grainMs) * grainMs + perMs;
    // Merge into the newest entry unless it expires sooner. That keeps the entries sorted even if
    // the clock has gone back.
    const mergeTarget = (entries.at(-1)?.[0] ?? 0) >= endsAtMs ? entries.pop() : undefined;
    entries.push(mergeTarget ? [mergeTarget[0], mergeTarget[1] + taken] : [endsAtMs, taken]);
    used += taken;
  }
  const window = { entries, pausedUntilMs };
  if (!isPaused && used < max) return { window, grant: { taken, left: max - used, waitMs: 0 } };
  const unused = max - used; // During a pause, the starts that remain for afterwards.
  let freeAtMs = pausedUntilMs;
  // Find when the next start is possible. If `max` was lowered, several entries may have to expire.
  for (const [endsAtMs, starts] of entries) {
    if (used < max) break;
    used -= starts;
    freeAtMs = Math.max(freeAtMs, endsAtMs);
  }
  return { window, grant: withUnused({ taken, left: 0, waitMs: freeAtMs - nowMs }, unused) };
}

/** Returns the time from which a window no longer limits anything, and so may be deleted. */
export function endOf({ entries, pausedUntilMs }: Window): number {
  return Math.max(entries.at(-1)?.[0] ?? 0, pausedUntilMs);
}

/** Encodes entries as JSON pairs. Each time is relative to the previous, to keep the row short. */
export function entriesToText(entries: readonly Entry[]): string {
  return JSON.stringify(
    entries.map(([endsAtMs, starts], i) => [endsAtMs - (entries[i - 1]?.[0] ?? 0), starts]),
  );
}

/** Decodes the output of {@linkcode entriesToText}. */
export function entriesFromText(text: string): Entry[] {
  let endsAtMs = 0;
  return (JSON.parse(text) as Entry[]).map(([deltaMs, starts]) => {
    endsAtMs += deltaMs;
    return [endsAtMs, starts];
  });
}
