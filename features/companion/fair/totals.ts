/**
 * Tracks the size of a fair queue's _line_ (its backlog in the companion's store), and how fast all
 * workers together release its messages to the broker.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import { hashOf } from "../store/hash.ts";
import type { CounterChange, StoredTimer } from "../store/store.ts";
import { isUncertain, type StoreCalls } from "../store/store_calls.ts";

/** The size limits of a line. Each worker may exceed them by one batch. */
export const MAX_LINE_MESSAGES = 200_000;
export const MAX_LINE_BYTES = 134_217_728;

/** The minimum period over which `pace` is measured. */
const MIN_PACE_PERIOD_MS = 400;

/** The line's current size in messages and in bytes, and a running total of released messages. */
const COUNTER_NAMES = ["messages", "bytes", "released"] as const;
type Counts = Record<typeof COUNTER_NAMES[number], number>;

/**
 * One client's view of three counters that all workers share in the store. Changes accumulate
 * locally until `exchange`. A crash, or an operator who drops messages, makes the counters inexact
 * until the line is next found empty.
 *
 * Counting the entries instead would read every row in SQL, and would not give their size in bytes.
 */
export class Totals {
  /** Messages released per millisecond, by all workers together. */
  pace = 0;
  readonly #calls: StoreCalls;
  readonly #clock: Clock;
  readonly #lineHash: string;
  #lastRead: Counts = { messages: 0, bytes: 0, released: 0 };
  #unsent: Counts = { messages: 0, bytes: 0, released: 0 };
  #paceSample = { released: 0, atMs: -Infinity };

  constructor(calls: StoreCalls, clock: Clock, lineName: string) {
    this.#calls = calls;
    this.#clock = clock;
    this.#lineHash = hashOf(lineName);
  }

  /** True if the line was at a size limit at the last `exchange`. */
  get isFull(): boolean {
    return this.#lastRead.messages >= MAX_LINE_MESSAGES || this.#lastRead.bytes >= MAX_LINE_BYTES;
  }

  get hasUnsent(): boolean {
    return this.#unsent.messages !== 0 || this.#unsent.released > 0;
  }

  added(entries: readonly StoredTimer[]): void {
    this.#adjustSize(entries, 1);
  }

  released(entries: readonly StoredTimer[]): void {
    this.#adjustSize(entries, -1);
    this.#unsent.released += entries.length;
  }

  /**
   * Sends this client's changes, reads the totals, and updates `pace`. If the call fails, the
   * changes are kept for the next exchange, unless the store reports that it may have applied them.
   *
   * @param isLineEmpty If true, the size counters are removed (`by: null`), and so reset to zero.
   */
  async exchange(isLineEmpty: boolean = false): Promise<void> {
    const unsent = this.#unsent;
    this.#unsent = { messages: 0, bytes: 0, released: 0 };
    const changes = COUNTER_NAMES.map((name): CounterChange => ({
      key: `line ${this.#lineHash} ${name}`,
      by: isLineEmpty && name !== "released" ? null : unsent[name],
    }));
    const nowMs = Math.floor(this.#clock.now());
    const [messages = 0, bytes = 0, released = 0] = await this.#calls.call(
      "update a fair queue's totals",
      (store, signal) => store.change(changes, nowMs, signal),
    ).catch((error: Error) => {
      if (!isUncertain(error)) {
        for (const name of COUNTER_NAMES) this.#unsent[name] += unsent[name];
      }
      throw error;
    });
    this.#lastRead = { messages, bytes, released };
    const atMs = this.#clock.elapsed();
    if (atMs - this.#paceSample.atMs < MIN_PACE_PERIOD_MS) return;
    this.pace = Math.max(0, released - this.#paceSample.released) / (atMs - this.#paceSample.atMs);
    this.#paceSample = { released, atMs };
  }

  #adjustSize(entries: readonly StoredTimer[], sign: 1 | -1): void {
    this.#unsent.messages += sign * entries.length;
    this.#unsent.bytes += sign * entries.reduce((sum, { data }) => sum + data.length, 0);
  }
}
