/**
 * Keeps a capped key's entries in order in a fair queue's _line_.
 *
 * The store cannot filter by key, so a claim also takes entries of keys that are full. Sending those
 * to the end of their key's backlog would scramble its order. They are therefore _kept_: put back at
 * the front of the line. Each claim takes the kept entries again, and reaches past them as far as
 * the other keys need.
 *
 * That is cheap only while few are kept. With many busy keys, or keys of very different speeds, the
 * line _rotates_ for a while instead: a skipped entry goes after its key's last one.
 *
 * @module
 */

import type { StoredTimer } from "../store/store.ts";
import type { KeyRoom } from "./key_room.ts";
import type { Key } from "./turns.ts";

/** A claim of this size is cheap and may find new keys, so caps never shrink a claim below it. */
export const SMALL_CLAIM_SIZE = 20;

/** The bounds of the kept entries. They leave room in a claim for others. */
const MAX_KEPT = 200;
const MAX_KEPT_BYTES = 1_048_576;

/** The line rotates for this many claimed entries, before entries are kept again. */
const ROTATION_LENGTH = 5_000;

interface KeyedEntry {
  readonly entry: StoredTimer;
  readonly key: Key;
}

/** What one worker's last claim has kept. Other workers may have claimed those entries since. */
export class KeptEntries {
  #keptByKey: ReadonlyMap<Key, number> = new Map();
  #size = 0;
  /** The position of an entry that the next claim must reach. */
  #depthToReach = 0;
  #rotationLeft = 0;

  get isEmpty(): boolean {
    return this.#size === 0;
  }

  /** Returns the size of a claim that gives each key what it has room for, up to `max`. */
  claimSize(keys: readonly Key[], room: KeyRoom, max: number): number {
    // One entry more keeps each key in the claim, so that the worker does not forget it.
    const lackingCounts = keys.map((key) =>
      Math.min(room.remainingFor(key), max) + 1 - (this.#keptByKey.get(key) ?? 0)
    );
    const size = this.#size + Math.max(0, ...lackingCounts) * keys.length;
    return Math.max(size, SMALL_CLAIM_SIZE, 2 * keys.length, this.#depthToReach);
  }

  /** Records that an entry which the worker needs is hidden at this position of the line. */
  reach(depth: number): void {
    this.#depthToReach = depth;
    if (depth > MAX_KEPT) this.#rotationLeft = Math.max(this.#rotationLeft, depth);
  }

  /** Returns true if the unreleased entries of a claim keep their places. */
  tryKeep(claimed: readonly KeyedEntry[], unreleased: readonly KeyedEntry[]): boolean {
    const bytes = unreleased.reduce((sum, { entry }) => sum + entry.data.length, 0);
    const isRotating = this.#rotationLeft > 0;
    const isTooMuch = unreleased.length > MAX_KEPT || bytes > MAX_KEPT_BYTES;
    if (isRotating) this.#rotationLeft -= claimed.length;
    else if (isTooMuch) this.#rotationLeft = ROTATION_LENGTH;
    // If the claim has ended within one round, kept entries would hide the rest of that round.
    const mayHideKeys = claimed.length >= SMALL_CLAIM_SIZE &&
      claimed.length < 2 * new Set(claimed.map(({ key }) => key)).size;
    const kept = isRotating || isTooMuch || mayHideKeys ? [] : unreleased;
    const byKey = Map.groupBy(kept, ({ key }) => key);
    this.#keptByKey = new Map([...byKey].map(([key, { length }]) => [key, length]));
    this.#size = kept.length;
    this.#depthToReach = 0;
    return kept.length > 0;
  }
}
