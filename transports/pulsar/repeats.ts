/**
 * Notices a message that the broker sends to one consumer twice. Pulsar 4.0 does that now and then on `Key_Shared`.
 * The second one cannot be dropped, because it looks like the replay after an operator has reset the cursor.
 *
 * @module
 */

import { idOf, type PulsarReceived } from "./message.ts";

/** At least this many of the latest ids are remembered. */
const REMEMBERED = 1_000;

/** The latest arrivals of a consumer that sends no negative acknowledgements. */
export class Repeats {
  #newer: Set<string> = new Set();
  #older: Set<string> = new Set();

  /** Notes a message. Returns true when it has arrived before. */
  arrived(received: PulsarReceived): boolean {
    const id = idOf(received);
    if (id === undefined) return false;
    if (this.#newer.has(id) || this.#older.has(id)) return true;
    if (this.#newer.add(id).size >= REMEMBERED) {
      [this.#older, this.#newer] = [this.#newer, new Set()];
    }
    return false;
  }

  /** Forgets what a lost consumer has seen. */
  clear(): void {
    this.#newer.clear();
    this.#older.clear();
  }
}
