/**
 * Warns once per idempotency store that its Redis server has reached `maxmemory`. The store keeps
 * writing regardless, so that the queues can drain. The warning is normally emitted with a _claim_,
 * the lock on a message being handled. `wrap` never claims, so its warning goes to the console.
 *
 * @module
 */

import type { ClaimResult } from "./store.ts";

export const FULL_WARNING: string =
  "the idempotency store's Redis server is full, but the store keeps writing records, which " +
  "pushes the server beyond its maxmemory. Give the server more memory. Alternatively, set or " +
  "shorten 'ttlMs' so that new records expire sooner, and then delete old records";

/**
 * A store cannot emit events. To warn, it returns this object as the result of a successful claim,
 * and `claims.ts` recognizes the object by identity and emits the warning.
 */
export const CLAIMED_WITH_WARNING: ClaimResult = { kind: "claimed" };

/** Tracks one store's warning. A warning that is `due` is given with the next successful claim. */
export class FullServerWarning {
  #state: "none" | "due" | "given" = "none";
  #hasClaimed = false;

  /** Returns the result for a successful claim. That result carries the warning if it is due. */
  claimed(isFull: boolean): ClaimResult {
    this.#hasClaimed = true;
    if (isFull) this.recordFullServer();
    if (this.#state !== "due") return { kind: "claimed" };
    this.#state = "given";
    return CLAIMED_WITH_WARNING;
  }

  /** Records a write to a full server. If the store has never claimed, warns on the console. */
  recordFullServer(): void {
    if (this.#state !== "none") return;
    this.#state = this.#hasClaimed ? "due" : "given";
    if (!this.#hasClaimed) console.warn(`BabelQueue: ${FULL_WARNING}`);
  }
}
