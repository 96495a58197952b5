/**
 * Delays the error of a publish until its _neighbours_ have ended: those that were started in the same tick.
 *
 * Under `Promise.all`, the first error makes the caller roll back. A neighbour that is still in a
 * plugin would write its row after that, where it commits alone. The transaction cannot tell
 * neighbours apart, because callers wrap it anew for each publish.
 *
 * @module
 */

import type { Clock } from "../core/clock.ts";
import { sleep } from "../internal/util/time_outs.ts";

/** The longest delay of an error, in milliseconds. Its transaction keeps its locks meanwhile. */
const MAX_WAIT_MS = 2_000;

interface Tick {
  readonly publishes: Promise<unknown>[];
  ended?: Promise<unknown>;
}

/** Groups the publishes of one outbox by tick. */
export class Neighbours {
  #current: Tick | undefined;

  /** Starts a publish at once, and returns its result. It must not throw synchronously. */
  async run<T>(clock: Clock, publish: () => Promise<T>): Promise<T> {
    if (this.#current === undefined) void Promise.resolve().then(() => this.#current = undefined);
    const tick = this.#current ?? { publishes: [] };
    // A plugin may publish inside this call. That publish must not wait for the one around it.
    this.#current = undefined;
    const published = publish();
    this.#current = tick;
    tick.publishes.push(published);
    try {
      return await published;
    } catch (error) {
      tick.ended ??= sleep(clock, MAX_WAIT_MS, Promise.allSettled(tick.publishes));
      await tick.ended;
      throw error;
    }
  }
}
