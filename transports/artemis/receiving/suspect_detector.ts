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
 * Finds suspects by the broker's delivery count, which a retry raises just as a crash does. Timing
 * tells the two apart. A retry is redelivered immediately, whereas the messages that a crash left
 * behind are the first that the restarted worker receives. So a count is attributed to crashes only
 * until the worker has settled a message whose count is 0, or has retried a message itself.
 *
 * All subscriptions of a transport share one instance.
 */
export class SuspectDetector {
  /** The queues whose counts are no longer attributed to crashes. They get no new suspects. */
  readonly #queuesPastCrashes: Set<string> = new Set();
  /** Each suspect's body hash and queue. A requeued suspect may return after later messages. */
  readonly #suspectKeys: Set<string> = new Set();

  /**
   * Returns true if the count suggests two crashes, or one if `maxAttempts` is 2 or less, since a
   * second crash would use the last attempt. A new suspect is remembered as a side effect.
   */
  isSuspect(queue: string, received: Received, maxAttempts: number = Infinity): boolean {
    if (deliveryCount(received) < (maxAttempts > 2 ? 2 : 1)) return false;
    const key = digestOf(received) + queue;
    if (!this.#queuesPastCrashes.has(queue)) this.#suspectKeys.add(key);
    return this.#suspectKeys.has(key);
  }

  /**
   * Records a settlement. A suspect is forgotten unless it is requeued unchanged, by a `return` or
   * a `release`. A `return` also does not count as having settled a message whose count is 0.
   */
  settled(queue: string, received: Received, { kind }: SourceSettlement): void {
    if (kind === "return") return;
    const isRedelivery = deliveryCount(received) > 0;
    if (!isRedelivery || kind === "retry") this.#queuesPastCrashes.add(queue);
    if (isRedelivery && kind !== "release") this.#suspectKeys.delete(digestOf(received) + queue);
  }
}
