/**
 * Detects _return loops_: a failing message that is requeued without using an attempt, and so may
 * be redelivered forever. On an ordered queue such a message blocks its partition or group, so the
 * worker's stall detection needs to know when the loop began.
 *
 * @module
 */

import type { Clock } from "../../core/clock.ts";
import type { Settlement } from "../../transports/kit/transport.ts";
import type { SettleCause } from "../delivery/active_delivery.ts";

const MAX_TRACKED_MESSAGES = 1_000;
/** A message that has not come back for this long is assumed to have gone to another worker. */
const FORGET_AFTER_MS = 120_000;

/** The return loops of one worker. Times are by `Clock.elapsed`. */
export class ReturnLoops {
  readonly #clock: Clock;
  /** The times of each message's first and latest requeue, oldest loop first. */
  readonly #loopsByMessageId: Map<string, { readonly firstMs: number; lastMs: number }> = new Map();

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  /** When the oldest loop of two or more requeues began, or Infinity. Also drops stale entries. */
  get sinceMs(): number {
    const nowMs = this.#clock.elapsed();
    for (const [messageId, { firstMs, lastMs }] of this.#loopsByMessageId) {
      if (nowMs - lastMs > FORGET_AFTER_MS) this.#loopsByMessageId.delete(messageId);
      else if (lastMs > firstMs) return firstMs;
    }
    return Infinity;
  }

  /**
   * Records an answered settlement. A `return` after a failure starts or extends a loop, and any
   * other kind of settlement ends the loop.
   */
  settled(messageId: string, { kind }: Settlement, cause: SettleCause): void {
    if (kind !== "return") {
      if (this.#loopsByMessageId.size > 0) this.#loopsByMessageId.delete(messageId);
      return;
    }
    // These causes are not failures of the message. "surplus" means excess prefetch.
    if (cause === "shutdown" || cause === "paused" || cause === "surplus") return;
    const nowMs = this.#clock.elapsed();
    const loop = this.#loopsByMessageId.get(messageId);
    if (loop !== undefined) loop.lastMs = nowMs;
    else if (this.#loopsByMessageId.size < MAX_TRACKED_MESSAGES) {
      this.#loopsByMessageId.set(messageId, { firstMs: nowMs, lastMs: nowMs });
    }
  }
}
