/**
 * Finds the suspects among the messages that dead workers have left at the head of a queue.
 *
 * @module
 */

import type { SourceSettlement } from "@bq/core/transport";
import { deliveryCount } from "../message.ts";
import { digestOf } from "./receiver.ts";
import type { Received } from "../wire/decode.ts";

/**
 * The broker's count rises with a retry as with a crash. But a retry is delivered again at once, while the messages of a
 * crash are the first that the restarted worker gets. So a count stands for crashes only until the worker has settled a
 * message without one, or has retried one itself. One for all subscriptions of a transport.
 */
export class SuspectDetector {
  readonly #passed: Set<string> = new Set();
  /** Later messages run past a suspect, so it must be recognised when it comes again after a requeue. */
  readonly #suspects: Set<string> = new Set();

  /** Returns true after two crashes, or after one where a second would use the last attempt. */
  isSuspect(queue: string, received: Received, maxAttempts: number = Infinity): boolean {
    if (deliveryCount(received) < (maxAttempts > 2 ? 2 : 1)) return false;
    const key = digestOf(received) + queue;
    if (!this.#passed.has(queue)) this.#suspects.add(key);
    return this.#suspects.has(key);
  }

  /** Notes the settlement of a delivery. */
  settled(queue: string, received: Received, { kind }: SourceSettlement): void {
    if (kind === "return") return;
    const isCounted = deliveryCount(received) > 0;
    if (!isCounted || kind === "retry") this.#passed.add(queue);
    if (isCounted && kind !== "release") this.#suspects.delete(digestOf(received) + queue);
  }
}
