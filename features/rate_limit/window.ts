/**
 * The sliding window algorithm of the SQL and memory stores. The Redis store has a copy in Lua.
 *
 * A _start_ is permission for one message to begin, and counts against the limit for `perMs`. A
 * limit's _window_ lists the starts that still count, grouped into _entries_ by when they expire.
 * More starts are granted while the total is below `max` and the limit is not paused.
 *
 * @module
 */

import type { BookingRefusal } from "../../runtime/api/booking.ts";
import { type RateLimitGrant, withUnused } from "../../runtime/api/rate_limit_store.ts";
import type { Step, StepResult, StepWindow } from "./step.ts";

/** A number of starts that expire at the same time. */
type Entry = readonly [endsAtMs: number, starts: number];

/** A limit's entries, oldest first, and the end of its pause. Times are on the store's clock. */
export interface Window {
  readonly entries: readonly Entry[];
  readonly pausedUntilMs: number;
}

/**
 * Drops expired entries, applies any pause, and counts each message in all its windows or in none.
 *
 * @param previous The stored windows, in the order of `step.windows`.
 * @param nowMs The current time, rounded down. Starts and pauses count from the next millisecond,
 *   so that none expires early.
 */
export function advance(
  previous: readonly Window[],
  step: Step,
  nowMs: number,
): { readonly windows: readonly Window[]; readonly result: StepResult } {
  const windows = step.windows.map((limit, index) =>
    new WindowUpdate(previous[index]!, limit, step.pauseMs, nowMs)
  );
  const refusals: (BookingRefusal | undefined)[] = [];
  for (const { charges, onlyLooks, follows } of step.messages) {
    const unmet = charges.find(({ window, cost }) => !windows[window]!.admits(cost));
    const refusal = follows.map((index) => refusals[index]).find(Boolean) ??
      (unmet && { window: unmet.window, waitMs: windows[unmet.window]!.waitMsFor(unmet.cost) });
    refusals.push(refusal);
    for (const { window, cost, upTo = cost } of refusal ? [] : charges) {
      if (onlyLooks) windows[window]!.reserved += cost;
      else if (cost > 0) windows[window]!.takeUpTo(upTo);
    }
  }
  return {
    windows: windows.map(({ entries, pausedUntilMs }) => ({ entries, pausedUntilMs })),
    result: { refusals, states: windows.map((window) => window.toGrant()) },
  };
}

/** A copy of a window, which one step changes. */
class WindowUpdate implements Window {
  readonly entries: Entry[];
  readonly pausedUntilMs: number;
  /** The room that is set aside for the messages that only look. */
  reserved = 0;
  readonly #limit: StepWindow;
  readonly #nowMs: number;
  /** `max` minus the starts in `entries`. It is negative if `max` was lowered. */
  #room: number;
  #taken = 0;

  constructor(previous: Window, limit: StepWindow, pauseMs: number, nowMs: number) {
    this.entries = previous.entries.filter(([endsAtMs]) => endsAtMs > nowMs);
    this.pausedUntilMs = Math.max(previous.pausedUntilMs, pauseMs > 0 ? nowMs + 1 + pauseMs : 0);
    this.#limit = limit;
    this.#nowMs = nowMs;
    this.#room = this.entries.reduce((room, [, starts]) => room - starts, limit.max);
  }

  admits(cost: number): boolean {
    return this.pausedUntilMs <= this.#nowMs && (cost === 0 || cost <= this.#room - this.reserved);
  }

  /** Returns the time until the pause is over, and `cost` fits or the window is empty. */
  waitMsFor(cost: number): number {
    let freeAtMs = Math.max(this.#nowMs, this.pausedUntilMs);
    let room = this.#room;
    for (const [endsAtMs, starts] of this.entries) {
      if (cost === 0 || cost <= room) break;
      room += starts;
      freeAtMs = Math.max(freeAtMs, endsAtMs);
    }
    return freeAtMs - this.#nowMs;
  }

  takeUpTo(count: number): void {
    const { grainMs, perMs } = this.#limit;
    const starts = Math.min(count, this.#room);
    const endsAtMs = Math.ceil((this.#nowMs + 1) / grainMs) * grainMs + perMs;
    // Merge into the newest entry unless it expires sooner. That keeps the entries sorted even if
    // the clock has gone back.
    const newest = (this.entries.at(-1)?.[0] ?? 0) >= endsAtMs ? this.entries.pop() : undefined;
    this.entries.push(newest ? [newest[0], newest[1] + starts] : [endsAtMs, starts]);
    this.#room -= starts;
    this.#taken += starts;
  }

  toGrant(): RateLimitGrant {
    const waitMs = this.waitMsFor(1);
    const grant = { taken: this.#taken, left: waitMs > 0 ? 0 : this.#room, waitMs };
    return waitMs > 0 ? withUnused(grant, this.#room) : grant;
  }
}

/** Returns the window without `count` of the starts that expire at `endsAtMs`. */
export function withoutStarts(window: Window, endsAtMs: number, count: number): Window {
  const entries = window.entries
    .map(([atMs, starts]): Entry => [atMs, atMs === endsAtMs ? starts - count : starts])
    .filter(([, starts]) => starts > 0);
  return { ...window, entries };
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

export function entriesFromText(text: string): Entry[] {
  let endsAtMs = 0;
  return (JSON.parse(text) as Entry[]).map(([deltaMs, starts]) => {
    endsAtMs += deltaMs;
    return [endsAtMs, starts];
  });
}
