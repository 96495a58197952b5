/**
 * Delays the rejection of `outbox.publish` until its _neighbours_ have settled: the other publishes
 * that were started in the same _tick_ (synchronous run of code).
 *
 * Under `Promise.all`, the first error makes the caller roll back. A neighbour that is still
 * waiting for a plugin would write its row after the rollback, and that row would commit on its
 * own. Publishes cannot be grouped by transaction instead, because callers may wrap the transaction
 * in a new object for each publish.
 *
 * @module
 */

import type { Clock } from "../core/clock.ts";
import { sleep } from "../internal/util/timeouts.ts";

/** Maximum delay of a rejection. The caller's transaction keeps its locks during that time. */
const MAX_WAIT_MS = 2_000;

interface Tick {
  readonly publishes: Promise<unknown>[];
  /** Set by the first failure. Resolves when all publishes have settled, or after `MAX_WAIT_MS`. */
  ended?: Promise<unknown>;
}

/** Groups the publishes of one outbox by tick. */
export class Neighbours {
  /** The group that a new publish joins. A microtask clears it, which ends the tick. */
  #currentTick: Tick | undefined;

  /** Calls `publish` immediately and returns its result. `publish` must not throw synchronously. */
  async run<T>(clock: Clock, publish: () => Promise<T>): Promise<T> {
    if (this.#currentTick === undefined) {
      void Promise.resolve().then(() => this.#currentTick = undefined);
    }
    const tick = this.#currentTick ?? { publishes: [] };
    // A plugin may publish from inside this call. Keep that nested publish out of the group, or it
    // would wait for the outer publish.
    this.#currentTick = undefined;
    const publishPromise = publish();
    this.#currentTick = tick;
    tick.publishes.push(publishPromise);
    try {
      return await publishPromise;
    } catch (error) {
      tick.ended ??= sleep(clock, MAX_WAIT_MS, Promise.allSettled(tick.publishes));
      await tick.ended;
      throw error;
    }
  }
}
