/**
 * The sliding window of one name, as the SQL store keeps it in a row.
 *
 * @module
 */

import { type RateLimitGrant, withUnused } from "../../runtime/api/rate_limit_store.ts";
import type { Step } from "./step.ts";

/** Starts that count until the same time. */
type Entry = readonly [endsAtMs: number, starts: number];

/** The starts of one name, the oldest first, and the end of its pause. Times are those of the store's clock. */
export interface Window {
  readonly entries: readonly Entry[];
  readonly pausedUntilMs: number;
}

/**
 * Applies a step.
 *
 * @param nowMs The time, rounded down. Starts and pauses count from the next millisecond, so none ends early.
 */
export function advance(
  before: Window,
  { count, max, perMs, grainMs, pauseMs }: Step,
  nowMs: number,
): { readonly window: Window; readonly grant: RateLimitGrant } {
  const entries = before.entries.filter(([endsAtMs]) => endsAtMs > nowMs);
  const pausedUntilMs = Math.max(before.pausedUntilMs, pauseMs > 0 ? nowMs + 1 + pauseMs : 0);
  const isPaused = pausedUntilMs > nowMs;
  let used = entries.reduce((sum, [, starts]) => sum + starts, 0);
  const taken = isPaused ? 0 : Math.max(0, Math.min(count, max - used));
  if (taken > 0) {
    const endsAtMs = Math.ceil((nowMs + 1) / grainMs) * grainMs + perMs;
    // The entries stay in order, also when the clock has gone back.
    const joined = (entries.at(-1)?.[0] ?? 0) >= endsAtMs ? entries.pop() : undefined;
    entries.push(joined ? [joined[0], joined[1] + taken] : [endsAtMs, taken]);
    used += taken;
  }
  const window = { entries, pausedUntilMs };
  if (!isPaused && used < max) return { window, grant: { taken, left: max - used, waitMs: 0 } };
  const unused = max - used;
  let freeAtMs = pausedUntilMs;
  // After `max` was lowered, more than one entry may have to end.
  for (const [endsAtMs, starts] of entries) {
    if (used < max) break;
    used -= starts;
    freeAtMs = Math.max(freeAtMs, endsAtMs);
  }
  return { window, grant: withUnused({ taken, left: 0, waitMs: freeAtMs - nowMs }, unused) };
}

/** Writes entries as JSON pairs. Each time is the distance from the one before, which keeps the row short. */
export function entriesToText(entries: readonly Entry[]): string {
  return JSON.stringify(
    entries.map(([endsAtMs, starts], at) => [endsAtMs - (entries[at - 1]?.[0] ?? 0), starts]),
  );
}

/** Reads the text of {@linkcode entriesToText}. */
export function entriesOf(text: string): Entry[] {
  let endsAtMs = 0;
  return (JSON.parse(text) as Entry[]).map(([laterMs, starts]) => [endsAtMs += laterMs, starts]);
}
