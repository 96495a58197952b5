/**
 * The one warning of a store whose Redis server is full. The store goes on writing, so that the queues can drain.
 *
 * @module
 */

import type { ClaimResult } from "./store.ts";

export const FULL_WARNING: string =
  "the Redis server of the idempotency store is full, and marks now grow it beyond its " +
  "maxmemory; set or shorten 'ttlMs' and delete old marks, or give the server more memory";

/** A store has no events. With this very object, it asks the worker that has won a claim to emit the warning. */
export const CLAIMED_WITH_WARNING: ClaimResult = { kind: "claimed" };

/** Remembers whether a store has warned. */
export class FullServerWarning {
  #state: "none" | "due" | "given" = "none";
  #hasClaims = false;

  /** Returns the result of a claim that was won. */
  claimed(isFull: boolean): ClaimResult {
    this.#hasClaims = true;
    if (isFull) this.noteFull();
    if (this.#state !== "due") return { kind: "claimed" };
    this.#state = "given";
    return CLAIMED_WITH_WARNING;
  }

  /** Notes a write to a full server. Under `wrap` no claim will follow, so the warning goes to the console. */
  noteFull(): void {
    if (this.#state !== "none") return;
    this.#state = this.#hasClaims ? "due" : "given";
    if (!this.#hasClaims) console.warn(`BabelQueue: ${FULL_WARNING}`);
  }
}
