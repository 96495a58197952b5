/**
 * The RabbitMQ subscription receives from one queue and settles its deliveries.
 *
 * @module
 */

import {
  BabelQueueError,
  backOffMs,
  closedError,
  type Delivery,
  firstOf,
  isTooLargeError,
  settleEach,
  type SettleEntry,
  type Settlement,
  type SettleResult,
  SettleWriteError,
  type SignalOptions,
  type Subscription,
  unlessAborted,
} from "@bq/core/transport";
import { NoDelayError, type Place } from "./admin.ts";
import type { RabbitMessage, RabbitProperties } from "./client.ts";
import type { Arrived, ConsumerChannel, Died, Source, SourceSetup } from "./consumer_channel.ts";
import { countOf } from "./delivery_limit.ts";
import {
  copyProperties,
  deliveriesOf,
  deliveryOf,
  recordProperties,
  returnedProperties,
} from "./message.ts";
import type { PendingPublish } from "./batch.ts";
import type { Publisher } from "./publisher.ts";
import { PullSource } from "./pull.ts";
import { PushSource } from "./push.ts";

/** Longest local delay, in milliseconds; the `consumer_timeout` of the broker must not end the channel meanwhile. */
const MAX_LOCAL_DELAY_MS = 30_000;

/** Longest settle, in milliseconds; the worker abandons one after 30 s. */
const MAX_SETTLE_MS = 25_000;

/** Options of {@linkcode RabbitmqSubscription}. */
export interface SubscriptionParts extends Omit<SourceSetup, "unsettled" | "giveBack"> {
  /** Writes copies and records. */
  readonly publisher: Publisher;
  /** Makes a pending publish of a message, with its delay. */
  pending(place: Place, body: Uint8Array, properties: RabbitProperties): PendingPublish;
  /** Way of receiving: the broker pushes messages, or the worker fetches them. */
  readonly receive: "consume" | "get";
  /** User of the connection. */
  readonly user: string | undefined;
  /** The broker's count of deliveries from which the worker ends a message without its handler. */
  readonly lastCount: number;
  /** Most deliveries; a snapshot's are counted. */
  readonly budget: number;
  /** Called when the subscription is closed. */
  onClose(subscription: RabbitmqSubscription): void;
}

/** Receives from and settles with one queue. */
export class RabbitmqSubscription implements Subscription {
  /** One: a receive that finds messages resolves at once, a second one could only wait. */
  readonly maxConcurrentReceives: number = 1;
  readonly #setup: SubscriptionParts & SourceSetup;
  readonly #source: Source;
  readonly #returns: Returns;
  readonly #unsettled: Map<Delivery, Arrived> = new Map();
  /** Writes in progress, each with the channel of its message. */
  readonly #writes: Map<Promise<unknown>, ConsumerChannel> = new Map();
  readonly #ending: () => void;
  /** Aborted when receiving stops. */
  readonly #stopped: AbortController = new AbortController();
  #left: number;
  #closing: Promise<void> | undefined;

  /** @param parts Queue, connection and options. */
  constructor(parts: SubscriptionParts) {
    const unsettled = (): number => this.#unsettled.size + this.#writes.size;
    const giveBack = (arrived: Arrived): void => void this.#giveBack(arrived);
    const setup = { ...parts, unsettled, giveBack };
    this.#setup = setup;
    this.#returns = new Returns(setup);
    this.#left = setup.budget;
    const died: Died = (consumerChannel, cause, alone) => this.#lose(consumerChannel, cause, alone);
    // Only a fetch learns that the queue is empty.
    const pulls = setup.receive === "get" || setup.options.snapshot === true;
    this.#source = pulls ? new PullSource(setup, died) : new PushSource(setup, died);
    this.#ending = (): void => {
      this.#stopped.abort();
      this.#source.end();
    };
    setup.options.receiving.addEventListener("abort", this.#ending, { once: true });
    if (setup.options.receiving.aborted) this.#ending();
  }

  /** Resolves when deliveries can arrive. */
  async open(): Promise<void> {
    await this.#source.open();
  }

