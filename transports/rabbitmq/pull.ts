/**
 * Fetches messages one by one, with `basic.get`.
 *
 * @module
 */

import {
  type Arrived,
  type ConsumerChannel,
  type Died,
  openConsumerChannel,
  type Source,
  type SourceSetup,
} from "./consumer_channel.ts";
import { connectionError } from "./errors.ts";

/**
 * Fetches one message at a time. It polls an empty queue once an interval, however often it is called; a
 * receive without a wait polls at once. Contract: Q6.
 */
export class PullSource implements Source {
  readonly #setup: SourceSetup;
  readonly #died: Died;
  readonly #end: AbortController = new AbortController();
  #consumerChannel: ConsumerChannel | undefined;
  #opening: Promise<void> | undefined;
  /** The last poll, until its answer. */
  #asked: Promise<void> = Promise.resolve();
  /** Time of the next poll, by `Clock.elapsed`. */
  #nextPollMs = 0;

  /**
   * @param setup Queue, connection and options.
   * @param died Called when the channel died, with its messages.
   */
  constructor(setup: SourceSetup, died: Died) {
    this.#setup = setup;
    this.#died = died;
  }

  async open(): Promise<void> {
    if (this.#consumerChannel !== undefined || this.#end.signal.aborted) return;
    this.#opening ??= this.#open().finally(() => this.#opening = undefined);
    await this.#opening;
  }

  async receive(_max: number, waitMs: number): Promise<readonly Arrived[]> {
    const { queue, context: { clock }, pollIntervalMs } = this.#setup;
    const { signal } = this.#end;
    const endMs = clock.elapsed() + waitMs;
    for (;;) {
      const nowMs = clock.elapsed();
      const pauseMs = waitMs > 0 ? this.#nextPollMs - nowMs : 0;
      if (signal.aborted || pauseMs > 0 && nowMs >= endMs) return [];
      if (pauseMs > 0) {
        await clock.sleep(Math.min(pauseMs, endMs - nowMs), signal);
        continue;
      }
      await this.open();
      const consumerChannel = this.#consumerChannel;
      if (consumerChannel === undefined) return [];
      let message;
      try {
        const asked = consumerChannel.channel.get(queue);
        this.#asked = asked.then(() => {}, () => {});
        message = await asked;
      } catch (error) {
        throw connectionError(`receive from '${queue}'`, this.#setup.broker.explain(error));
      }
      if (message !== false) {
        consumerChannel.came(message);
        if (!signal.aborted) return [{ message, consumerChannel }];
        this.#setup.giveBack({ message, consumerChannel });
        return [];
      }
      this.#nextPollMs = clock.elapsed() + pollIntervalMs;
      if (clock.elapsed() >= endMs) return [];
    }
  }

  get buffered(): number {
    return 0;
  }

  end(): void {
    this.#end.abort();
  }

  async quiet(): Promise<void> {
    await this.#opening?.catch(() => {});
    await this.#asked;
  }

  async close(): Promise<void> {
    this.end();
    await this.#opening?.catch(() => {});
    await this.#consumerChannel?.close();
  }

  async #open(): Promise<void> {
    const { broker, queue } = this.#setup;
    try {
      const consumerChannel = await openConsumerChannel(
        this.#setup,
        (...end) => this.#lost(...end),
      );
      if (!consumerChannel.dead) this.#consumerChannel = consumerChannel;
    } catch (error) {
      throw connectionError(`receive from '${queue}'`, broker.explain(error));
    }
  }

  #lost(consumerChannel: ConsumerChannel, cause: Error, alone: boolean): void {
    if (this.#consumerChannel === consumerChannel) this.#consumerChannel = undefined;
    this.#setup.queues.forget(this.#setup.queue);
    this.#died(consumerChannel, cause, alone);
  }
}
