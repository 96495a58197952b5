/**
 * Rule 1: without a crash, a lost lease or a stop past its deadline, an attempt that has succeeded, its middleware
 * included, never runs again, whatever a store does.
 *
 * @module
 */

import type { Taken } from "../broker.ts";
import type { Work } from "../work.ts";
import type { Rule, World } from "../world.ts";

/** No history reaches a broker's `maxHoldMs` or calls `consume`, which would excuse a repeat too. */
export class Repeats implements Rule {
  readonly #world: World;
  /** The deliveries of each work whose handler has returned, unless their middleware has failed since. */
  readonly #successes: Map<Work, Set<Taken>> = new Map();
  readonly #cutOff: Set<Taken> = new Set();

  constructor(world: World) {
    this.#world = world;
  }

  handlerReturned(taken: Taken): void {
    this.#successes.set(
      taken.work,
      (this.#successes.get(taken.work) ?? new Set<Taken>()).add(taken),
    );
  }

  commitFailed(taken: Taken): void {
    this.#successes.get(taken.work)?.delete(taken);
  }

  cutOff(taken: Taken): void {
    this.#cutOff.add(taken);
  }

  handlerBegins({ work, item }: Taken): void {
    const { stores } = this.#world;
    // Only a mark keeps another copy from running. A cancelled job gets none, and a later message with its id runs.
    const isMarked = this.#world.has("idempotent") && !stores.hasFailed("claims") &&
      !work.isCancelled;
    for (const earlier of this.#successes.get(work) ?? []) {
      if (this.#cutOff.has(earlier)) continue;
      if (earlier.item !== item && work.hasTwin && !isMarked) continue;
      this.#world.broken(
        "1 a success never runs again",
        `${work} had succeeded in ${earlier.client.name}`,
      );
    }
  }
}
