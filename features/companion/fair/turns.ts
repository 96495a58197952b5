/**
 * Estimates which keys are waiting in a fair queue's _line_, its backlog in the companion's store.
 *
 * The line is ordered in _rounds_, in which each key has a turn. The store does not know the keys,
 * so a worker infers them from the entries that it moves into the line and claims from it.
 *
 * @module
 */

import { BoundedMap } from "../../../internal/util/bounded_map.ts";

/** Identifies a tenant. All messages without a key count as one tenant, `undefined`. */
export type Key = string | undefined;

/** How many keys a worker remembers. Beyond that, it forgets the least recently seen key. */
export const MAX_KEYS = 2_000;

/** Added to the estimated size of a round, because each of several workers sees only part of it. */
const ROUND_SIZE_MARGIN = 4;

/** A key that has had no entry in this many rounds has probably left the line. */
const RECENT_ROUNDS = 3;

/** The turns that one worker has seen. A _position_ is the number of entries claimed so far. */
export class Turns {
  /** A moving average of the number of entries from one turn of a key to its next. */
  roundSize = 1;
  #position = 0;
  readonly #claimPositions: Map<Key, number> = new BoundedMap(MAX_KEYS);
  /** The position at which each key was last claimed, or last added to the line. */
  readonly #seenPositions: Map<Key, number> = new BoundedMap(MAX_KEYS);
  #hasAddedDuringClaim = false;

  /** Records the keys of messages that this worker has moved into the line. */
  recordAdded(keys: readonly Key[]): void {
    for (const key of keys) this.#seenPositions.set(key, this.#position);
    this.#hasAddedDuringClaim = true;
  }

  beginClaim(): void {
    this.#hasAddedDuringClaim = false;
  }

  /**
   * Records the keys of the claimed entries, and returns the keys that have had no recent turn.
   *
   * @param isLineDrained True if the claim left no entry waiting. Other keys are then forgotten,
   *   unless this worker has added entries since `beginClaim`.
   */
  recordClaim(keys: readonly Key[], isLineDrained: boolean): Key[] {
    if (isLineDrained && !this.#hasAddedDuringClaim) this.#seenPositions.clear();
    const newKeys: Key[] = [];
    for (const key of keys) {
      this.#position++;
      const distance = this.#position - (this.#claimPositions.get(key) ?? -Infinity);
      if (distance > this.#entriesIn(RECENT_ROUNDS) + keys.length) newKeys.push(key);
      // Cap the distance at two rounds, because a key's long absence says little about the size of
      // a round. Each sample has a weight of 1/8 in the average.
      if (distance < Infinity) {
        this.roundSize += (Math.min(distance, this.#entriesIn(2)) - this.roundSize) / 8;
      }
      this.#claimPositions.set(key, this.#position);
    }
    for (const key of keys) this.#seenPositions.set(key, this.#position);
    return newKeys;
  }

  /** Returns the keys that were seen in the last `rounds` rounds. */
  keys(rounds: number = RECENT_ROUNDS): Key[] {
    const cutoff = this.#position - this.#entriesIn(rounds);
    const keys: Key[] = [];
    for (const [key, position] of this.#seenPositions) if (position >= cutoff) keys.push(key);
    return keys;
  }

  #entriesIn(rounds: number): number {
    return rounds * (this.roundSize + ROUND_SIZE_MARGIN);
  }
}
