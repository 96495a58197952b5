/**
 * Counts each key's entries at the head of a fair queue's stored backlog (its _line_), for the
 * status report of a worker whose keys have a cap.
 *
 * Each report calls `poll`. Counting is not tied to the subscription, because a queue in `priority`
 * unsubscribes whenever other queues use the handler slots.
 *
 * @module
 */

import type { LineCounts } from "../../../runtime/api/waits.ts";
import type { CompanionWorker } from "../../../runtime/delivery/worker_link.ts";
import type { Line, LineParts } from "./line.ts";
import { keyOfEntry } from "./picker.ts";

const COUNT_INTERVAL_MS = 10_000;

export class LineCounter {
  readonly #parts: LineParts;
  readonly #line: Line;
  readonly #worker: CompanionWorker;
  #counts: LineCounts | undefined;
  /** By `Clock.elapsed`. */
  #nextCountAtMs = -Infinity;

  constructor(parts: LineParts, line: Line, worker: CompanionWorker) {
    this.#parts = parts;
    this.#line = line;
    this.#worker = worker;
  }

  /** Returns the last counts, unless the line is empty. Starts the next count if it is due. */
  poll(): LineCounts | undefined {
    const { calls, host: { clock } } = this.#parts;
    if (!this.#line.isActive) this.#counts = undefined;
    else if (!calls.isDown && clock.elapsed() >= this.#nextCountAtMs) {
      this.#nextCountAtMs = clock.elapsed() + COUNT_INTERVAL_MS;
      void this.#count();
    }
    return this.#counts;
  }

  async #count(): Promise<void> {
    const entries = await this.#line.listHead().catch(() => []);
    const byKey = Map.groupBy(entries, (entry) => keyOfEntry(entry, this.#worker));
    this.#counts = new Map([...byKey].map(([key, { length }]) => [key, length]));
  }
}
