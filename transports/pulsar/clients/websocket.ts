/**
 * Implements the transport's `Adapter` interface on Pulsar's WebSocket service, with one socket for
 * each producer and each consumer.
 *
 * The service runs a Pulsar client for each socket. That client prefetches into a _receiver queue_,
 * and the service forwards one message for each _permit_ that we send. A consumer can _stall_
 * inside the service while its socket stays healthy, so each consumer has a `StallWatch`.
 *
 * @module
 */

import {
  type Clock,
  messageOf,
  Once,
  raceAbort,
  toHex,
  type TransportContext,
} from "@bq/core/transport";
import type { Admin } from "./admin_api.ts";
import {
  type Adapter,
  type AnswerListener,
  type Consumer,
  type ConsumerSetup,
  type Dial,
  type Producer,
  REDELIVERY_DELAY_MS,
} from "../client.ts";
import { StatusError } from "../errors.ts";
import { readId, readReceipt } from "./ids.ts";
import type { PulsarOutgoing, PulsarReceived } from "../message.ts";
import type { ResolvedOptions } from "../options.ts";
import type { Topic } from "../connecting/topics.ts";
import { decodeBase64Field, decodeMessage, encodeFrame, type Frame, PING } from "./frames.ts";
import { getJson } from "./http.ts";
import { InitialPosition } from "./initial_position.ts";
import { NagleGuard } from "./nagle.ts";
import { serverPlatform } from "./platform.ts";
import { Socket } from "./socket.ts";
import { StallWatch } from "./stalls.ts";

/** How many times an idle consumer checks for a stall per `keepAliveMs`. */
const STALL_CHECKS_PER_KEEP_ALIVE = 3;
/** The service collects acknowledgements, and flushes them to the broker at this interval. */
const ACK_FLUSH_INTERVAL_MS = 100;
/** How long `close` waits for a flush: the interval, plus some time for the flush itself. */
const ACK_FLUSH_WAIT_MS = 150;
/** An acknowledgement that is more recent than this may not have been flushed yet. */
const RECENT_ACK_MS = 500;

/** Opens producers and consumers on the WebSocket service. */
export class WebSocketAdapter implements Adapter {
  readonly #options: ResolvedOptions;
  readonly #context: TransportContext;
  readonly #admin: Admin;
  readonly #initialPosition: InitialPosition;
  /** Topics that seem to contain producer batches, which close a consumer without a queue. */
  readonly #topicsWithBatches: Set<string> = new Set();
  /** Limits the warning about unreadable statistics to one per topic. */
  readonly #warnedOfUnreadableStats: Once = new Once();

  constructor(options: ResolvedOptions, context: TransportContext, admin: Admin) {
    this.#options = options;
    this.#context = context;
    this.#admin = admin;
    this.#initialPosition = new InitialPosition(admin, context.clock);
  }

