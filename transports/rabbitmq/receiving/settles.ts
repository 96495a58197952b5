/**
 * Batches a channel's settlements (acks and nacks), and delivers them safely before it closes.
 *
 * Inside the broker, a channel has at most 32 commands in flight to a quorum queue. It buffers any
 * further commands, and drops them when it closes. To lose no settlement at shutdown:
 *
 * 1. The consumer is cancelled first. The cancel waits for all earlier commands.
 * 2. After that, settlements go out in _rounds_. Each round uses a transaction, which the broker
 *    passes to the queue as a single command for each consumer.
 * 3. Rounds become less and less frequent, so that the last one is never buffered.
 * 4. If there are too many consumers even for one round, the close waits. See `open_consumers.ts`.
 *
 * @module
 */

import { type Clock, sleep } from "@bq/core/transport";
import type { RabbitChannel, RabbitMessage } from "../client.ts";
import { type Transactions, transactionsOf } from "../internals.ts";
import { OpenConsumers } from "./open_consumers.ts";

/** This many rounds start immediately. After that, the wait doubles up to the maximum below. */
const IMMEDIATE_ROUNDS = 6;
const MAX_ROUND_INTERVAL_MS = 1_000;

/** The wait before a close if the client library cannot use transactions. */
const CLOSE_DELAY_MS = 500;

/** Collects the settlements of a channel, and sends them in as few frames as it can. */
export class SettlementBatcher {
  readonly openConsumers: OpenConsumers = new OpenConsumers();
  readonly #channel: RabbitChannel;
  readonly #clock: Clock;
  readonly #dead: AbortSignal;
  readonly #transactions: Transactions | undefined;
  /** The delivery tags of the unsettled messages, in ascending order. */
  readonly #unsettledTags: Set<number> = new Set();
  #acks: RabbitMessage[] = [];
  #nacks: RabbitMessage[] = [];
  #isSendingSuspended = false;
  /** Undefined until `windDown`. It then resolves when the last scheduled round has finished. */
  #lastRound: Promise<void> | undefined;
  /** Set while a scheduled round has yet to send. Aborting it makes that round skip its wait. */
  #nextRoundWait: AbortController | undefined;
  #roundCount = 0;
  #isInTransactionMode = false;

