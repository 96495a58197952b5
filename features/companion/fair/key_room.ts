/**
 * Decides how many more messages of each key (such as a tenant) a fair worker can accept.
 *
 * A key may run up to its _cap_, `perKey`. Further messages wait in the worker's _look-ahead_,
 * which all keys share. Each key gets only a part of that, its _buffer_, so that a few busy keys
 * cannot fill the look-ahead and block the others.
 *
 * With several workers, a released message may reach a worker that has no room for its key. It then
 * returns to the store without using an attempt, which can delay it by a second or two each time.
 * Each turn that a key skips at its cap costs one write to the store.
 *
 * @module
 */

import type { Key } from "./turns.ts";

/** A key's buffer is this fraction of the look-ahead that other keys leave free, up to a limit. */
const BUFFER_SHARE = 1 / 4;
const MAX_BUFFER_SIZE = 20;

/** The limits on the number of messages that one key may have in the worker. */
export interface KeyBounds {
  readonly perKey: number;
  readonly lookAhead: number;
  /** Limits the key's buffer to the number of messages that it would start soon, at its cap. */
  startsSoon(key: Key): number;
  /** Returns true if a slow key with `count` messages must leave the next slot to other keys. */
  mustYield(key: Key, count: number): boolean;
}

/** A snapshot of the worker's message count for each key. Messages without a key have no cap. */
export class KeyRoom {
  readonly #limits: KeyBounds;
  readonly #counts: Map<Key, number> = new Map();
  /** The total number of messages above their keys' caps. They wait in the look-ahead. */
  #totalBuffered = 0;

  constructor(limits: KeyBounds) {
    this.#limits = limits;
  }

  countOf(key: Key): number {
    return this.#counts.get(key) ?? 0;
  }

  /** Counts a message that is in the worker, or on its way there. */
  add(key: Key): void {
    if (this.#countAboveCap(key) >= 0) this.#totalBuffered++;
    this.#counts.set(key, this.countOf(key) + 1);
  }

  /** Returns true if the key has room for another message, under its cap or in its buffer. */
  hasRoomFor(key: Key): boolean {
    return this.#countAboveCap(key) < this.#bufferSize(key);
  }

  remainingFor(key: Key): number {
    return Math.max(0, this.#bufferSize(key) - this.#countAboveCap(key));
  }

  /** Returns true if the key has room, and its buffer is at most half full. */
  runsLow(key: Key): boolean {
    return this.hasRoomFor(key) && this.#countAboveCap(key) <= this.#bufferSize(key) / 2;
  }

  /**
   * Returns true if a message from the broker may go to the worker. If it has already had its turn
   * in the stored backlog (`isDue`), room under the cap or anywhere in the look-ahead is enough.
   */
  admits(key: Key, isDue: boolean): boolean {
    if (isDue) return this.#countAboveCap(key) < 0 || this.#totalBuffered < this.#limits.lookAhead;
    return this.hasRoomFor(key) && !this.#limits.mustYield(key, this.countOf(key));
  }

  /** Returns the key's count minus its cap, which is negative while it could start a message. */
  #countAboveCap(key: Key): number {
    return key === undefined ? -Infinity : this.countOf(key) - this.#limits.perKey;
  }

  #bufferSize(key: Key): number {
    const bufferedByOthers = this.#totalBuffered - Math.max(0, this.#countAboveCap(key));
    const free = Math.max(0, this.#limits.lookAhead - bufferedByOthers);
    return Math.min(MAX_BUFFER_SIZE, Math.floor(free * BUFFER_SHARE), this.#limits.startsSoon(key));
  }
}
