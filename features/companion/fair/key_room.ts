/**
 * Counts the messages that each key may still bring into a worker.
 *
 * @module
 */

import type { Key } from "./turns.ts";

/** With `perKey`, a key may fill this part of the look-ahead that the others leave free, up to so many messages. */
const BUFFER_SHARE = 1 / 4;
const MAX_BUFFER = 20;

/** What bounds the messages of a key. */
export interface KeyBounds {
  readonly perKey: number;
  readonly lookAhead: number;
  /** Returns the number of messages that a key would start soon, if it ran at its cap. */
  startsSoon(key: Key): number;
  /** Returns true when a slow key with so many messages in the worker must leave the next slot to others. */
  mustYield(key: Key, count: number): boolean;
}

/** The room of the keys at one moment. A message without a key has no cap. */
export class KeyRoom {
  readonly #bounds: KeyBounds;
  readonly #counts: Map<Key, number> = new Map();
  /** The number of messages beyond the caps of their keys. They wait in the look-ahead. */
  #buffered = 0;

  constructor(bounds: KeyBounds) {
    this.#bounds = bounds;
  }

  countOf(key: Key): number {
    return this.#counts.get(key) ?? 0;
  }

  /** Counts a message that is in the worker, or on its way there. */
  add(key: Key): void {
    if (this.#beyondCap(key) >= 0) this.#buffered++;
    this.#counts.set(key, this.countOf(key) + 1);
  }

  /** Returns true when the cap of a key or its buffer has room for a message. */
  has(key: Key): boolean {
    return this.#beyondCap(key) < this.#bufferOf(key);
  }

  /** Returns the number of messages that a key has room for. */
  leftFor(key: Key): number {
    return Math.max(0, this.#bufferOf(key) - this.#beyondCap(key));
  }

  /** Returns true when a key has room, and has used up half of its buffer. */
  runsLow(key: Key): boolean {
    return this.has(key) && this.#beyondCap(key) <= this.#bufferOf(key) / 2;
  }

  /** Returns true when a message from the broker may go to the worker. One that has had its turn needs only a place. */
  admits(key: Key, isDue: boolean): boolean {
    if (isDue) return this.#beyondCap(key) < 0 || this.#buffered < this.#bounds.lookAhead;
    return this.has(key) && !this.#bounds.mustYield(key, this.countOf(key));
  }

  /** It is negative while the key could start a message. */
  #beyondCap(key: Key): number {
    return key === undefined ? -Infinity : this.countOf(key) - this.#bounds.perKey;
  }

  #bufferOf(key: Key): number {
    const ofOthers = this.#buffered - Math.max(0, this.#beyondCap(key));
    const free = Math.max(0, this.#bounds.lookAhead - ofOthers);
    return Math.min(MAX_BUFFER, Math.floor(free * BUFFER_SHARE), this.#bounds.startsSoon(key));
  }
}
