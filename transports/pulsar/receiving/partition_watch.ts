/**
 * Makes a worker resubscribe when its partitioned topic is deleted, or its partition count changes.
 * After a deletion, the client would otherwise keep reading the old partitions, to which new
 * producers do not write.
 *
 * The watch polls the partition count once per `keepAliveMs`. It also checks when a message comes
 * from a new _ledger_ (a storage segment), which may mean that the partition was recreated. The
 * subscription's `recall` callback makes the worker close its consumer and subscribe again.
 *
 * @module
 */

import type { Book } from "@bq/core/transport";
import { Partitions } from "../connecting/partitions.ts";
import type { Topic } from "../connecting/topics.ts";
import type { Connections } from "../connection.ts";
import { isUnsupported } from "../errors.ts";
import type { Arrival, PulsarReceived } from "../message.ts";
import type { CrashNotes } from "./crash_notes.ts";

interface WatchSetup {
  readonly connections: Connections;
  readonly notes: CrashNotes;
  /** The queues not to poll: they are unpartitioned, or the admin API is unset or denies access. */
  readonly unpartitioned: Set<string>;
}

/** Watches the topic of one subscription. */
export class PartitionWatch {
  readonly #book: Book<Arrival>;
  readonly #topic: Topic;
  readonly #setup: WatchSetup;
  readonly #createSubscription: () => Promise<void>;
  readonly #partitions: Partitions;
  /** The partition count when polling began. 0 if it is unknown, or the topic is unpartitioned. */
  #subscribedCount = 0;
  /** Set once the topic is found to be deleted. Resolves when the new topic is prepared. */
  #newTopicPrepared: Promise<void> | undefined;

  /** @param createSubscription Subscribes to the new topic, starting from its earliest message. */
  constructor(
    book: Book<Arrival>,
    topic: Topic,
    setup: WatchSetup,
    createSubscription: () => Promise<void>,
  ) {
    this.#book = book;
    this.#topic = topic;
    this.#setup = setup;
    this.#createSubscription = createSubscription;
    const { adapter, context } = setup.connections;
    this.#partitions = new Partitions(() => adapter.partitions(topic), context.clock);
  }

  /** Polls until the subscription stops, unless the topic is unpartitioned. Never rejects. */
  async run(): Promise<void> {
    const { queue, stopped, options: { recall } } = this.#book;
    const { unpartitioned, connections: { adapter, context, options } } = this.#setup;
    while (recall !== undefined && !stopped.aborted && !unpartitioned.has(queue)) {
      try {
        const count = await adapter.partitions(this.#topic);
        this.#subscribedCount ||= count;
        // Pulsar cannot remove partitions, so a lower count means that the topic was deleted.
        if (count < this.#subscribedCount) await this.#moveToNewTopic();
        // The client takes a minute to discover added partitions. If the topic is new, they have no
        // subscription until then, and so retain no messages.
        else if (count > this.#subscribedCount && !stopped.aborted) recall();
        if (this.#subscribedCount === 0) {
          unpartitioned.add(queue);
          return;
        }
      } catch (error) {
        if (isUnsupported(error)) {
          unpartitioned.add(queue);
          return;
        }
      }
      await context.clock.sleep(options.keepAliveMs, stopped);
    }
  }

  /**
   * Checks that the topic still has all its partitions, and moves to the new topic if not. A copy
   * of the message, such as a retry, can safely be published once the returned promise resolves, or
   * immediately if the result is undefined. The promise never rejects.
   */
  check({ stored }: PulsarReceived): Promise<void> | undefined {
    if (this.#subscribedCount === 0 || stored === undefined) return undefined;
    return this.#newTopicPrepared ??
      this.#partitions.verify(this.#subscribedCount - 1, Number(stored.position[0]))
        ?.then((hasAllPartitions) => hasAllPartitions ? undefined : this.#moveToNewTopic());
  }

  /** Each poll repeats the `recall`, because a worker with a long-running handler may ignore it. */
  async #moveToNewTopic(): Promise<void> {
    this.#newTopicPrepared ??= this.#prepareNewTopic();
    await this.#newTopicPrepared;
    this.#book.options.recall?.();
  }

  async #prepareNewTopic(): Promise<void> {
    const { notes, connections: { context } } = this.#setup;
    const message =
      `the topic for '${this.#book.queue}' and its ${this.#subscribedCount} partitions were ` +
      "deleted; the worker is subscribing to a new topic with the same name. Other clients that " +
      "were already running may still write to the old partitions, and the worker will not read " +
      "those messages";
    context.emit({ type: "warning", code: "topic", message });
    notes.topicReplaced();
    // Ignore a failure here. The worker reports it when it resubscribes.
    await this.#createSubscription().catch(() => {});
  }
}
