/**
 * Decides how long the broker keeps a subscriber's committed offsets.
 *
 * Removing a dead letter only commits the group's offset past it; the record stays on its topic.
 * Kafka expires the offsets of a topic that no member of the group subscribes to, after seven days
 * by default, and the removed records would then be dead letters again. So commits on a dead-letter
 * topic carry a retention time of their own, which needs no extra ACL.
 *
 * Other commits keep the broker's default, so that the broker still forgets abandoned groups.
 *
 * Removed dead letters can still return if someone deletes the group or its offsets, if the last
 * commit on their partition had no retention time, or if the broker or a custom `KafkaClient`
 * ignores that time. Apache Kafka 3.9 and 4.4 honour it.
 *
 * @module
 */

import type { SubscribeOptions } from "@bq/core/transport";

/** The last version of the `OffsetCommit` request that can carry a retention time. */
export const LAST_COMMIT_VERSION_WITH_RETENTION: number = 4;

const HUNDRED_YEARS_MS = 100 * 365 * 86_400_000;

/** Returns the retention for a subscriber's commits, or `undefined` for the broker's default. */
export function offsetRetentionMsOf(
  queue: string,
  { snapshot, deadLetterQueue }: Pick<SubscribeOptions, "snapshot" | "deadLetterQueue">,
): number | undefined {
  // The client may use a custom dead-letter suffix. `deadLetterQueue` is then `queue` plus that
  // suffix, and a `queue` that already ends with the suffix is itself a dead-letter queue.
  const hasDeadLetterSuffix = deadLetterQueue?.startsWith(queue) &&
    queue.endsWith(deadLetterQueue.slice(queue.length));
  // A snapshot is a tool's read of the existing records. Its dead-letter topic may have any name.
  return snapshot || queue.endsWith(".dlq") || hasDeadLetterSuffix ? HUNDRED_YEARS_MS : undefined;
}
