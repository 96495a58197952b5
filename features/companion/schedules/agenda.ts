/**
 * One loop that sleeps until the next of many things is due.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import { sleep } from "../../../internal/util/time_outs.ts";
import { ROOT, within } from "../../../internal/util/trace_context.ts";

/** The most items that are worked on at a time. Their calls of the store travel together. */
const MAX_AT_WORK = 250;

/** An item's time in Unix milliseconds, and its work, which resolves when it has ended. */
interface Plan {
  readonly atMs: number;
  start(): Promise<void>;
}

/** It has a timer only while it has an item. Each item is worked on in the async context that added it, without its trace. */
export class Agenda<Item> {
  readonly #clock: Clock;
  readonly #work: (item: Item) => Promise<void>;
  /** The items that are not due yet. */
  readonly #planned: Map<Item, Plan> = new Map();
  readonly #due: Map<Item, Plan> = new Map();
  #atWork = 0;
  #sleep: { readonly untilMs: number; readonly end: AbortController } | undefined;

  /** @param work Takes a due item. It never rejects. */
  constructor(clock: Clock, work: (item: Item) => Promise<void>) {
    this.#clock = clock;
    this.#work = work;
  }

  add(item: Item, atMs: number): void {
    // A callback of a promise runs in the context that registered it, whoever resolves the promise.
    const { promise: started, resolve } = Promise.withResolvers<void>();
    const worked = started.then(() => within(ROOT, () => this.#work(item)));
    const start = (): Promise<void> => {
      resolve();
      return worked;
    };
    this.#planned.set(item, { atMs, start });
    if (this.#sleep === undefined) void within(ROOT, () => this.#run());
    else if (atMs < this.#sleep.untilMs) this.#sleep.end.abort(null);
  }

  remove(item: Item): void {
    this.#planned.delete(item);
    this.#due.delete(item);
    if (this.#planned.size === 0) this.#sleep?.end.abort(null);
  }

  async #run(): Promise<void> {
    while (this.#planned.size > 0) {
      let untilMs = Infinity;
      for (const { atMs } of this.#planned.values()) untilMs = Math.min(untilMs, atMs);
      const { end } = this.#sleep = { untilMs, end: new AbortController() };
      await sleep(this.#clock, Math.ceil(untilMs - this.#clock.now()), end.signal);
      const nowMs = this.#clock.now();
      for (const [item, plan] of this.#planned) {
        if (plan.atMs <= nowMs && this.#planned.delete(item)) this.#due.set(item, plan);
      }
      while (this.#due.size > 0 && this.#atWork < MAX_AT_WORK) void this.#workOff();
    }
    this.#sleep = undefined;
  }

  async #workOff(): Promise<void> {
    this.#atWork++;
    for (const [item, { start }] of this.#due) {
      this.#due.delete(item);
      await start();
    }
    this.#atWork--;
  }
}
