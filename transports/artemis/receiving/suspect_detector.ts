/**
 * Identifies _suspects_: messages that may have crashed a worker, and are therefore run alone.
 *
 * @module
 */

import type { SourceSettlement } from "@bq/core/transport";
import { deliveryCount } from "../message.ts";
import { digestOf } from "./receiver.ts";
import type { Received } from "../wire/decode.ts";

/**
 * The only evidence is the broker's delivery count, which a retry raises just as a crash does.
 * Timing tells them apart. A retry is redelivered immediately, whereas the messages that a crash
 * left behind are the first that the restarted worker receives. So a count is attributed to crashes
 * only until the worker has settled a message whose count is 0, or has retried a message itself.
 *
 * All subscriptions of a transport share one instance.
 */
export class SuspectDetector {
  /** The queues whose counts are no longer attributed to crashes. They get no new suspects. */
  readonly #queuesPastCrashes: Set<string> = new Set();
  /** Later messages overtake a suspect, so it must be recognized if it returns after a requeue. */
  readonly #suspects: Set<string> = new Set();

  /**
   * Returns true for a message with two crashes, or with one if a second would use its last
   * attempt. A new suspect is remembered as a side effect.
   */
  isSuspect(queue: string, received: Received, maxAttempts: number = Infinity): boolean {
    if (deliveryCount(received) < (maxAttempts > 2 ? 2 : 1)) return false;
    const key = digestOf(received) + queue;
    if (!this.#queuesPastCrashes.has(queue)) this.#suspects.add(key);
    return this.#suspects.has(key);
  }

  /** Records a settlement. A suspect is forgotten unless it was only requeued unchanged. */
  settled(queue: string, received: Received, { kind }: SourceSettlement): void {
    if (kind === "return") return;
    const isRedelivery = deliveryCount(received) > 0;
    if (!isRedelivery || kind === "retry") this.#queuesPastCrashes.add(queue);
    if (isRedelivery && kind !== "release") this.#suspects.delete(digestOf(received) + queue);
  }
}
