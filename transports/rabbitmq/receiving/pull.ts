/**
 * Receives by polling with `basic.get`. It serves the option `receive: "get"` (Contract: Q6), and
 * _snapshots_: subscriptions in which a tool reads only the messages that a queue had at the start.
 *
 * @module
 */

import { sleep } from "@bq/core/transport";
import type { Arrival, ConsumerChannel } from "./consumer_channel.ts";
import { connectionError } from "../errors.ts";
import { Consumer, type ConsumerSetup } from "./consumer.ts";
import { remainingCountOf } from "../message.ts";
import type { OwnCopies } from "./own_copies.ts";

/** A snapshot's batch is complete once its bodies reach this size. */
const MAX_BATCH_BYTES = 4_194_304;

/** What a snapshot adds to polling. */
export interface SnapshotSetup {
  /** Holds the snapshot's returning copies, which are never delivered. */
  readonly ownCopies: OwnCopies;
  /** Called after each `basic.get`, with the number of messages that are still ready. */
  onFetch(readyCount: number): void;
}

/**
 * Polls an empty queue once per interval, however often `receive` is called. Only a `receive` with
 * a `waitMs` of 0 always polls immediately.
 */
export class PullConsumer extends Consumer {
  readonly #intervalMs: number;
  readonly #snapshot: SnapshotSetup | undefined;
  /** The latest `basic.get`, which may still be pending. */
  #lastGet: Promise<Arrival | undefined> | undefined;
  /** The earliest time for the next poll, by `Clock.elapsed`. */
  #nextPollAtMs = 0;

  /** @param intervalMs The wait after a poll that found no message. */
  constructor(setup: ConsumerSetup, intervalMs: number, snapshot: SnapshotSetup | undefined) {
    super(setup);
    this.#snapshot = snapshot;
    this.#intervalMs = intervalMs;
  }

  async receive(max: number, waitMs: number): Promise<readonly Arrival[]> {
    const { book: { stopped }, context: { clock }, requeue } = this.setup;
    const deadlineMs = clock.elapsed() + waitMs;
    for (;;) {
      const nowMs = clock.elapsed();
      const untilPollMs = waitMs > 0 ? this.#nextPollAtMs - nowMs : 0;
      if (stopped.aborted || untilPollMs > 0 && nowMs >= deadlineMs) return [];
      if (untilPollMs > 0) {
        await sleep(clock, Math.min(untilPollMs, deadlineMs - nowMs), stopped);
        continue;
      }
      this.#snapshot?.ownCopies.assertStillHeld();
      await this.open();
      if (this.current === undefined) return [];
      this.#lastGet = this.#fetchOne(this.current);
      const arrived = await this.#lastGet;
      if (arrived !== undefined) {
        if (!stopped.aborted) return await this.#fillBatch(arrived, max);
        void requeue(arrived);
      }
      this.#nextPollAtMs = clock.elapsed() + this.#intervalMs;
      if (clock.elapsed() >= deadlineMs) return [];
    }
  }

  override async untilArrivalsEnd(): Promise<void> {
    await super.untilArrivalsEnd();
    await this.#lastGet?.catch(() => {});
  }

  /** The channel may have died because the queue was deleted, so prepare the queue again. */
  protected lost(): void {
    this.setup.queues.forget(this.setup.book.queue);
  }

  /** Fills a snapshot's batch, so that the tool can republish it and wait for confirms once. */
  async #fillBatch(first: Arrival, max: number): Promise<readonly Arrival[]> {
    const { stopped, options: { snapshot } } = this.setup.book;
    const batch = [first];
    let batchBytes = first.message.content.length;
    while (snapshot && batch.length < max && batchBytes < MAX_BATCH_BYTES && !stopped.aborted) {
      this.#lastGet = this.#fetchOne(first.consumerChannel);
      const next = await this.#lastGet;
      if (next === undefined) break;
      batch.push(next);
      batchBytes += next.message.content.length;
    }
    return batch;
  }

  async #fetchOne(consumerChannel: ConsumerChannel): Promise<Arrival | undefined> {
    const { broker, book: { queue, stopped } } = this.setup;
    const ownCopies = this.#snapshot?.ownCopies;
    try {
      while (!ownCopies?.mustStopReading) {
        const message = await consumerChannel.channel.get(queue);
        this.#snapshot?.onFetch(message === false ? 0 : remainingCountOf(message));
        if (message === false) break;
        const arrived = consumerChannel.recordArrival(message);
        if (!ownCopies?.holdIfCopy(arrived)) return arrived;
        if (stopped.aborted) break;
      }
      return undefined;
    } catch (error) {
      throw connectionError(`receive from '${queue}'`, broker.resolveRootCause(error));
    }
  }
}
