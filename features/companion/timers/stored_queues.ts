/**
 * Finds the queues that have timers or a line in the store.
 *
 * @module
 */

import { orUndefined } from "../../../core/thrown.ts";
import { decodeTimer } from "./timer.ts";
import type { TimerSource } from "./waiting_timers.ts";

/** A queue, as its transport spells it. */
export interface StoredQueue {
  readonly queue: string;
  /** True for its line, and false for its timers. */
  readonly isLine: boolean;
}

/** Lists the queues of one broker and prefix. */
export class StoredQueues {
  readonly #source: TimerSource;
  /** By the name in the store; null for that of another broker or prefix. */
  readonly #known: Map<string, StoredQueue | null> = new Map();

  constructor(source: TimerSource) {
    this.#source = source;
  }

  /** @param onlyLines True leaves out the timers. */
  async list(onlyLines: boolean = false): Promise<StoredQueue[]> {
    const found: StoredQueue[] = [];
    const all = await this.#source.calls.call(
      "list the queues",
      (store, signal) => store.queues(signal),
    );
    for (const name of all.filter((name) => !onlyLines || name.startsWith("line "))) {
      if (!this.#known.has(name)) await this.#learn(name);
      const one = this.#known.get(name);
      if (one) found.push(one);
    }
    return found;
  }

  /** A full name does not tell how a transport spells the queue, so its first timer is read. */
  async #learn(name: string): Promise<void> {
    const { calls, names } = this.#source;
    const [first] = await calls.call(
      "read timers",
      (store, signal) => store.list(name, { max: 1 }, signal),
    );
    if (first === undefined) return;
    const isLine = name.startsWith("line ");
    const fullName = name.replace(/^line /, "");
    const spellings = [
      orUndefined(() => decodeTimer(first.data).queue),
      fullName.slice(names.scope.length),
    ];
    const queue = spellings.find((one) => one && orUndefined(() => names.of(one)) === fullName);
    this.#known.set(name, queue ? { queue, isLine } : null);
  }
}