  /** @param dead Aborts when messages can no longer be settled on the channel. */
  constructor(channel: RabbitChannel, clock: Clock, dead: AbortSignal) {
    this.#channel = channel;
    this.#clock = clock;
    this.#dead = dead;
    this.#transactions = transactionsOf(channel);
    dead.addEventListener("abort", () => this.#nextRoundWait?.abort());
  }

  /** The number of messages that have arrived, and have had no `ack` or `nack`. */
  get unsettled(): number {
    return this.#unsettledTags.size;
  }

  /** The number of settlements that are waiting to be sent. */
  get unsent(): number {
    return this.#acks.length + this.#nacks.length;
  }

  /** Records the arrival of a message, which stays unsettled until `ack` or `nack`. */
  recordArrival(message: RabbitMessage): void {
    this.#unsettledTags.add(message.fields.deliveryTag);
    this.openConsumers.recordArrival(message);
  }

  /** Counts the messages after `tag` that the broker still sees as unsettled. */
  countUnsettledAfter(tag: number): number {
    const unsent = [...this.#acks, ...this.#nacks].map(({ fields }) => fields.deliveryTag);
    return [...this.#unsettledTags, ...unsent].filter((otherTag) => otherTag > tag).length;
  }

  /** Queues an acknowledgement until `flush`. */
  ack(message: RabbitMessage): void {
    this.#unsettledTags.delete(message.fields.deliveryTag);
    this.openConsumers.recordSettlement(message);
    this.#acks.push(message);
  }

  /** Queues a nack, which requeues the message, until `flush`. */
  nack(message: RabbitMessage): void {
    this.#unsettledTags.delete(message.fields.deliveryTag);
    this.openConsumers.recordSettlement(message);
    this.#nacks.push(message);
  }

  /** Suspends sending until `release`, because each settlement lets the broker push a message. */
  hold(): void {
    this.#isSendingSuspended = true;
  }

  release(): void {
    this.#isSendingSuspended = false;
    this.flush();
  }

  /** Sends all further settlements in rounds. The first round waits for `cancelled`. */
  windDown(cancelled: Promise<void>): void {
    this.#lastRound ??= cancelled;
  }

  /** Sends the queued settlements: immediately, or after `windDown` in the next round. */
  flush(): void {
    if (this.unsent === 0) return;
    if (this.#lastRound === undefined) return this.#isSendingSuspended ? undefined : this.#send();
    if (this.#nextRoundWait !== undefined) return;
    this.#nextRoundWait = new AbortController();
    const { signal } = this.#nextRoundWait;
    this.#lastRound = this.#lastRound.then(() => this.#runRound(signal));
  }

  /** Flushes immediately. After `windDown`, also waits for the round to finish. Never rejects. */
  async flushNow(): Promise<void> {
    this.flush();
    this.#nextRoundWait?.abort();
    await this.#lastRound;
  }

  /** Sends the last settlements before the channel closes. */
  async end(): Promise<void> {
    await this.flushNow();
    if (this.#roundCount > 0 && !this.#isInTransactionMode) {
      await sleep(this.#clock, CLOSE_DELAY_MS, this.#dead);
    }
  }

  async #runRound(skipWait: AbortSignal): Promise<void> {
    this.#roundCount++;
    const exponent = this.#roundCount - IMMEDIATE_ROUNDS;
    if (exponent > 0) {
      await sleep(this.#clock, Math.min(2 ** exponent, MAX_ROUND_INTERVAL_MS), skipWait);
    }
    try {
      if (!this.#isInTransactionMode && this.#transactions !== undefined) {
        await this.#transactions.select();
        this.#isInTransactionMode = true;
      }
      if (this.#isInTransactionMode) await this.#commitNacksOfEarlierConsumers();
      this.#nextRoundWait = undefined;
      this.#send();
      await this.#transactions?.commit();
    } catch {
      // The channel has died, which `ConsumerChannel` reports.
    }
  }

  /**
   * The broker sorts a transaction's nacks by consumer tag, which is random, and a quorum queue
   * redelivers in that order. So the nacks of each consumer but the last are committed separately.
   */
  async #commitNacksOfEarlierConsumers(): Promise<void> {
    for (;;) {
      const firstConsumer = this.#nacks[0]?.fields.consumerTag;
      const count = this.#nacks.findIndex(({ fields }) => fields.consumerTag !== firstConsumer);
      if (count < 0) return;
      // The flags are `upTo` (false) and `requeue` (true).
      for (const message of this.#nacks.splice(0, count)) this.#channel.nack(message, false, true);
      await this.#transactions?.commit();
    }
  }

  /** Sends everything. All acks below the oldest unsettled tag share one cumulative ack. */
  #send(): void {
    const acks = this.#acks;
    const nacks = this.#nacks;
    this.#acks = [];
    this.#nacks = [];
    if (this.#dead.aborted) return;
    const [oldestUnsettledTag = Infinity] = this.#unsettledTags;
    let newest: RabbitMessage | undefined;
    let coveredCount = 0;
    try {
      // Nacks go first, or the cumulative ack would acknowledge their messages too.
      for (const message of nacks) this.#channel.nack(message, false, true);
      for (const message of acks) {
        const { deliveryTag } = message.fields;
        if (deliveryTag > oldestUnsettledTag) {
          this.#channel.ack(message, false);
          continue;
        }
        coveredCount++;
        if (newest === undefined || deliveryTag > newest.fields.deliveryTag) newest = message;
      }
      if (newest !== undefined) this.#channel.ack(newest, coveredCount > 1);
    } catch {
      // The channel is closed, and its `close` event will follow.
    }
  }
}
