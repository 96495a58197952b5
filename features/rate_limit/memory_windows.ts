/**
 * The rate limit store of `memoryCompanion`. Each limit is one sliding window; see `window.ts`.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import type { RateLimitStore } from "../../runtime/api/rate_limit_store.ts";
import { createStore } from "./step.ts";
import { advance, endOf, type Window } from "./window.ts";

const EMPTY_WINDOW: Window = { entries: [], pausedUntilMs: 0 };

/** The windows of all limits, which several clients can share. */
export class MemoryWindows {
  readonly #windowsByName: Map<string, Window> = new Map();
  /** Twice the size after the last purge, so that purging takes constant time per new name. */
  #purgeAtSize = 0;

  /** Returns a store that counts in these windows, by `clock`. */
  store(clock: Clock): Required<RateLimitStore> {
    return createStore((step) => {
      const nowMs = Math.floor(clock.now());
      const names = step.windows.map(({ name }) => name);
      const previous = names.map((name) => this.#windowsByName.get(name) ?? EMPTY_WINDOW);
      const { windows, result } = advance(previous, step, nowMs);
      names.forEach((name, index) => this.#windowsByName.set(name, windows[index]!));
      if (this.#windowsByName.size > this.#purgeAtSize) this.#purge(nowMs);
      return Promise.resolve(result);
    });
  }

  #purge(nowMs: number): void {
    for (const [name, window] of this.#windowsByName) {
      if (endOf(window) <= nowMs) this.#windowsByName.delete(name);
    }
    this.#purgeAtSize = 2 * this.#windowsByName.size;
  }
}