  async probe(topic: Topic, signal: AbortSignal): Promise<void> {
    // The final 0 allows no redirects, because a redirect already proves that the broker responds.
    await getJson(this.#options, `/lookup/v2/topic/${topic.path}`, signal, 0);
  }

  partitions(topic: Topic): Promise<number> {
    return this.#admin.partitions(topic);
  }

  encode(message: PulsarOutgoing, id: number): string {
    return encodeFrame(message, id, this.#options.maxFrameBytes);
  }

  openProducer(topic: Topic, onAnswer: AnswerListener, dial: Dial): Promise<Producer> {
    return Socket.open(this.#options, {
      ...dial,
      path: `producer/${topic.path}`,
      // By default the service sends all messages without a key to one partition.
      query: { messageRoutingMode: "RoundRobinPartition" },
      frame({ result, errorMsg = "", context, messageId }): void {
        const error = result === "ok" ? undefined : `${result} ${errorMsg}`;
        // An error can overtake confirmations, so only `context`, the id that was sent with the
        // message, shows which message an answer belongs to.
        if (typeof context !== "string") {
          throw new Error(`the broker's response did not identify a message: ${error}`);
        }
        const receipt = typeof messageId === "string" ? readReceipt(messageId) : undefined;
        onAnswer(Number(context), error, receipt);
      },
    });
  }

  async openConsumer(setup: ConsumerSetup, dial: Dial): Promise<Consumer> {
    await this.#initialPosition.prepare(setup, dial.signal);
    dial.signal.throwIfAborted();
    const { topic, receiverQueueSize } = setup;
    const queuelessConsumer = receiverQueueSize === 0 && !this.#topicsWithBatches.has(topic.name)
      ? await this.#openWithoutQueue(setup, dial)
      : undefined;
    return queuelessConsumer ??
      await this.#openAndWatch({ ...setup, receiverQueueSize: receiverQueueSize || 1 }, dial);
  }

  async #openAndWatch(setup: ConsumerSetup, dial: Dial): Promise<WebSocketConsumer> {
    const { clock, bytes } = this.#context;
    const name = (setup.name ?? "bq-") + toHex(bytes(8));
    const consumer = new WebSocketConsumer(name, setup, clock);
    await consumer.open(this.#options, dial);
    void consumer.keepAlive(this.#options.keepAliveMs, dial.lost);
    const { topic, receiverQueueSize } = setup;
    consumer.stalls = new StallWatch({
      consumer,
      topic,
      onArrival: (received) => consumer.deliver(received),
      admin: this.#admin,
      context: this.#context,
      onConsumerMissing: receiverQueueSize === 0
        ? () => this.#onClosedByBatch(topic, dial)
        : undefined,
      onOwnerUnreachable: receiverQueueSize === 0
        ? (error) => dial.lost(movedTopicError(error))
        : undefined,
      onStatsUnreadable: (error) => this.#warnOfUnreadableStats(topic, error),
    });
    void consumer.stalls.run(this.#options.keepAliveMs / STALL_CHECKS_PER_KEEP_ALIVE);
    return consumer;
  }

  /**
   * Opens a consumer that prefetches nothing. Returns undefined if the topic is partitioned, since
   * such a topic refuses this kind of consumer. Also returns undefined if the admin API does not
   * list the consumer, because its stalls could not be detected.
   */
  async #openWithoutQueue(setup: ConsumerSetup, dial: Dial): Promise<Consumer | undefined> {
    const { topic } = setup;
    let consumer: WebSocketConsumer | undefined;
    try {
      if (await this.#admin.partitions(topic, dial.signal) > 0) return undefined;
      consumer = await this.#openAndWatch(setup, dial);
      if (await this.#admin.consumer(topic, false, consumer.name, dial.signal)) return consumer;
    } catch (error) {
      // The handshake fails with 400 or 500 if the broker has just created a partitioned topic.
      if (error instanceof StatusError && ![400, 500].includes(error.status)) throw error;
    }
    consumer?.destroy();
    dial.signal.throwIfAborted();
    return undefined;
  }

  #warnOfUnreadableStats({ name }: Topic, error: unknown): void {
    if (!this.#warnedOfUnreadableStats.first(name)) return;
    this.#context.emit({
      type: "warning",
      code: "promiseLimited",
      exception: "pulsarNullValue",
      message:
        `no messages are arriving from '${name}'. Either the topic is empty, or a message with ` +
        "a null value is blocking the consumer. The worker cannot tell which, because it failed " +
        `to read the topic statistics: ${messageOf(error)}. Give the worker access to the admin ` +
        "API ('adminUrl'), or use the native client, which null values do not block",
    });
  }

  #onClosedByBatch(topic: Topic, { lost }: Dial): void {
    this.#topicsWithBatches.add(topic.name);
    const message = `the broker closed the consumer of '${topic.name}', probably because another ` +
      "publisher sends batches, which a consumer with 'receiverQueueSize: 0' cannot receive; " +
      "the worker continues with 'receiverQueueSize: 1'";
    this.#context.emit({ type: "warning", code: "batches", message });
    lost(new Error("the WebSocket service's internal consumer stopped"));
  }
}

/**
 * Explains why a consumer without a receiver queue is replaced. While the statistics stay
 * unreadable, its successor gets a receiver queue, and so survives later moves.
 */
function movedTopicError(cause: unknown): Error {
  return new Error(
    "the topic may have moved, which stops a consumer that has no receiver queue, so the worker " +
      "opens a new consumer. The topic's broker is down, or this client cannot reach its " +
      "advertised address. " +
      messageOf(cause),
    { cause },
  );
}

/** A consumer in pull mode: the service sends one message for each permit. */
class WebSocketConsumer implements Consumer {
  readonly name: string;
  permits = 0;
  /** Number of messages that have arrived. */
  messages = 0;
  /** How many of these messages were reassembled from chunks. */
  chunked = 0;
  /** Assigned by the adapter after `open`, because the watch needs this consumer. */
  stalls!: StallWatch;
  readonly #setup: ConsumerSetup;
  readonly #clock: Clock;
  readonly #closed: AbortController = new AbortController();
  /** The callbacks of the unanswered pings, oldest first. The service answers pings in order. */
  readonly #pendingPings: (() => void)[] = [];
  readonly #nagleGuard: NagleGuard | undefined;
  #socket!: Socket;
  /** False from each keep-alive ping until the next frame arrives. */
  #isResponsive = true;
  #lastAcknowledgedAtMs = -Infinity;
  /** The number of delivered messages that await a positive or negative acknowledgement. */
  #unsettledCount = 0;
  /** How many permits in total the service had read when it last answered a ping. */
  #confirmedPermits = 0;

  constructor(name: string, setup: ConsumerSetup, clock: Clock) {
    this.name = name;
    this.#setup = setup;
    this.#clock = clock;
    if (serverPlatform() === "Deno") this.#nagleGuard = new NagleGuard(() => this.#ping());
  }

  get closed(): AbortSignal {
    return this.#closed.signal;
  }

  get hasSettledAll(): boolean {
    const sinceAcknowledgedMs = this.#clock.elapsed() - this.#lastAcknowledgedAtMs;
    return this.#unsettledCount === 0 && sinceAcknowledgedMs >= RECENT_ACK_MS;
  }

