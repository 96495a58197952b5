/**
 * Enforces rate limits within one process, by recording when messages start. Each start counts
 * against its limit for the next `perMs`. Starts are grouped by _name_, which identifies a limit
 * and, if the limit is per key, the key.
 *
 * A delivery, the _owner_, first _reserves_ its start. The start is then counted, or cancelled if
 * the run ends before it reaches the user's code. A batch _holds_ its members' reservations in
 * order to count them together.
 *
 * @module
 */

import { BoundedMap } from "../../internal/util/bounded_map.ts";
import type { RateLimitGrant, RateLimitRequest } from "../api/rate_limit_store.ts";

/**
 * Approximate maximum number of entries in a window. If a limit's `max` is larger, start times are
 * rounded up so that starts share entries. A start then counts for up to 0.1% longer than `perMs`.
 */
const MAX_ENTRIES = 1_000;

/** Maximum number of paused names. A key whose pause is evicted gets its next HTTP 429 sooner. */
const MAX_PAUSES = 10_000;

/** The starts that still count under one name, oldest first. `used` is the sum of their counts. */
interface Window {
  readonly entries: { readonly endsAtMs: number; count: number }[];
  used: number;
}

export interface NamedLimit extends Pick<RateLimitRequest, "max" | "perMs"> {
  readonly name: string;
  /** The number of starts. */
  readonly cost: number;
}

/** The reservations under one name that are neither counted nor cancelled yet. */
interface PendingReservations {
  count: number;
  /** Set by a caller that waits for room. Resolves when one is cancelled, or `count` reaches 0. */
  decided?: PromiseWithResolvers<void> | undefined;
}

/** The starts that a name has left, and if it has none, the time until that changes. */
export interface Capacity extends Pick<RateLimitGrant, "left" | "waitMs"> {
  /** Set if the last starts are reserved, so that the wait is unknown. See `Refusal.undecided`. */
  readonly undecided?: Promise<void> | undefined;
}

/** A client's sliding windows, by name. No period of `perMs` ever has more than `max` starts. */
export class SlidingWindows {
  readonly #windows: Map<string, Window> = new Map();
  readonly #pausedUntilMs: Map<string, number> = new BoundedMap(MAX_PAUSES);
  readonly #reservationsByName: Map<string, PendingReservations> = new Map();
  readonly #reservedLimitsByOwner: Map<object, readonly NamedLimit[]> = new Map();
  /** The number of held starts by name. They use up room, but their `perMs` has not begun. */
  readonly #heldCountByName: Map<string, number> = new Map();
  #windowCountForCleanup = MAX_ENTRIES;

  /** Reserves starts under each limit, until {@linkcode SlidingWindows.endReservation}. */
  reserve(owner: object, limits: readonly NamedLimit[]): void {
    this.#reservedLimitsByOwner.set(owner, limits);
    for (const { name, cost } of limits) {
      const reservations = this.#reservationsByName.get(name) ?? { count: 0 };
      this.#reservationsByName.set(name, reservations);
      reservations.count += cost;
    }
  }

  /** Counts the owner's reserved starts as of `atMs`, or cancels them if `atMs` is undefined. */
  endReservation(owner: object, atMs?: number): void {
    if (this.#reservedLimitsByOwner.size === 0) return;
    const limits = this.#removeReservations(owner, atMs !== undefined);
    if (atMs !== undefined) this.#countStarts(limits, atMs);
  }

  /**
   * Holds the owner's reserved starts, so that they can no longer be cancelled. Returns a function
   * that counts them as of `atMs`. They use up room from now until `atMs + perMs`.
   */
  hold(owner: object): (atMs: number) => void {
    const limits = this.#removeReservations(owner, true);
    this.#adjustHeld(limits, 1);
    return (atMs) => {
      this.#adjustHeld(limits, -1);
      this.#countStarts(limits, atMs);
    };
  }

  #removeReservations(owner: object, isStartUsed: boolean): readonly NamedLimit[] {
    const limits = this.#reservedLimitsByOwner.get(owner) ?? [];
    this.#reservedLimitsByOwner.delete(owner);
    for (const { name, cost } of limits) {
      const reservations = this.#reservationsByName.get(name)!;
      reservations.count -= cost;
      // A used start frees no room, so it wakes the waiters only if it was the last reservation.
      if (reservations.count === 0) this.#reservationsByName.delete(name);
      else if (isStartUsed) continue;
      reservations.decided?.resolve();
      reservations.decided = undefined;
    }
    return limits;
  }

