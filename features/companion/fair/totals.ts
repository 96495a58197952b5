/**
 * What all workers know of a line together: how much it holds, and how fast they empty it.
 *
 * @module
 */

import type { Clock } from "../../../core/clock.ts";
import { hashOf } from "../store/hash.ts";
import type { CounterChange, StoredTimer } from "../store/store.ts";
import type { StoreCalls } from "../store/store_calls.ts";

/** The bounds of a line. Each worker may pass them by one batch. */
export const MAX_LINE_MESSAGES = 200_000;
export const MAX_LINE_BYTES = 134_217_728;

/** The pace is measured over at least this time, in milliseconds. */
const PACE_MS = 400;

const NAMES = ["messages", "bytes", "released"] as const;
type Counts = Record<typeof NAMES[number], number>;

/**
 * Three counters in the store. A crash or an operator's drop makes them inexact, until the line is next found empty.
 * Counting the timers themselves would read each of them in SQL, and would not give their size.
 */
export class Totals {
  /** The number of messages that all workers release in a millisecond. */
  pace = 0;
  readonly #calls: StoreCalls;
  readonly #clock: Clock;
  readonly #hash: string;
  #known: Counts = { messages: 0, bytes: 0, released: 0 };
  #unsent: Counts = { messages: 0, bytes: 0, released: 0 };
  #measured = { released: 0, atMs: -Infinity };

  /** @param line The name of the line in the store. */
  constructor(calls: StoreCalls, clock: Clock, line: string) {
    this.#calls = calls;
    this.#clock = clock;
    this.#hash = hashOf(line);
  }

  /** True when the line has reached a bound. */
  get isFull(): boolean {
    return this.#known.messages >= MAX_LINE_MESSAGES || this.#known.bytes >= MAX_LINE_BYTES;
  }

  /** True when the store lacks changes of this client. */
  get hasUnsent(): boolean {
    return this.#unsent.messages !== 0 || this.#unsent.released > 0;
  }

  added(entries: readonly StoredTimer[]): void {
    this.#count(entries, 1);
  }

  released(entries: readonly StoredTimer[]): void {
    this.#count(entries, -1);
    this.#unsent.released += entries.length;
  }

  /** Sends the changes of this client, and reads the sums. With `isEmpty` the size starts from zero. */
  async exchange(isEmpty: boolean = false): Promise<void> {
    const unsent = this.#unsent;
    this.#unsent = { messages: 0, bytes: 0, released: 0 };
    const changes = NAMES.map((name): CounterChange => ({
      key: `line ${this.#hash} ${name}`,
      by: isEmpty && name !== "released" ? null : unsent[name],
    }));
    const nowMs = Math.floor(this.#clock.now());
    const [messages = 0, bytes = 0, released = 0] = await this.#calls.call(
      "count a fair queue",
      (store, signal) => store.change(changes, nowMs, signal),
    );
    this.#known = { messages, bytes, released };
    const atMs = this.#clock.elapsed();
    if (atMs - this.#measured.atMs < PACE_MS) return;
    this.pace = Math.max(0, released - this.#measured.released) / (atMs - this.#measured.atMs);
    this.#measured = { released, atMs };
  }

  #count(entries: readonly StoredTimer[], sign: 1 | -1): void {
    this.#unsent.messages += sign * entries.length;
    this.#unsent.bytes += sign * entries.reduce((sum, { data }) => sum + data.length, 0);
  }
}