  async open(options: ResolvedOptions, dial: Dial): Promise<void> {
    const { topic, subscription, subscriptionType, initialPosition, receiverQueueSize } =
      this.#setup;
    this.#socket = await Socket.open(options, {
      ...dial,
      path: `consumer/${topic.path}/${encodeURIComponent(subscription)}`,
      query: {
        pullMode: "true",
        receiverQueueSize: String(receiverQueueSize),
        subscriptionInitialPosition: initialPosition === "earliest" ? "Earliest" : "Latest",
        subscriptionType: subscriptionType === "KeyShared" ? "Key_Shared" : subscriptionType,
        negativeAckRedeliveryDelay: String(REDELIVERY_DELAY_MS),
        consumerName: this.name,
      },
      frame: (frame) => this.#onFrame(frame),
    });
  }

  /** Pings once per interval. If no frame arrives for a whole interval, the socket is half-open. */
  async keepAlive(intervalMs: number, lost: Dial["lost"]): Promise<void> {
    for (;;) {
      await this.#clock.sleep(intervalMs, this.closed);
      // After the event loop was blocked, timers fire before the frames that arrived meanwhile are
      // read. Allow a little more time for those frames.
      if (!this.#isResponsive) await this.#clock.sleep(intervalMs / 10, this.closed);
      if (this.closed.aborted) return;
      if (!this.#isResponsive) {
        return lost(new Error(`the broker sent nothing for ${intervalMs} ms`));
      }
      this.#isResponsive = false;
      void this.roundTrip();
    }
  }

  roundTrip(): Promise<void> {
    const answer = new Promise<void>((resolve) => this.#ping(resolve));
    return raceAbort(answer, this.closed, () => {});
  }

  permit(count: number): void {
    this.permits += count;
    this.#socket.send(`{"type":"permit","permitMessages":${count}}`);
  }

  unstall(): Promise<boolean> {
    return this.stalls.check();
  }

  /**
   * Restarts a stalled consumer. The service starts reading when it had no permits and receives
   * some, so this withdraws all permits and grants them again.
   */
  resume(): void {
    const { permits } = this;
    if (permits <= 0) return;
    this.permit(-permits);
    this.permit(permits);
  }

  /** Passes on a message from the socket, or a null-value message from the admin API. */
  deliver(received: PulsarReceived): void {
    this.#unsettledCount++;
    this.#setup.arrived(received);
  }

  acknowledge({ id }: PulsarReceived): void {
    this.#beforeAcknowledgement();
    this.#socket.send(JSON.stringify({ messageId: id }));
    this.#lastAcknowledgedAtMs = this.#clock.elapsed();
  }

  negativeAcknowledge({ id }: PulsarReceived): void {
    this.#beforeAcknowledgement();
    this.#socket.send(JSON.stringify({ type: "negativeAcknowledge", messageId: id }));
  }

  /**
   * The service loses acknowledgements if the consumer closes while they are being flushed to the
   * broker. So after a recent acknowledgement, this first pings, to be sure that the service has
   * read every acknowledgement, and then waits long enough for a flush.
   */
  async close(): Promise<void> {
    const sinceAcknowledgedMs = this.#clock.elapsed() - this.#lastAcknowledgedAtMs;
    if (sinceAcknowledgedMs < RECENT_ACK_MS) {
      // If the service pauses, for example for garbage collection, it would afterwards run the
      // overdue flush and the close concurrently. So ping only once the flush is due: a pause then
      // delays the ping's answer, and with it the close.
      const untilFlushMs = ACK_FLUSH_INTERVAL_MS - sinceAcknowledgedMs;
      if (untilFlushMs > 0) await this.#clock.sleep(untilFlushMs, this.closed);
      await this.roundTrip();
      await this.#clock.sleep(ACK_FLUSH_WAIT_MS, this.closed);
    }
    this.#closed.abort();
    await this.#socket.close();
  }

  destroy(): void {
    this.#closed.abort();
    this.#socket.destroy();
  }

  #beforeAcknowledgement(): void {
    this.#unsettledCount--;
    // A service that is behind needs no pings, because the messages that it owes carry TCP's ACKs.
    const owedCount = this.#confirmedPermits - this.messages;
    if (owedCount <= this.#unsettledCount) this.#nagleGuard?.beforeAcknowledgement();
  }

  #ping(onAnswer?: () => void): void {
    const sentPermits = this.permits + this.messages;
    this.#pendingPings.push(() => {
      this.#confirmedPermits = sentPermits;
      onAnswer?.();
    });
    this.#socket.send(PING);
  }

  #onFrame(frame: Frame): void {
    this.#isResponsive = true;
    // A frame without a message id is the answer to a ping.
    if (typeof frame["messageId"] !== "string") return this.#pendingPings.shift()?.();
    const stored = readId(decodeBase64Field(frame["messageId"]));
    this.permits--;
    this.messages++;
    if (stored.chunked) this.chunked++;
    this.deliver({ ...decodeMessage(frame, stored.batch), stored });
  }
}
