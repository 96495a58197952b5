/**
 * Gives a key's rate limit to the highest queue of a strict `priority` that has messages for it.
 *
 * A message that a keyed limit has refused _claims_ that key until its next try, and the lower
 * queues start nothing for a claimed key. A claim is a pause named `<queue>><counter>`, in the client
 * and in the limit's store, so a store needs no further method.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import type { SharedLimit } from "./shared_limit.ts";
import type { SlidingWindows } from "./sliding_window.ts";

/** A claim outlasts the next try by this much, for a message in the worker and one that has left. */
const MARGIN_MS = { inWorker: 50, away: 500 } as const;

/** A claim cannot be taken back, so this bounds how long a queue that has stopped keeps a key. */
const MAX_CLAIMED_PERIODS = 10;

/** One queue's claims, and its view of those of the higher queues. */
export class KeyClaims {
  /** Undefined for the last queue, whose claims would concern no other. */
  readonly #queue: string | undefined;
  readonly #higherQueues: readonly string[];
  readonly #windows: SlidingWindows;
  readonly #clock: Clock;

  constructor(queue: string, order: readonly string[], windows: SlidingWindows, clock: Clock) {
    this.#queue = queue === order.at(-1) ? undefined : queue;
    this.#higherQueues = order.slice(0, order.indexOf(queue));
    this.#windows = windows;
    this.#clock = clock;
  }

  /** Claims the counter `name` for a message that is tried again after `waitMs`. */
  claim(
    name: string,
    wait: { readonly waitMs: number; readonly isAway: boolean; readonly perMs: number },
    store: SharedLimit | undefined,
  ): void {
    if (this.#queue === undefined) return;
    const claimName = claimNameOf(this.#queue, name);
    const nowMs = this.#clock.elapsed();
    const marginMs = wait.isAway ? MARGIN_MS.away : MARGIN_MS.inWorker;
    const forMs = Math.ceil(Math.min(wait.waitMs + marginMs, MAX_CLAIMED_PERIODS * wait.perMs));
    // The margin covers an extension this small, so it is not worth a call.
    if (forMs - this.#windows.pausedMs(claimName, nowMs) < Math.min(marginMs, forMs) / 2) return;
    this.#windows.pause(claimName, nowMs + forMs);
    store?.pause(claimName, forMs);
  }

  /** Returns how long this client's higher queues claim a counter, or 0. */
  claimedHereMs(name: string): number {
    const nowMs = this.#clock.elapsed();
    return Math.max(
      0,
      ...this.#claimNamesOf(name).map((claim) => this.#windows.pausedMs(claim, nowMs)),
    );
  }

  /** Returns the claims to read in the store. Only a key that was just full or claimed is worth it. */
  claimsToRead(name: string, store: SharedLimit): string[] {
    const claimNames = this.#claimNamesOf(name);
    const isContested = [name, ...claimNames].some((counter) => store.wasJustFull(counter));
    return isContested && store.remainingWaitMs(name) <= 0 ? claimNames : [];
  }

  #claimNamesOf(name: string): string[] {
    return this.#higherQueues.map((queue) => claimNameOf(queue, name));
  }
}

function claimNameOf(queue: string, counterName: string): string {
  return `${queue}>${counterName}`;
}
