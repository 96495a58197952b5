/**
 * Creates a missing dead-letter topic when the first dead letter is due. A worker whose handlers
 * succeed therefore makes no request for that topic, and needs no right on it.
 *
 * @module
 */

import { ConnectionError, type PublishOutcome, raceAbort } from "@bq/core/transport";
import type { KafkaClient } from "./client.ts";
import { CREATE_TOPIC_ADVICE, isNotAuthorized, refusesSettings, textOf } from "./errors.ts";
import { awaitTopics, DEAD_LETTER_SETTINGS } from "./new_topics.ts";

/** The dead-letter topics that one transport writes to. */
export class DeadLetterTopics {
  readonly #client: KafkaClient;
  /** The pending or finished lookup and creation of each topic, which all its writes share. */
  readonly #preparations: Map<string, Promise<void>> = new Map();

  constructor(client: KafkaClient) {
    this.#client = client;
  }

  /**
   * Creates `topic` if it is missing, and then calls `publish`.
   *
   * @param workTopic The topic of the failed record. A new topic gets as many replicas, because a
   *   dead letter must be as durable, and the cluster may be unable to provide the broker's default.
   * @throws {ConnectionError} if the topic is missing and cannot be created.
   */
  async write(
    topic: string,
    workTopic: string,
    signal: AbortSignal,
    publish: () => Promise<readonly PublishOutcome[]>,
  ): Promise<readonly PublishOutcome[]> {
    const preparation = this.#preparations.get(topic) ?? this.#createIfMissing(topic, workTopic);
    this.#preparations.set(topic, preparation);
    let isConfirmed = false;
    try {
      await raceAbort(preparation, signal);
      const outcomes = await publish();
      isConfirmed = outcomes[0]!.status === "confirmed";
      return outcomes;
    } finally {
      // The topic may have been deleted, or a right granted, so the next write looks it up again.
      const isCurrent = this.#preparations.get(topic) === preparation;
      if (!isConfirmed && isCurrent) this.#preparations.delete(topic);
    }
  }

  async #createIfMissing(topic: string, workTopic: string): Promise<void> {
    const client = this.#client;
    // If the lookup fails, try the write anyway. It may succeed, or its error names the cause.
    const partitionCounts = await client.partitions([topic]).catch(() => undefined);
    if (partitionCounts === undefined || partitionCounts.has(topic)) return;
    try {
      const replicas = await client.replicas?.(workTopic);
      const configs = { ...DEAD_LETTER_SETTINGS, ...await this.#sizeLimitOf(workTopic) };
      await client.createTopics([{ topic, configs, ...(replicas !== undefined && { replicas }) }]);
    } catch (cause) {
      throw new ConnectionError(
        `Cannot create the missing topic '${topic}': ${textOf(cause)}; ${adviceFor(cause)}`,
        { cause },
      );
    }
    await awaitTopics(client, [topic]);
  }

  /**
   * Returns the work topic's limit on a record's size, because a record that does not fit its
   * dead-letter topic would block its partition. Empty if the user may not read the settings.
   */
  async #sizeLimitOf(workTopic: string): Promise<Record<string, string>> {
    const settings = await this.#client.configs([workTopic]).catch(() => undefined);
    const maxBytes = settings?.get(workTopic)?.get("max.message.bytes");
    return maxBytes === undefined ? {} : { "max.message.bytes": maxBytes };
  }
}

/** Says how to get a topic that the worker has failed to create. */
function adviceFor(cause: unknown): string {
  // `createTopics` asks for the same retention, so it would be refused too.
  if (refusesSettings(cause)) {
    return "the cluster does not allow the settings that the worker asks for, which include an " +
      "unlimited retention, so create the topic with the cluster's own tools, and give it the " +
      "longest retention allowed";
  }
  return isNotAuthorized(cause)
    ? `give the user the right Create on that topic, or ${CREATE_TOPIC_ADVICE}`
    : CREATE_TOPIC_ADVICE;
}
