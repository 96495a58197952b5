/**
 * The sliding window algorithm of the SQL and memory stores. The Redis store has a copy in Lua.
 *
 * A _start_ is permission for one message to begin, and counts against the limit for `perMs`. A
 * limit's _window_ lists the starts that still count, grouped into _entries_ by when they expire.
 * More starts are granted while the total is below `max` and the limit is not paused.
 *
 * @module
 */

import type { BookingRefusal, BookingResult } from "../../runtime/api/booking.ts";
import { type RateLimitGrant, withUnused } from "../../runtime/api/rate_limit_store.ts";
import type { BookingStep, Step } from "./step.ts";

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

/**
 * Counts each message of a booking in all its windows or in none.
 *
 * @param previous The stored windows, in the order of `booking.windows`.
 * @returns The new windows, the starts that were added to each, and the store's answer.
 */
export function book(
  previous: readonly Window[],
  { windows: limits, messages }: BookingStep,
  nowMs: number,
): { readonly windows: Window[]; readonly added: number[]; readonly result: BookingResult } {
  const windows = [...previous];
  const added = limits.map(() => 0);
  const lookedFor = limits.map(() => 0);
  const step = (index: number, count: number, max = limits[index]!.max) =>
    advance(windows[index]!, { ...limits[index]!, max, count, minCount: count, pauseMs: 0 }, nowMs);
  const refusals: (BookingRefusal | undefined)[] = [];
  for (const { charges, onlyLooks, follows } of messages) {
    let refusal = follows.map((index) => refusals[index]).find(Boolean);
    for (const { window, cost } of charges) {
      if (refusal) break;
      // The cost fits exactly when a limit that is lower by `cost - 1` has a start left.
      const max = cost === 0 ? Infinity : limits[window]!.max - cost + 1;
      const { left, waitMs } = step(window, 0, Math.max(1, max)).grant;
      if (left <= lookedFor[window]! || max < 1) refusal = { window, waitMs };
    }
    refusals.push(refusal);
    for (const { window, cost } of refusal ? [] : charges) {
      (onlyLooks ? lookedFor : added)[window]! += cost;
      if (!onlyLooks) windows[window] = step(window, cost).window;
    }
  }
  const states = limits.map((_, index) => step(index, 0).grant);
  return { windows, added, result: { refusals, states } };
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
