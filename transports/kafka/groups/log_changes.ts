/**
 * Decides where a consumer group member resumes a partition whose log has changed under it: records
 * were deleted, the log was truncated, or the topic was recreated. `Membership` calls it.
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
      `'${topic}' was deleted and created again, so the group starts again at offset 0; records ` +
        "that it had not read of the old topic are lost",
    );
    return true;
  }

  /** Warns that an offset is outside the log, `low` to `high`. Returns the offset to resume at. */
  resume({ topic, partition, offset }: PartitionOffset, { low, high }: PartitionRange): bigint {
    const label = `partition ${partition} of '${topic}'`;
    if (offset < low) {
      this.#warn(
        `Kafka has deleted offsets ${offset} to ${low - 1n} of ${label} before the group read ` +
          "them; raise 'retention.ms' and 'retention.bytes' of the topic, or run more workers",
      );
      return low;
    }
    const problem = `${label} ends at offset ${high}, below the group's ${offset}`;
    // Kafka deletes a topic's commits along with the topic. So if only one id has been seen, the
    // group's offset refers to this same log, and resuming at `low` would repeat handled records.
    if (this.#idsByTopic.get(topic)?.size === 1) {
      this.#warn(
        `${problem}, as after a truncation; the group goes on at that end and skips what was ` +
          "written below it since; to read that, stop the workers and reset the group's offset",
      );
      return high;
    }
    this.#warn(`${problem}; the group starts again at offset ${low}`);
    return low;
  }
}
