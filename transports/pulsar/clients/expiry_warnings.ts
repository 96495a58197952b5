/**
 * Warns when a topic's statistics show that the broker has expired messages. A role that may only
 * produce and consume cannot read the TTL policy, so the statistics are its only sign of the loss.
 *
 * An idle WebSocket worker reads the statistics regularly, a worker with `deadLetter` reads them at
 * startup, and `size()` reads them on each call.
 *
 * A worker reads only its own queue's statistics, so only `size()` or `bq stats` detects expired
 * dead letters. The count is cumulative, so after the TTL is removed, each new process may repeat
 * the warning until the broker unloads the topic.
 *
 * @module
 */

import { Once, type TransportContext } from "@bq/core/transport";
import type { Topic } from "../connecting/topics.ts";
import { withoutPartition } from "../policy.ts";

/** Emits at most one warning per topic and transport, however many partitions the topic has. */
export class ExpiryWarnings {
  readonly #context: TransportContext;
  readonly #subscription: string;
  readonly #warnedTopics: Once = new Once();

  constructor(context: TransportContext, subscription: string) {
    this.#context = context;
    this.#subscription = subscription;
  }

  /** Warns if `expiredCount`, which is `totalMsgExpired` in the statistics, is positive. */
  observe(topic: Topic, expiredCount: number): void {
    if (expiredCount <= 0) return;
    const topicName = withoutPartition(topic.name);
    if (!this.#warnedTopics.first(topicName)) return;
    const message =
      `at least ${expiredCount} of the messages in '${topicName}' expired before the ` +
      `subscription '${this.#subscription}' acknowledged them. Unless an operator expired the ` +
      "messages manually, the cause is a message TTL, which drops both waiting and delayed " +
      "messages. To prevent further losses, set the topic's message TTL to 0";
    this.#context.emit({ type: "warning", code: "retention", message });
  }
}
