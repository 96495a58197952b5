/**
 * Which keys wait in a line. The store has no keys, so a worker tells that from what it moves and claims.
 *
 * @module
 */

import { BoundedMap } from "../../../internal/util/bounded_map.ts";

/** A tenant. Messages without a key are one too. */
export type Key = string | undefined;

/** A worker remembers so many keys, and forgets the one that it has not met for longest. */
export const MAX_KEYS = 2_000;

/** In a fleet, each worker sees only a part of each round. So a round counts as so many entries longer. */
const MARGIN = 4;

/** A key without an entry in so many rounds has probably left the line. */
const RECENT_ROUNDS = 3;

/** The turns that one worker has seen. A position is the number of entries that it had claimed by then. */
export class Turns {
  /** The usual number of entries from one turn of a key to its next. */
  roundSize = 1;
  #position = 0;
  readonly #claimedAt: Map<Key, number> = new BoundedMap(MAX_KEYS);
  /** The position at which each key was last claimed or moved. */
  readonly #seenAt: Map<Key, number> = new BoundedMap(MAX_KEYS);
  #hasJoinedInClaim = false;

  /** Notes the keys of messages that this worker has moved into the line. */
  joined(keys: readonly Key[]): void {
    for (const key of keys) this.#seenAt.set(key, this.#position);
    this.#hasJoinedInClaim = true;
  }

  beginClaim(): void {
    this.#hasJoinedInClaim = false;
  }

  /** Notes the keys of a claim. Returns those that have had no recent turn. */
  claimed(keys: readonly Key[], isWholeLine: boolean): Key[] {
    if (isWholeLine && !this.#hasJoinedInClaim) this.#seenAt.clear();
    const newKeys: Key[] = [];
    for (const key of keys) {
      const distance = ++this.#position - (this.#claimedAt.get(key) ?? -Infinity);
      if (distance > this.#entriesIn(RECENT_ROUNDS) + keys.length) newKeys.push(key);
      // A key that comes back after a long absence says little about the size of a round.
      if (distance < Infinity) {
        this.roundSize += (Math.min(distance, this.#entriesIn(2)) - this.roundSize) / 8;
      }
      this.#claimedAt.set(key, this.#position);
    }
    for (const key of keys) this.#seenAt.set(key, this.#position);
    return newKeys;
  }

  /** Returns the keys of the last rounds. */
  keys(rounds: number = RECENT_ROUNDS): Key[] {
    const since = this.#position - this.#entriesIn(rounds);
    const keys: Key[] = [];
    for (const [key, position] of this.#seenAt) if (position >= since) keys.push(key);
    return keys;
  }

  #entriesIn(rounds: number): number {
    return rounds * (this.roundSize + MARGIN);
  }
}
