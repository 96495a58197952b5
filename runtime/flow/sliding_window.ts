/**
 * Counts the starts of a rate limit in one process.
 *
 * @module
 */

import { BoundedMap } from "../../internal/util/bounded_map.ts";
import type { RateLimitGrant, RateLimitRequest } from "../api/rate_limit_store.ts";

/** A window has at most about this many entries. A larger limit counts each start a thousandth of its span longer. */
const MAX_ENTRIES = 1_000;

/** The most keys that are paused at a time. A forgotten one meets its next 429 sooner. */
const MAX_PAUSES = 10_000;

/** The starts that still count under one name, the oldest first. */
interface Window {
  readonly entries: { readonly endsAtMs: number; count: number }[];
  used: number;
}

/** A name, and the limit that counts under it. */
export interface Counted extends Pick<RateLimitRequest, "max" | "perMs"> {
  readonly name: string;
}

/** The starts of one name that are neither counted nor given back yet. */
interface Reserved {
  count: number;
  /** Resolved when one is given back, or the last one is counted. */
  decided?: PromiseWithResolvers<void> | undefined;
}

/** The sliding windows of a client, by name. No span of `perMs` ever has more than `max` starts. */
export class SlidingWindows {
  readonly #windows: Map<string, Window> = new Map();
  /** The end of the pause of each name. */
  readonly #pauses: Map<string, number> = new BoundedMap(MAX_PAUSES);
  readonly #reserved: Map<string, Reserved> = new Map();
  readonly #reservations: Map<object, readonly Counted[]> = new Map();
  /** The number of starts of each name that are taken, and whose span has not begun. */
  readonly #held: Map<string, number> = new Map();
  #sweepAtSize = MAX_ENTRIES;

  /** Reserves one start under each of some names, until {@linkcode SlidingWindows.endReservation}. */
  reserve(owner: object, names: readonly Counted[]): void {
    this.#reservations.set(owner, names);
    for (const { name } of names) {
      const reserved = this.#reserved.get(name) ?? { count: 0 };
      this.#reserved.set(name, reserved);
      reserved.count++;
    }
  }

  /** Counts the reserved starts of an owner at a time, or without a time gives them back. */
  endReservation(owner: object, atMs?: number): void {
    if (this.#reservations.size === 0) return;
    const names = this.#unreserve(owner, atMs !== undefined);
    if (atMs !== undefined) this.#count(names, atMs);
  }

  /** Takes the reserved starts of an owner for good. They stay in use until a span after the time that the result gets. */
  hold(owner: object): (atMs: number) => void {
    const names = this.#unreserve(owner, true);
    this.#addHeld(names, 1);
    return (atMs) => {
      this.#addHeld(names, -1);
      this.#count(names, atMs);
    };
  }

  #unreserve(owner: object, isUsed: boolean): readonly Counted[] {
    const names = this.#reservations.get(owner) ?? [];
    this.#reservations.delete(owner);
    for (const { name } of names) {
      const reserved = this.#reserved.get(name)!;
      if (--reserved.count === 0) this.#reserved.delete(name);
      else if (isUsed) continue;
      reserved.decided?.resolve();
      reserved.decided = undefined;
    }
    return names;
  }

  /** It asks for no room, because a larger limit of the same name may have used that meanwhile. */
  #count(names: readonly Counted[], atMs: number): void {
    for (const one of names) this.#add(this.#windowAt(one.name, atMs), one, 1, atMs);
  }

  #addHeld(names: readonly Counted[], change: 1 | -1): void {
    for (const { name } of names) {
      const count = (this.#held.get(name) ?? 0) + change;
      if (count === 0) this.#held.delete(name);
      else this.#held.set(name, count);
    }
  }

  /** Returns the open reservations of a name. */
  reservedOf(name: string): Reserved | undefined {
    return this.#reserved.size > 0 ? this.#reserved.get(name) : undefined;
  }

  /** Pauses a name until a time. It never shortens a pause. */
  pause(name: string, untilMs: number): void {
    this.#pauses.set(name, Math.max(untilMs, this.#pauses.get(name) ?? untilMs));
  }

  /** Returns the time for which a name is still paused, or 0. */
  pausedMs(name: string, nowMs: number): number {
    const leftMs = (this.#pauses.get(name) ?? nowMs) - nowMs;
    if (leftMs < 0) this.#pauses.delete(name);
    return Math.max(0, leftMs);
  }

  /** True while a name may be paused. */
  get hasPauses(): boolean {
    return this.#pauses.size > 0;
  }

  /** As a store's `take`, at the time `nowMs`. */
  take(name: string, { count, max, perMs }: RateLimitRequest, nowMs: number): RateLimitGrant {
    const window = this.#windowAt(name, nowMs);
    const { entries } = window;
    const room = Math.max(0, max - window.used - (this.#held.get(name) ?? 0));
    const taken = Math.max(0, Math.min(count, room));
    if (taken > 0) this.#add(window, { name, max, perMs }, taken, nowMs);
    const left = room - taken;
    const waitMs = entries[0] ? entries[0].endsAtMs - nowMs : perMs;
    return { taken, left, waitMs: left > 0 ? 0 : waitMs };
  }

  /** Returns the window of a name, without the starts that have ended. */
  #windowAt(name: string, nowMs: number): Window {
    const window = this.#windows.get(name) ?? { entries: [], used: 0 };
    const { entries } = window;
    while (entries.length > 0 && entries[0]!.endsAtMs <= nowMs) {
      window.used -= entries.shift()!.count;
    }
    return window;
  }

  #add(window: Window, { name, max, perMs }: Counted, count: number, nowMs: number): void {
    const { entries } = window;
    const grainMs = perMs / MAX_ENTRIES;
    const endsAtMs = perMs + (max > MAX_ENTRIES ? Math.ceil(nowMs / grainMs) * grainMs : nowMs);
    if (entries.at(-1)?.endsAtMs === endsAtMs) entries.at(-1)!.count += count;
    else entries.push({ endsAtMs, count });
    window.used += count;
    this.#windows.set(name, window);
    if (this.#windows.size > this.#sweepAtSize) this.#sweep(nowMs);
  }

  /** Forgets the keys that have not come for a whole span. */
  #sweep(nowMs: number): void {
    for (const [name, { entries }] of this.#windows) {
      if ((entries.at(-1)?.endsAtMs ?? nowMs) <= nowMs) this.#windows.delete(name);
    }
    this.#sweepAtSize = Math.max(MAX_ENTRIES, 2 * this.#windows.size);
  }
}
