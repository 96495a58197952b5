/**
 * Fetches messages one by one, with `basic.get`.
 *
 * @module
 */

import { sleep } from "@bq/core/transport";
import type { Arrived, ConsumerChannel } from "./consumer_channel.ts";
import { connectionError } from "../errors.ts";
import { Consumer, type ConsumerSetup } from "./consumer.ts";

/** A batch of a snapshot ends at so many bytes. */
const MAX_BATCH_BYTES = 4_194_304;

/**
 * Fetches one message at a time. It polls an empty queue once an interval, however often it is called. A
 * receive without a wait polls at once. Contract: Q6.
 */
export class PullConsumer extends Consumer {
  readonly #intervalMs: number;
  /** The last poll, until its answer. */
  #asked: Promise<unknown> | undefined;
  /** Time of the next poll, by `Clock.elapsed`. */
  #nextPollMs = 0;

  /** @param intervalMs Wait after an empty fetch, in milliseconds. */
  constructor(setup: ConsumerSetup, intervalMs: number) {
    super(setup);
    this.#intervalMs = intervalMs;
  }

  async receive(max: number, waitMs: number): Promise<readonly Arrived[]> {
    const { book: { stopped }, context: { clock }, requeue } = this.setup;
    const endMs = clock.elapsed() + waitMs;
    for (;;) {
      const nowMs = clock.elapsed();
      const pauseMs = waitMs > 0 ? this.#nextPollMs - nowMs : 0;
      if (stopped.aborted || pauseMs > 0 && nowMs >= endMs) return [];
      if (pauseMs > 0) {
        await sleep(clock, Math.min(pauseMs, endMs - nowMs), stopped);
        continue;
      }
      await this.open();
      if (this.current === undefined) return [];
      const arrived = await (this.#asked = this.#get(this.current));
      if (arrived !== undefined) {
        if (!stopped.aborted) return await this.#fill(arrived, max);
        void requeue(arrived);
      }
      this.#nextPollMs = clock.elapsed() + this.#intervalMs;
      if (clock.elapsed() >= endMs) return [];
    }
  }

  override async untilArrivalsEnd(): Promise<void> {
    await super.untilArrivalsEnd();
    await this.#asked?.catch(() => {});
  }

  /** The queue may have been deleted. */
  protected lost(): void {
    this.setup.queues.forget(this.setup.book.queue);
  }

  /** A snapshot takes a batch, so that the copies of its messages share one wait for their confirmation. */
  async #fill(first: Arrived, max: number): Promise<readonly Arrived[]> {
    const { stopped, options: { snapshot } } = this.setup.book;
    const batch = [first];
    let bytes = first.message.content.length;
    while (snapshot && batch.length < max && bytes < MAX_BATCH_BYTES && !stopped.aborted) {
      const next = await (this.#asked = this.#get(first.consumerChannel));
      if (next === undefined) break;
      batch.push(next);
      bytes += next.message.content.length;
    }
    return batch;
  }

  async #get(consumerChannel: ConsumerChannel): Promise<Arrived | undefined> {
    const { broker, book: { queue } } = this.setup;
    try {
      const message = await consumerChannel.channel.get(queue);
      return message === false ? undefined : consumerChannel.came(message);
    } catch (error) {
      throw connectionError(`receive from '${queue}'`, broker.explain(error));
    }
  }
}
