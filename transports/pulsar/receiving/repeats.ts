/**
 * Notices a message that the broker sends to one consumer twice. When a topic moves, the client reconnects without
 * a sign, and gets all that is unacknowledged again. Pulsar 4.0 also repeats now and then on `Key_Shared`.
 * The second one cannot be dropped, because it looks like the replay after an operator has reset the cursor.
 *
 * @module
 */

import { idOf, type PulsarReceived } from "../message.ts";

/** At least this many of the latest ids are remembered, and as many samples. */
const REMEMBERED = 1_000;
/** One of this many arrivals is a sample. A long replay displaces the latest ids before it reaches them. */
const SAMPLE_EVERY = 100;

/** The arrivals of a consumer. */
export class Repeats {
  readonly #latest: RecentIds = new RecentIds();
  readonly #samples: RecentIds = new RecentIds();
  #count = 0;

  /** Notes a message. Returns true when it has arrived before, unless a negative acknowledgement has asked for it. */
  arrived(received: PulsarReceived): boolean {
    const place = idOf(received);
    if (place === undefined) return false;
    const id = received.redeliveryCount === 0 ? place : `${place} ${received.redeliveryCount}`;
    if (this.#latest.has(id) || this.#samples.has(id)) return true;
    this.#latest.add(id);
    if (this.#count++ % SAMPLE_EVERY === 0) this.#samples.add(id);
    return false;
  }

  /** Forgets what a lost consumer has seen. */
  clear(): void {
    this.#latest.clear();
    this.#samples.clear();
  }
}

/** A set that forgets its older half when it is full. */
class RecentIds {
  #newer: Set<string> = new Set();
  #older: Set<string> = new Set();

  has(id: string): boolean {
    return this.#newer.has(id) || this.#older.has(id);
  }

  add(id: string): void {
    if (this.#newer.add(id).size < REMEMBERED) return;
    [this.#older, this.#newer] = [this.#newer, new Set()];
  }

  clear(): void {
    this.#newer.clear();
    this.#older.clear();
  }
}
