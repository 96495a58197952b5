/**
 * Moves a worker to the new topic when its partitioned topic was deleted, or created again with other partitions.
 * Its client would go on reading the old partitions, to which new producers do not write.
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

/** The parts of its transport that a watch uses. */
interface WatchSetup {
  readonly connections: Connections;
  readonly notes: CrashNotes;
  /** The queues whose topic has shown no partitions. */
  readonly unpartitioned: Set<string>;
}

/** Watches the topic of one subscription: at a message of a new ledger, and once in each `keepAliveMs`. */
export class PartitionWatch {
  readonly #book: Book<Arrival>;
  readonly #topic: Topic;
  readonly #setup: WatchSetup;
  readonly #subscribe: () => Promise<void>;
  readonly #partitions: Partitions;
  /** The number of partitions that the consumer reads; 0 until that is known. */
  #count = 0;
  #moving: Promise<void> | undefined;

  /** @param subscribe Creates the subscription on the new topic, at its first message. */
  constructor(
    book: Book<Arrival>,
    topic: Topic,
    setup: WatchSetup,
    subscribe: () => Promise<void>,
  ) {
    this.#book = book;
    this.#topic = topic;
    this.#setup = setup;
    this.#subscribe = subscribe;
    const { adapter, context } = setup.connections;
    this.#partitions = new Partitions(() => adapter.partitions(topic), context.clock);
  }

  /** Looks until the subscription stops, unless the topic has no partitions. It never rejects. */
  async run(): Promise<void> {
    const { queue, stopped, options: { recall } } = this.#book;
    const { unpartitioned, connections: { adapter, context, options } } = this.#setup;
    while (recall !== undefined && !stopped.aborted && !unpartitioned.has(queue)) {
      try {
        const count = await adapter.partitions(this.#topic);
        this.#count ||= count;
        if (count < this.#count) await this.#move();
        // The client finds new partitions only after a minute, and those of a new topic keep nothing until then.
        else if (count > this.#count && !stopped.aborted) recall();
        if (this.#count === 0) return void unpartitioned.add(queue);
      } catch (error) {
        if (isUnsupported(error)) return void unpartitioned.add(queue);
      }
      await context.clock.sleep(options.keepAliveMs, stopped);
    }
  }

  /** Resolves when the topic under the name of the queue keeps a copy of this message. It never rejects. */
  check({ stored }: PulsarReceived): Promise<void> | undefined {
    if (this.#count === 0 || stored === undefined) return undefined;
    return this.#moving ?? this.#partitions.verify(this.#count - 1, Number(stored.position[0]))
      ?.then((isWhole) => isWhole ? undefined : this.#move());
  }

  /** A worker with a long handler can ignore a recall, so each look repeats it. */
  async #move(): Promise<void> {
    await (this.#moving ??= this.#prepare());
    this.#book.options.recall?.();
  }

  async #prepare(): Promise<void> {
    const { notes, connections: { context } } = this.#setup;
    const message = `the topic of '${this.#book.queue}' was deleted with its ${this.#count} ` +
      "partitions; the worker subscribes to the new topic of that name, and does not read what " +
      "other clients still write to the old partitions";
    context.emit({ type: "warning", code: "topic", message });
    notes.topicReplaced();
    // The worker reports a failure when it subscribes itself.
    await this.#subscribe().catch(() => {});
  }
}