  async receive(max: number, waitMs: number): Promise<readonly Delivery[]> {
    this.#assertOpen("receive");
    const { options: { snapshot = false } } = this.#setup;
    if (this.#left <= 0) return [];
    const arrived = await this.#source.receive(
      Math.min(max, this.#left),
      snapshot ? 0 : waitMs,
    );
    // The subscription was closed meanwhile.
    if (this.#closing !== undefined) {
      for (const one of arrived) void this.#giveBack(one);
      return [];
    }
    this.#left -= arrived.length;
    const taken: Delivery[] = [];
    for (const one of arrived) {
      // The channel died since the message arrived: the broker has requeued it.
      if (one.consumerChannel.dead) continue;
      const delivery = this.#deliveryOf(one.message);
      this.#unsettled.set(delivery, one);
      taken.push(delivery);
    }
    return taken;
  }

  /**
   * Near the delivery limit of a RabbitMQ quorum queue, a message has used up its attempts. Without records it
   * is left to the broker, whose policy may have a higher limit or a dead-letter exchange. Contract: Q16.
   */
  #deliveryOf(message: RabbitMessage): Delivery {
    const { queue, lastCount, context, options: { maxAttempts = 0, deadLetterQueue } } =
      this.#setup;
    const delivery = deliveryOf(queue, message);
    const count = countOf(message);
    if (count < lastCount) return delivery;
    if (deadLetterQueue !== undefined) {
      const floor = Math.max(count, maxAttempts);
      return { ...delivery, counting: { ...delivery.counting, floor } };
    }
    const text =
      `message '${
        message.properties.messageId ?? ""
      }' of '${queue}' was delivered ${count} times and ` +
      "never settled; at its delivery limit a quorum queue deletes it, unless it has a dead-letter " +
      "exchange; set 'deadLetter' to keep a record";
    context.emit({ type: "warning", code: "deliveryLimit", message: text });
    return delivery;
  }

  settle(batch: readonly SettleEntry[]): readonly Promise<SettleResult>[] {
    const channels = new Set(
      batch.map(({ delivery }) => this.#unsettled.get(delivery)?.consumerChannel),
    );
    const results = settleEach(batch, (delivery, settlement) => this.#settle(delivery, settlement));
    for (const channel of channels) channel?.flushAcks();
    return results;
  }

  // It does not await, so that settle() can flush the acknowledgements of its batch.
  // deno-lint-ignore require-await
  async #settle(delivery: Delivery, settlement: Settlement): Promise<SettleResult> {
    this.#assertOpen("settle");
    const arrived = this.#unsettled.get(delivery);
    if (arrived === undefined) return "expired";
    const { message, consumerChannel } = arrived;
    if (settlement.kind === "deadLetterNatively") {
      throw new BabelQueueError(
        "unsupported",
        `Cannot dead-letter a message of '${delivery.queue}' natively: that is what a policy of the queue is for`,
      );
    }
    this.#unsettled.delete(delivery);
    switch (settlement.kind) {
      case "ack":
        return consumerChannel.collectAck(message) ? "settled" : "expired";
      case "return":
        return this.#giveBack(arrived).then((isBack) => isBack ? "settled" : "expired");
      case "leave":
        return "settled";
      default:
        return this.#writing(
          this.#replace(delivery, arrived, this.#pendingFor(message, delivery, settlement)),
          consumerChannel,
        );
    }
  }

  /** The queue that it receives from. */
  get queue(): string {
    return this.#setup.queue;
  }

  /** Messages that the broker has sent: buffered ones and those in flight. */
  get load(): { readonly buffered: number; readonly inFlight: number } {
    return { buffered: this.#source.buffered, inFlight: this.#setup.unsettled() };
  }

  /** The message of an unsettled delivery, as it came. */
  messageOf(delivery: Delivery): RabbitMessage | undefined {
    return this.#unsettled.get(delivery)?.message;
  }

  close(options: SignalOptions = {}): Promise<void> {
    return this.#closing ??= this.#close(options.signal);
  }

  #giveBack(arrived: Arrived): Promise<boolean> {
    return this.#writing(this.#return(arrived), arrived.consumerChannel);
  }

