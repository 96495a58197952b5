/**
 * The adapter for Pulsar's WebSocket service: one socket for each producer and each consumer.
 *
 * @module
 */

import {
  type Clock,
  firstOf,
  messageOf,
  Once,
  toHex,
  type TransportContext,
} from "@bq/core/transport";
import type { Admin } from "./admin_api.ts";
import {
  type Adapter,
  type Answered,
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
import { bytesOf, type Frame, frameOf, PING, receivedOf } from "./frames.ts";
import { getJson } from "./http.ts";
import { NagleGuard } from "./nagle.ts";
import { serverPlatform } from "./platform.ts";
import { Socket } from "./socket.ts";
import { StallWatch } from "./stalls.ts";

/** Checks for a stall within one `keepAliveMs`. */
const CHECKS_PER_KEEP_ALIVE = 3;
/** The service collects acknowledgements, and sends them to the broker at this interval. */
const ACKNOWLEDGE_INTERVAL_MS = 100;
/** That interval, and some time for the send itself. */
const ACKNOWLEDGE_FLUSH_MS = 150;
/** After this many milliseconds, a close no longer waits for an acknowledgement. */
const ACKNOWLEDGE_RECENT_MS = 500;

/** Opens producers and consumers on the WebSocket service. */
export class WebSocketAdapter implements Adapter {
  readonly #options: ResolvedOptions;
  readonly #context: TransportContext;
  readonly #admin: Admin;
  /** Topics that contain batches: their consumers need a receiver queue. */
  readonly #batched: Set<string> = new Set();
  /** Topics whose statistics were reported as unreadable. */
  readonly #unwatched: Once = new Once();

  constructor(options: ResolvedOptions, context: TransportContext, admin: Admin) {
    this.#options = options;
    this.#context = context;
    this.#admin = admin;
  }

  async probe(topic: Topic, signal: AbortSignal): Promise<void> {
    await getJson(this.#options, `/lookup/v2/topic/${topic.path}`, signal, 0);
  }

  partitions(topic: Topic): Promise<number> {
    return this.#admin.partitions(topic);
  }

  encode(message: PulsarOutgoing, id: number): string {
    return frameOf(message, id, this.#options.maxFrameBytes);
  }

  openProducer(topic: Topic, answered: Answered, dial: Dial): Promise<Producer> {
    return Socket.open(this.#options, {
      ...dial,
      path: `producer/${topic.path}`,
      // By default the service sends all messages without a key to one partition.
      query: { messageRoutingMode: "RoundRobinPartition" },
      frame({ result, errorMsg = "", context, messageId }): void {
        const error = result === "ok" ? undefined : `${result} ${errorMsg}`;
        // An error can overtake confirmations, so the order does not show which message it belongs to.
        if (typeof context !== "string") {
          throw new Error(`an answer identifies no message: ${error}`);
        }
        const receipt = typeof messageId === "string" ? readReceipt(messageId) : undefined;
        answered(Number(context), error, receipt);
      },
    });
  }

  async openConsumer(setup: ConsumerSetup, dial: Dial): Promise<Consumer> {
    const { topic, receiverQueueSize } = setup;
    const fair = receiverQueueSize === 0 && !this.#batched.has(topic.name)
      ? await this.#openWithoutQueue(setup, dial)
      : undefined;
    return fair ?? await this.#open({ ...setup, receiverQueueSize: receiverQueueSize || 1 }, dial);
  }

  async #open(setup: ConsumerSetup, dial: Dial): Promise<WebSocketConsumer> {
    const { clock, bytes } = this.#context;
    const name = (setup.name ?? "bq-") + toHex(bytes(8));
    const consumer = new WebSocketConsumer(name, setup, clock);
    await consumer.open(this.#options, dial);
    void consumer.keepAlive(this.#options.keepAliveMs, dial.lost);
    const { topic, arrived, receiverQueueSize } = setup;
    consumer.stalls = new StallWatch({
      consumer,
      topic,
      arrived,
      admin: this.#admin,
      context: this.#context,
      missing: receiverQueueSize === 0 ? () => this.#closedByBatch(topic, dial) : undefined,
      unreadable: (error) => this.#cannotWatch(topic, error),
    });
    void consumer.stalls.run(this.#options.keepAliveMs / CHECKS_PER_KEEP_ALIVE);
    return consumer;
  }

  /**
   * Opens a consumer that prefetches nothing. Returns undefined for a partitioned topic, which refuses such
   * a consumer, and when the HTTP interface does not show the consumer, so that its stalls stay unseen.
   */
  async #openWithoutQueue(setup: ConsumerSetup, dial: Dial): Promise<Consumer | undefined> {
    const { topic } = setup;
    let consumer: WebSocketConsumer | undefined;
    try {
      if (await this.#admin.partitions(topic, dial.signal) > 0) return undefined;
      consumer = await this.#open(setup, dial);
      if (await this.#admin.consumer(topic, false, consumer.name, dial.signal)) return consumer;
    } catch (error) {
      // A handshake gets 400 or 500 when the broker has just created the topic with partitions.
      if (error instanceof StatusError && ![400, 500].includes(error.status)) throw error;
    }
    consumer?.destroy();
    dial.signal.throwIfAborted();
    return undefined;
  }

  #cannotWatch({ name }: Topic, error: unknown): void {
    if (!this.#unwatched.first(name)) return;
    this.#context.emit({
      type: "warning",
      code: "promiseLimited",
      exception: "pulsarNullValue",
      message: `no message of '${name}' arrives, and the worker cannot tell whether the topic is ` +
        "empty or a message with a null value blocks its consumer; give it access to the admin " +
        `API ('adminUrl'), or use the native client: ${messageOf(error)}`,
    });
  }

  #closedByBatch(topic: Topic, { lost }: Dial): void {
    this.#batched.add(topic.name);
    const message = `the broker closed the consumer of '${topic.name}', probably because another ` +
      "publisher sends batches; the worker continues with 'receiverQueueSize: 1'";
    this.#context.emit({ type: "warning", code: "batches", message });
    lost(new Error("the consumer has stopped inside the WebSocket service"));
  }
}

/** A consumer in pull mode: the service sends one message for each permit. */
class WebSocketConsumer implements Consumer {
  readonly name: string;
  permits = 0;
  /** Number of messages that have arrived. */
  messages = 0;
  /** Number of those that were put together from chunks. */
  chunked = 0;
  stalls!: StallWatch;
  readonly #setup: ConsumerSetup;
  readonly #clock: Clock;
  readonly #closed: AbortController = new AbortController();
  /** The service answers pings in order. */
  readonly #pings: (() => void)[] = [];
  readonly #nagle: NagleGuard | undefined;
  #socket!: Socket;
  #heard = true;
  #acknowledgedAtMs = -Infinity;

  constructor(name: string, setup: ConsumerSetup, clock: Clock) {
    this.name = name;
    this.#setup = setup;
    this.#clock = clock;
    if (serverPlatform() === "Deno") this.#nagle = new NagleGuard(() => this.#ping());
  }

  get closed(): AbortSignal {
    return this.#closed.signal;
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
      frame: (frame) => this.#read(frame),
    });
  }

  /** Pings at every interval. A whole interval without a frame means that the socket is half-open. */
  async keepAlive(intervalMs: number, lost: Dial["lost"]): Promise<void> {
    for (;;) {
      await this.#clock.sleep(intervalMs, this.closed);
      // After a blocked event loop, timers run before the frames that have arrived meanwhile.
      if (!this.#heard) await this.#clock.sleep(intervalMs / 10, this.closed);
      if (this.closed.aborted) return;
      if (!this.#heard) return lost(new Error(`the broker was silent for ${intervalMs} ms`));
      this.#heard = false;
      void this.roundTrip();
    }
  }

  roundTrip(): Promise<void> {
    const answer = new Promise<void>((resolve) => this.#ping(resolve));
    return firstOf(answer, this.closed, () => {});
  }

  permit(count: number): void {
    this.permits += count;
    this.#socket.send(`{"type":"permit","permitMessages":${count}}`);
  }

  unstall(): Promise<boolean> {
    return this.stalls.check();
  }

  /** The service starts to read when it gets permits and had none. So this takes them back and gives them again. */
  resume(): void {
    const { permits } = this;
    if (permits <= 0) return;
    this.permit(-permits);
    this.permit(permits);
  }

  acknowledge({ id }: PulsarReceived): void {
    this.#nagle?.beforeAcknowledgement();
    this.#socket.send(JSON.stringify({ messageId: id }));
    this.#acknowledgedAtMs = this.#clock.elapsed();
  }

  negativeAcknowledge({ id }: PulsarReceived): void {
    this.#nagle?.beforeAcknowledgement();
    this.#socket.send(JSON.stringify({ type: "negativeAcknowledge", messageId: id }));
  }

  /**
   * The service loses acknowledgements if the consumer closes while it sends them to the broker. So
   * a close waits for that send, counted from a ping whose answer shows that the service has read them.
   */
  async close(): Promise<void> {
    const sinceAcknowledgedMs = this.#clock.elapsed() - this.#acknowledgedAtMs;
    if (sinceAcknowledgedMs < ACKNOWLEDGE_RECENT_MS) {
      // After a pause, as for a garbage collection, the service would run an overdue send and the
      // close together. The ping goes out only when the send is due, so such a pause delays its answer.
      const untilDueMs = ACKNOWLEDGE_INTERVAL_MS - sinceAcknowledgedMs;
      if (untilDueMs > 0) await this.#clock.sleep(untilDueMs, this.closed);
      await this.roundTrip();
      await this.#clock.sleep(ACKNOWLEDGE_FLUSH_MS, this.closed);
    }
    this.#closed.abort();
    await this.#socket.close();
  }

  destroy(): void {
    this.#closed.abort();
    this.#socket.destroy();
  }

  #ping(answered: () => void = () => {}): void {
    this.#pings.push(answered);
    this.#socket.send(PING);
  }

  #read(frame: Frame): void {
    this.#heard = true;
    if (typeof frame["messageId"] !== "string") return this.#pings.shift()?.();
    const stored = readId(bytesOf(frame["messageId"]));
    this.permits--;
    this.messages++;
    if (stored.chunked) this.chunked++;
    this.#setup.arrived({ ...receivedOf(frame, stored.batch), stored });
  }
}
