/**
 * The acknowledgements and returns of one RabbitMQ channel, and their safe arrival before it closes.
 *
 * A channel has at most 32 commands under way to a quorum queue. It keeps further ones, and drops them when it closes.
 * The cancel of a consumer waits for all earlier commands. After it, settles travel in transactions, each of which the
 * broker passes on as one command, and ever fewer of them are sent. So the last one is never kept.
 *
 * @module
 */

import { type Clock, sleep } from "@bq/core/transport";
import type { RabbitChannel, RabbitMessage } from "../client.ts";
import { type Transactions, transactionsOf } from "../internals.ts";

/** Rounds of settles that leave at once after the cancel. Before each further one the wait doubles. */
const PROMPT_ROUNDS = 6;
const MAX_ROUND_INTERVAL_MS = 1_000;

/** The wait before a close, in milliseconds, with a client that has no transactions. */
const CLOSE_DELAY_MS = 500;

/** Collects the settles of a channel, and sends them in few frames. */
export class Settles {
  readonly #channel: RabbitChannel;
  readonly #clock: Clock;
  readonly #dead: AbortSignal;
  readonly #transactions: Transactions | undefined;
  /** The delivery tags that are not settled, in their order. */
  readonly #open: Set<number> = new Set();
  #acks: RabbitMessage[] = [];
  #nacks: RabbitMessage[] = [];
  #isHeld = false;
  /** Set when receiving has ended. It resolves when the last planned round is over. */
  #lastRound: Promise<void> | undefined;
  /** Ends the wait of a round that has not begun. */
  #planned: AbortController | undefined;
  #rounds = 0;
  #isTransacted = false;

  /** @param dead Aborted when nothing can be settled on the channel any more. */
  constructor(channel: RabbitChannel, clock: Clock, dead: AbortSignal) {
    this.#channel = channel;
    this.#clock = clock;
    this.#dead = dead;
    this.#transactions = transactionsOf(channel);
    dead.addEventListener("abort", () => this.#planned?.abort());
  }

  /** Number of messages that came and are not settled. */
  get unsettled(): number {
    return this.#open.size;
  }

  /** Number of settles that are not sent yet. */
  get unsent(): number {
    return this.#acks.length + this.#nacks.length;
  }

  /** Notes a message that came. */
  came({ fields }: RabbitMessage): void {
    this.#open.add(fields.deliveryTag);
  }

  /** Counts the messages after a delivery tag that the broker knows as unsettled. */
  owedAfter(tag: number): number {
    const unsent = [...this.#acks, ...this.#nacks].map(({ fields }) => fields.deliveryTag);
    return [...this.#open, ...unsent].filter((one) => one > tag).length;
  }

  /** Keeps an acknowledgement for `flush`. */
  ack(message: RabbitMessage): void {
    this.#open.delete(message.fields.deliveryTag);
    this.#acks.push(message);
  }

  /** Keeps a return for `flush`. */
  nack(message: RabbitMessage): void {
    this.#open.delete(message.fields.deliveryTag);
    this.#nacks.push(message);
  }

  /** Sends nothing until `release`, so that the broker pushes nothing in the place of a settled message. */
  hold(): void {
    this.#isHeld = true;
  }

  /** Ends `hold`. */
  release(): void {
    this.#isHeld = false;
    this.flush();
  }

  /** Sends all further settles in rounds, the first when `cancelled` has resolved. */
  windDown(cancelled: Promise<void>): void {
    this.#lastRound ??= cancelled;
  }

  /** Sends what is collected: at once, or in the next round. */
  flush(): void {
    if (this.unsent === 0) return;
    if (this.#lastRound === undefined) return this.#isHeld ? undefined : this.#send();
    if (this.#planned !== undefined) return;
    const { signal } = this.#planned = new AbortController();
    this.#lastRound = this.#lastRound.then(() => this.#round(signal));
  }

  /** Sends what is collected without a wait. After `windDown` it resolves when the queue has it. It never rejects. */
  async sent(): Promise<void> {
    this.flush();
    this.#planned?.abort();
    await this.#lastRound;
  }

  /** Resolves when the channel may close. */
  async end(): Promise<void> {
    await this.sent();
    if (this.#rounds > 0 && !this.#isTransacted) {
      await sleep(this.#clock, CLOSE_DELAY_MS, this.#dead);
    }
  }

  async #round(hurry: AbortSignal): Promise<void> {
    const late = ++this.#rounds - PROMPT_ROUNDS;
    if (late > 0) await sleep(this.#clock, Math.min(2 ** late, MAX_ROUND_INTERVAL_MS), hurry);
    try {
      if (!this.#isTransacted && this.#transactions !== undefined) {
        await this.#transactions.select();
        this.#isTransacted = true;
      }
      if (this.#isTransacted) await this.#commitEarlierConsumers();
      this.#planned = undefined;
      this.#send();
      await this.#transactions?.commit();
    } catch {
      // The channel has died, which it reports itself.
    }
  }

  /**
   * The broker sorts the returns of a transaction by the random names of their consumers, and a quorum queue delivers
   * them in that order. So each consumer but the last gets a transaction of its own.
   */
  async #commitEarlierConsumers(): Promise<void> {
    for (;;) {
      const first = this.#nacks[0]?.fields.consumerTag;
      const count = this.#nacks.findIndex(({ fields }) => fields.consumerTag !== first);
      if (count < 0) return;
      for (const message of this.#nacks.splice(0, count)) this.#channel.nack(message, false, true);
      await this.#transactions?.commit();
    }
  }

  /** Acknowledgements with no unsettled message before them share one frame. */
  #send(): void {
    const [acks, nacks] = [this.#acks, this.#nacks];
    this.#acks = [];
    this.#nacks = [];
    if (this.#dead.aborted) return;
    const [firstOpen = Infinity] = this.#open;
    let last: RabbitMessage | undefined;
    let joined = 0;
    try {
      // First, or the shared frame would acknowledge them.
      for (const message of nacks) this.#channel.nack(message, false, true);
      for (const message of acks) {
        const { deliveryTag } = message.fields;
        if (deliveryTag > firstOpen) {
          this.#channel.ack(message, false);
          continue;
        }
        joined++;
        if (last === undefined || deliveryTag > last.fields.deliveryTag) last = message;
      }
      if (last !== undefined) this.#channel.ack(last, joined > 1);
    } catch {
      // The channel is closed, and its event is on the way.
    }
  }
}
