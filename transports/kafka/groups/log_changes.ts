/**
 * Decides where a consumer group member resumes a partition whose log has changed under it: records
 * were deleted, the log was truncated, or the topic was recreated. `Membership` calls it.
 *
 * A member restarts from the beginning if the log ends below the group's offset. Before Kafka 2.8,
 * topics have no ids, so it can skip the first records of a recreated topic.
 *
 * @module
 */

import type { PartitionOffset, PartitionRange } from "../client.ts";

/** A broker that does not support topic ids reports an empty id, or one that is all zeros. */
const MISSING_TOPIC_ID = /^[0-]*$/;

/** What one member knows about its topics' logs. It is kept when the consumer is replaced. */
export class LogChanges {
  readonly #warn: (message: string) => void;
  /** Every id that each topic has had, because a lagging broker can report an earlier id again. */
  readonly #idsByTopic: Map<string, Set<string>> = new Map();

  constructor(warn: (message: string) => void) {
    this.#warn = warn;
  }

  /** Records a topic's id. If it proves that the topic was recreated, warns and returns true. */
  isNewTopic(topic: string, id: string): boolean {
    const seenIds = this.#idsByTopic.get(topic) ?? new Set();
    if (MISSING_TOPIC_ID.test(id) || seenIds.has(id)) return false;
    this.#idsByTopic.set(topic, seenIds.add(id));
    if (seenIds.size === 1) return false;
    this.#warn(
      `the topic '${topic}' was deleted and recreated, so the group is restarting at offset 0; ` +
        "any unread records in the old topic are lost",
    );
    return true;
  }

  /** Warns that an offset is outside the log, `low` to `high`. Returns the offset to resume at. */
  resume({ topic, partition, offset }: PartitionOffset, { low, high }: PartitionRange): bigint {
    const label = `partition ${partition} of '${topic}'`;
    if (offset < low) {
      this.#warn(
        `Kafka deleted offsets ${offset} to ${low - 1n} of ${label} before the group read ` +
          "them, so these records are lost. To prevent further losses, raise the topic's " +
          "'retention.ms' and 'retention.bytes', or run more workers",
      );
      return low;
    }
    // Records may have been written since the truncation, and nothing tells them from older ones.
    // Contract: K10.
    this.#warn(
      `${label} ends at offset ${high}, below the group's offset ${offset}, which suggests that ` +
        `the log was truncated. The group is restarting at offset ${low}, so records that it has ` +
        "already handled may run again",
    );
    return low;
  }
}