  /** Counts the starts even without room, which a larger limit of the same name may have taken. */
  #countStarts(limits: readonly NamedLimit[], atMs: number): void {
    for (const limit of limits) {
      this.#addStarts(this.#prunedWindow(limit.name, atMs), limit, atMs);
    }
  }

  #adjustHeld(limits: readonly NamedLimit[], change: 1 | -1): void {
    for (const { name, cost } of limits) {
      const count = (this.#heldCountByName.get(name) ?? 0) + change * cost;
      if (count === 0) this.#heldCountByName.delete(name);
      else this.#heldCountByName.set(name, count);
    }
  }

  /** Returns how many starts a limit has left under `name`, minus the reserved ones. */
  capacity(
    name: string,
    { max, perMs }: Pick<RateLimitRequest, "max" | "perMs">,
    nowMs: number,
  ): Capacity {
    const grant = this.take(name, { count: 0, max, perMs }, nowMs);
    const reserved = this.#reservationsByName.size > 0
      ? this.#reservationsByName.get(name)
      : undefined;
    if (reserved === undefined) return grant;
    if (grant.left > reserved.count) return { left: grant.left - reserved.count, waitMs: 0 };
    reserved.decided ??= Promise.withResolvers();
    return { left: 0, waitMs: 0, undecided: reserved.decided.promise };
  }

  /** Pauses a name until `untilMs`. An existing pause is never shortened. */
  pause(name: string, untilMs: number): void {
    this.#pausedUntilMs.set(name, Math.max(untilMs, this.#pausedUntilMs.get(name) ?? untilMs));
  }

  /** Returns the remaining time of a name's pause, or 0. Removes a pause that has expired. */
  pausedMs(name: string, nowMs: number): number {
    const remainingMs = (this.#pausedUntilMs.get(name) ?? nowMs) - nowMs;
    if (remainingMs < 0) this.#pausedUntilMs.delete(name);
    return Math.max(0, remainingMs);
  }

  /** True if any name may be paused. An expired pause counts until `pausedMs` removes it. */
  get hasPauses(): boolean {
    return this.#pausedUntilMs.size > 0;
  }

  /** Grants and counts up to `count` starts, as `RateLimitStore.take` does. It ignores reservations. */
  take(name: string, { count, max, perMs }: RateLimitRequest, nowMs: number): RateLimitGrant {
    const window = this.#prunedWindow(name, nowMs);
    const unheldMax = max - (this.#heldCountByName.get(name) ?? 0);
    const room = Math.max(0, unheldMax - window.used);
    const taken = Math.max(0, Math.min(count, room));
    if (taken > 0) this.#addStarts(window, { name, max, perMs, cost: taken }, nowMs);
    const left = room - taken;
    if (left > 0) return { taken, left, waitMs: 0 };
    let { used } = window;
    const freeing = window.entries.find(({ count }) => (used -= count) < unheldMax);
    return { taken, left, waitMs: freeing ? freeing.endsAtMs - nowMs : perMs };
  }

  /** Drops a name's expired starts and returns its window. A new window is not stored yet. */
  #prunedWindow(name: string, nowMs: number): Window {
    const window = this.#windows.get(name) ?? { entries: [], used: 0 };
    const { entries } = window;
    while (entries.length > 0 && entries[0]!.endsAtMs <= nowMs) {
      window.used -= entries.shift()!.count;
    }
    return window;
  }

  #addStarts(window: Window, { name, max, perMs, cost: count }: NamedLimit, nowMs: number): void {
    const { entries } = window;
    const resolutionMs = perMs / MAX_ENTRIES;
    const endsAtMs = perMs +
      (max > MAX_ENTRIES ? Math.ceil(nowMs / resolutionMs) * resolutionMs : nowMs);
    if (entries.at(-1)?.endsAtMs === endsAtMs) entries.at(-1)!.count += count;
    else entries.push({ endsAtMs, count });
    window.used += count;
    this.#windows.set(name, window);
    if (this.#windows.size > this.#windowCountForCleanup) this.#removeIdleWindows(nowMs);
  }

  /** Removes the windows that have had no start for a whole period. */
  #removeIdleWindows(nowMs: number): void {
    for (const [name, { entries }] of this.#windows) {
      if ((entries.at(-1)?.endsAtMs ?? nowMs) <= nowMs) this.#windows.delete(name);
    }
    this.#windowCountForCleanup = Math.max(MAX_ENTRIES, 2 * this.#windows.size);
  }
}
