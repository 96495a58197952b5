/**
 * The settings of a new topic, and the wait until it can be used. `createTopics` shares them with
 * the worker, which creates a missing dead-letter topic.
 *
 * @module
 */

import { systemClock } from "@bq/core/transport";
import type { KafkaClient, NewTopic } from "./client.ts";
import { NotYetError, toConnectionError, whenReady } from "./errors.ts";

/**
 * The broker sets the timestamps, because with the producer's timestamp an old message could expire
 * as soon as it is written. Compaction is off, because it keeps only the last message of each key.
 */
export const BASE_SETTINGS: NewTopic["configs"] = {
  "message.timestamp.type": "LogAppendTime",
  "cleanup.policy": "delete",
};
/** Dead letters never expire, because they must stay until an operator has reviewed them. */
export const DEAD_LETTER_SETTINGS: NewTopic["configs"] = { ...BASE_SETTINGS, "retention.ms": "-1" };

/** How long to wait for the brokers to learn of a new topic. */
const CREATION_TIMEOUT_MS = 30_000;

/**
 * Waits until new topics can be used. The controller confirms their creation before the brokers
 * know of the topics and of their partition leaders.
 *
 * @throws {ConnectionError} when they cannot be used after 30 s.
 */
export async function awaitTopics(client: KafkaClient, topics: readonly string[]): Promise<void> {
  const assertUsable = async (): Promise<void> => {
    const partitionCounts = await client.partitions(topics);
    const missing = topics.find((topic) => !partitionCounts.has(topic));
    if (missing !== undefined) {
      throw new NotYetError(
        `Cannot use the topic '${missing}': the topic was created, but the broker still does not ` +
          `list it after ${CREATION_TIMEOUT_MS} ms`,
      );
    }
    // `ranges` rejects while a partition has no leader.
    for (const topic of topics) await client.ranges(topic);
  };
  try {
    await whenReady(systemClock, assertUsable, { timeoutMs: CREATION_TIMEOUT_MS });
  } catch (error) {
    throw toConnectionError(`use the topics '${topics.join("', '")}'`, error);
  }
}
