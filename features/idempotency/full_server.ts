/**
 * Warns once per idempotency store that its Redis server has reached `maxmemory`. The store keeps
 * writing regardless, so that the queues can drain.
 *
 * @module
 */

import type { ClaimResult } from "./store.ts";

export const FULL_WARNING: string =
  "the Redis server of the idempotency store is full, and marks now grow it beyond its " +
  "maxmemory; set or shorten 'ttlMs' and delete old marks, or give the server more memory";

/**
 * A store cannot emit events. It returns this object for a successful claim, and `claims.ts`
 * recognizes the object by identity and emits the warning.
 */
export const CLAIMED_WITH_WARNING: ClaimResult = { kind: "claimed" };

/** Tracks one store's warning. A warning that is `due` is given with the next successful claim. */
export class FullServerWarning {
  #state: "none" | "due" | "given" = "none";
  #hasClaimed = false;

  /** Returns the result for a successful claim. That result carries the warning if it is due. */
  claimed(isFull: boolean): ClaimResult {
    this.#hasClaimed = true;
    if (isFull) this.noteFull();
    if (this.#state !== "due") return { kind: "claimed" };
    this.#state = "given";
    return CLAIMED_WITH_WARNING;
  }

  /** Records a write to a full server. Under `wrap`, which never claims, warns on the console. */
  noteFull(): void {
    if (this.#state !== "none") return;
    this.#state = this.#hasClaimed ? "due" : "given";
    if (!this.#hasClaimed) console.warn(`BabelQueue: ${FULL_WARNING}`);
  }
}
