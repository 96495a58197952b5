/**
 * Lists, for operator tools, the queues that have messages in the companion's store: either
 * _timers_ (delayed messages) or a _line_ (the backlog of a fair queue).
 *
 * @module
 */

import { orUndefined } from "../../../core/thrown.ts";
import { decodeTimer } from "./timer.ts";
import type { TimerSource } from "./waiting_timers.ts";

/** A queue with messages in the store. `queue` is the name that its transport accepts. */
export interface StoredQueue {
  readonly queue: string;
  /** True if this entry stands for the queue's line, and false for its timers. */
  readonly isLine: boolean;
}

/** Lists the queues of one broker and prefix. */
export class StoredQueues {
  readonly #source: TimerSource;
  /** A cache, by name in the store. Null if the name is not a queue of this broker and prefix. */
  readonly #queuesByStoredName: Map<string, StoredQueue | null> = new Map();

  constructor(source: TimerSource) {
    this.#source = source;
  }

  /** Lists a queue once for its timers and once for its line, or with `onlyLines` only for that. */
  async list(onlyLines: boolean = false): Promise<StoredQueue[]> {
    const queues: StoredQueue[] = [];
    const storedNames = await this.#source.calls.call(
      "list the queues",
      (store, signal) => store.queues(signal),
    );
    for (const name of storedNames.filter((name) => !onlyLines || name.startsWith("line "))) {
      if (!this.#queuesByStoredName.has(name)) await this.#resolveName(name);
      const queue = this.#queuesByStoredName.get(name);
      if (queue) queues.push(queue);
    }
    return queues;
  }

  /**
   * Caches the queue that a name in the store stands for. The transport may spell the queue
   * differently, so try the name inside the first timer, then the stored name minus its prefix.
   */
  async #resolveName(storedName: string): Promise<void> {
    const { calls, names } = this.#source;
    const [firstTimer] = await calls.call(
      "read timers",
      (store, signal) => store.list(storedName, { max: 1 }, signal),
    );
    if (firstTimer === undefined) return;
    const isLine = storedName.startsWith("line ");
    const fullName = storedName.replace(/^line /, "");
    const spellings = [
      orUndefined(() => decodeTimer(firstTimer.data).queue),
      fullName.slice(names.scope.length),
    ];
    const queue = spellings.find((spelling) =>
      spelling && orUndefined(() => names.of(spelling)) === fullName
    );
    this.#queuesByStoredName.set(storedName, queue ? { queue, isLine } : null);
  }
}
