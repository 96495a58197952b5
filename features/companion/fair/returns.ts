/**
 * Recognises a message that _returns_: another worker has released it from a fair queue's line, and
 * the broker has delivered it to this one. If its key is full here, it goes back to the front of the
 * line, and not behind its key's whole backlog.
 *
 * A released message carries no mark, because other SDKs may read it. But it is no newer than the
 * entries of its key that are still at the front.
 *
 * @module
 */

import { projectionOf } from "../../../core/projection.ts";
import { BoundedMap } from "../../../internal/util/bounded_map.ts";
import { type Key, MAX_KEYS } from "./turns.ts";

/**
 * A new backlog can be just as old, if it was delayed or published in the same millisecond. So only
 * this many messages of a key count as returning after each claim.
 */
const MAX_RETURNS_PER_CLAIM = 40;

/** Tells returning messages from new ones, for one subscription. */
export class Returns {
  /** For each key, the creation time of its last claimed entry, and how many more may return. */
  readonly #frontByKey: Map<Key, { readonly createdAtMs: number; returnsLeft: number }> =
    new BoundedMap(MAX_KEYS);

  recordClaim(key: Key, body: Uint8Array): void {
    // Without a creation time, no message counts as older than this entry.
    const createdAtMs = projectionOf(body)?.createdAtMs ?? -Infinity;
    this.#frontByKey.set(key, { createdAtMs, returnsLeft: MAX_RETURNS_PER_CLAIM });
  }

  /** Returns true if a message from the broker seems to return, and counts it. */
  take(key: Key, body: Uint8Array): boolean {
    const front = this.#frontByKey.get(key);
    if (front === undefined || front.returnsLeft === 0) return false;
    // A message without a creation time counts as new.
    const createdAtMs = projectionOf(body)?.createdAtMs ?? Infinity;
    const isReturning = createdAtMs <= front.createdAtMs;
    if (isReturning) front.returnsLeft--;
    return isReturning;
  }
}
