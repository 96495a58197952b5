/**
 * Runs work for many items, each at its own time, with one loop that sleeps until the next is due.
 * `Scheduler` uses it to decide when to check each of its schedules.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import { sleep } from "../../../internal/util/timeouts.ts";
import { ROOT_CONTEXT, within } from "../../../internal/util/trace_context.ts";

/** Maximum number of items in progress. Concurrent items can share their calls to the store. */
const MAX_CONCURRENCY = 250;

/** When an item is due, as a Unix time. `start` runs its work, and resolves when that finishes. */
interface Plan {
  readonly atMs: number;
  start(): Promise<void>;
}

/**
 * An item waits in `#planned` until its time, then in `#due` for a free slot, and is forgotten when
 * its work starts. The work runs in the async context that called `add`, but outside that caller's
 * trace, by way of `within(ROOT_CONTEXT)`. An empty agenda keeps no timer.
 */
export class Agenda<Item> {
  readonly #clock: Clock;
  readonly #work: (item: Item) => Promise<void>;
  readonly #planned: Map<Item, Plan> = new Map();
  readonly #due: Map<Item, Plan> = new Map();
  #inProgressCount = 0;
  /** Set while `#runLoop` runs. Aborting `end` wakes the loop early. */
  #currentSleep: { readonly untilMs: number; readonly end: AbortController } | undefined;

  /** @param work Called with each item when it is due. It must not reject. */
  constructor(clock: Clock, work: (item: Item) => Promise<void>) {
    this.#clock = clock;
    this.#work = work;
  }

  add(item: Item, atMs: number): void {
    // Register the work now to capture the caller's async context: a promise callback runs in the
    // context that registered it, no matter who resolves the promise.
    const { promise: startRequested, resolve } = Promise.withResolvers<void>();
    const finished = startRequested.then(() => within(ROOT_CONTEXT, () => this.#work(item)));
    const start = (): Promise<void> => {
      resolve();
      return finished;
    };
    this.#planned.set(item, { atMs, start });
    if (this.#currentSleep === undefined) void within(ROOT_CONTEXT, () => this.#runLoop());
    else if (atMs < this.#currentSleep.untilMs) this.#currentSleep.end.abort(null);
  }

  remove(item: Item): void {
    this.#planned.delete(item);
    this.#due.delete(item);
    if (this.#planned.size === 0) this.#currentSleep?.end.abort(null);
  }

  async #runLoop(): Promise<void> {
    while (this.#planned.size > 0) {
      let untilMs = Infinity;
      for (const { atMs } of this.#planned.values()) untilMs = Math.min(untilMs, atMs);
      const end = new AbortController();
      this.#currentSleep = { untilMs, end };
      await sleep(this.#clock, Math.ceil(untilMs - this.#clock.now()), end.signal);
      const nowMs = this.#clock.now();
      for (const [item, plan] of this.#planned) {
        if (plan.atMs <= nowMs) {
          this.#planned.delete(item);
          this.#due.set(item, plan);
        }
      }
      while (this.#due.size > 0 && this.#inProgressCount < MAX_CONCURRENCY) void this.#drainDue();
    }
    this.#currentSleep = undefined;
  }

  async #drainDue(): Promise<void> {
    this.#inProgressCount++;
    for (const [item, { start }] of this.#due) {
      this.#due.delete(item);
      await start();
    }
    this.#inProgressCount--;
  }
}