  async #return(arrived: Arrived): Promise<boolean> {
    // amqplib cancels one consumer at a time. Until the last is gone, a quorum queue could deliver the
    // message here again, and the end of the channel would count it once more.
    if (this.#stopped.signal.aborted && deliveriesOf(arrived.message.properties.headers) > 0) {
      await unlessAborted(this.#source.quiet(), arrived.consumerChannel.ended, () => {});
    }
    return await this.#returns.giveBack(arrived);
  }

  /** Keeps a write, so that close() waits for it. */
  #writing<T>(write: Promise<T>, consumerChannel: ConsumerChannel): Promise<T> {
    const quiet = write.catch(() => {});
    this.#writes.set(quiet, consumerChannel);
    void quiet.then(() => this.#writes.delete(quiet));
    return write;
  }

  /** Publishes the copy or record, and acknowledges the message when it is confirmed. Contract: Q8, Q9, G36. */
  async #replace(
    delivery: Delivery,
    arrived: Arrived,
    pending: PendingPublish,
  ): Promise<"settled" | "expired"> {
    const { publisher, context: { clock } } = this.#setup;
    const { consumerChannel, message } = arrived;
    const { queue } = pending.place;
    const startedMs = clock.elapsed();
    const [outcome] = await publisher.publish(queue, [pending], consumerChannel.ended);
    if (outcome?.status === "confirmed") {
      return consumerChannel.ack(message) ? "settled" : "expired";
    }
    const cause = outcome?.error;
    if (cause?.cause instanceof NoDelayError && !consumerChannel.dead) {
      await this.#delayLocally(pending.place, consumerChannel);
      const undelayed = this.#setup.pending({ queue }, pending.body, pending.properties);
      return await this.#replace(delivery, arrived, undelayed);
    }
    // The worker has abandoned a settle that took longer, and does not settle it again.
    if (clock.elapsed() - startedMs > MAX_SETTLE_MS) void this.#giveBack(arrived);
    else if (!consumerChannel.dead) this.#unsettled.set(delivery, arrived);
    throw new SettleWriteError(
      `Cannot write what replaces a message of '${delivery.queue}' to '${queue}': ${cause?.message}`,
      { cause, tooLarge: isTooLargeError(cause) },
    );
  }

  /** Delays locally, where the broker cannot; the end of receiving ends the delay. */
  async #delayLocally({ delayMs = 0 }: Place, consumerChannel: ConsumerChannel): Promise<void> {
    const { signal, end } = firstOf([consumerChannel.ended, this.#stopped.signal]);
    const { clock } = this.#setup.context;
    await clock.sleep(Math.min(delayMs, MAX_LOCAL_DELAY_MS), signal).finally(end);
  }

  #pendingFor(
    message: RabbitMessage,
    { queue, body }: Delivery,
    settlement: Extract<Settlement, { kind: "retry" | "release" | "deadLetter" }>,
  ): PendingPublish {
    const { pending, user } = this.#setup;
    switch (settlement.kind) {
      case "retry": {
        const properties = copyProperties(message, settlement.body, settlement.attempts, user);
        return pending({ queue, delayMs: settlement.delayMs }, settlement.body, properties);
      }
      case "release": {
        const properties = copyProperties(message, body, undefined, user);
        return pending({ queue, delayMs: settlement.delayMs }, body, properties);
      }
      case "deadLetter": {
        const place = { queue: settlement.queue, deadLetters: true };
        return pending(place, settlement.record, recordProperties(message, settlement));
      }
    }
  }

  #lose(consumerChannel: ConsumerChannel, cause: Error, alone: boolean): void {
    const { options, context, queue } = this.#setup;
    const lost = [...this.#unsettled].filter(([, arrived]) =>
      arrived.consumerChannel === consumerChannel
    );
    if (alone) {
      const message = `the channel of '${queue}' was lost: ${cause.message}`;
      context.emit({ type: "warning", code: "channelLost", message });
    }
    for (const [delivery] of lost) {
      this.#unsettled.delete(delivery);
      options.lost(delivery, cause);
    }
  }

  async #close(signal: AbortSignal | undefined): Promise<void> {
    const { options, onClose } = this.#setup;
    this.#ending();
    options.receiving.removeEventListener("abort", this.#ending);
    const abort = (): void => {
      for (const consumerChannel of this.#writes.values()) consumerChannel.giveUp();
    };
    signal?.addEventListener("abort", abort, { once: true });
    if (signal?.aborted) abort();
    try {
      // The end of the channel requeues as well, but that counts where the broker counts.
      await unlessAborted(this.#source.quiet(), signal, () => {});
      for (const arrived of this.#unsettled.values()) void this.#giveBack(arrived);
      this.#unsettled.clear();
      await Promise.all(this.#writes.keys());
      // It does not wait beyond the signal for a broker that does not answer.
      await unlessAborted(this.#source.close(), signal, () => {});
    } finally {
      signal?.removeEventListener("abort", abort);
      onClose(this);
    }
  }

  #assertOpen(verb: string): void {
    if (this.#closing === undefined) return;
    throw closedError(`${verb} on '${this.#setup.queue}'`, "the subscription is closed");
  }
}

/**
 * Count of deliveries from which a message is returned as a copy. The client cannot read the limit of the
 * queue; a `basic.nack` below this count is safe for every limit of two and more.
 */
const COPIED_FROM = 2;

/** Longest back-off before a refused copy is written again, in milliseconds. */
const MAX_COPY_DELAY_MS = 5_000;

/**
 * Returns messages. A `basic.nack` and the end of a channel count on a quorum queue, and beyond its limit
 * the broker drops the message; an acknowledgement after a confirmed copy does not count.
 */
class Returns {
  readonly #setup: SubscriptionParts;
  #refused = false;

  /** @param setup Queue, writer and events. */
  constructor(setup: SubscriptionParts) {
    this.#setup = setup;
  }

  /**
   * Returns a message: at once by `basic.nack`, or as a copy at the end of the queue where the broker has
   * counted deliveries of it. It never rejects.
   *
   * @returns True when it was returned; false when the broker has requeued it, or does so when the channel ends.
   */
  async giveBack(arrived: Arrived): Promise<boolean> {
    const { message, consumerChannel } = arrived;
    if (consumerChannel.dead) return false;
    if (deliveriesOf(message.properties.headers) < COPIED_FROM) {
      return consumerChannel.giveBack(message);
    }
    return await this.#copy(arrived);
  }

  /** Writes a copy until it is confirmed, or until nothing can be settled on the channel any more. */
  async #copy({ message, consumerChannel }: Arrived): Promise<boolean> {
    const { queue, publisher, pending, context, user } = this.#setup;
    const { content, properties } = message;
    const body = new Uint8Array(content.buffer, content.byteOffset, content.byteLength);
    const copy = pending({ queue }, body, returnedProperties(properties, user));
    for (let failures = 1; !consumerChannel.ended.aborted; failures++) {
      const [outcome] = await publisher.publish(queue, [copy], consumerChannel.ended);
      if (outcome?.status === "confirmed") return consumerChannel.ack(message);
      if (consumerChannel.ended.aborted) break;
      // The broker's limit was lowered since it took the message, so no copy can ever be written.
      if (isTooLargeError(outcome?.error)) return consumerChannel.giveBack(message);
      this.#warnOnce(outcome?.error);
      const waitMs = backOffMs(failures, context.random(), MAX_COPY_DELAY_MS);
      await context.clock.sleep(waitMs, consumerChannel.ended);
    }
    return false;
  }

  #warnOnce(error: Error | undefined): void {
    if (this.#refused) return;
    this.#refused = true;
    const { queue, context } = this.#setup;
    const message =
      `a message of '${queue}' that is returned cannot be copied to the end of its queue, ` +
      `which would not count as a delivery; it is tried again: ${error?.message}`;
    context.emit({ type: "warning", code: "returnRefused", message });
  }
}
