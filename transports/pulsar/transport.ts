/**
 * The transport on Apache Pulsar: it ties publishing, subscriptions and the HTTP interface together.
 *
 * @module
 */

import {
  cannotOpen,
  type Capabilities,
  type Delivery,
  firstOf,
  notOpen,
  type Outgoing,
  type Peeked,
  type PeekOptions,
  type PublishOutcome,
  type QueueSize,
  refuseDelays,
  type SettlementPolicy,
  type SignalOptions,
  type SubscribeOptions,
  type Subscription,
  type Transport,
  type TransportContext,
  within,
} from "@bq/core/transport";
import type { PulsarAccess, PulsarProducer } from "./access.ts";
import { Admin } from "./admin.ts";
import { type PulsarReceived, toMessage } from "./message.ts";
import { type PulsarOptions, type ResolvedOptions, resolveOptions } from "./options.ts";
import { pulsarPolicy } from "./policy.ts";
import { PulsarSubscription } from "./subscription.ts";
import { Topic } from "./topics.ts";
import { NativeAccess } from "./native/access.ts";
import { WebSocketAccess } from "./websocket/access.ts";
import { Dialer } from "./websocket/socket.ts";

/** Producers that are kept while nothing is on its way to them; each has a connection. */
const MAX_IDLE_PRODUCERS = 32;
/** Longest wait for the broker's answer to a close, in milliseconds. */
const CLOSE_TIMEOUT_MS = 1_000;

/** The transport made by {@linkcode pulsar}: it can look at and count its queues. */
export interface PulsarTransport extends Transport {
  /**
   * Looks at what the subscription has not acknowledged, without acknowledging it; what is in flight is
   * shown as well.
   *
   * @throws {BabelQueueError} `unsupported` where the broker's HTTP interface refuses it.
   */
  peek(queue: string, options?: PeekOptions): AsyncIterable<Peeked>;
  /**
   * Counts what the subscription has not acknowledged. A batch of another publisher counts as one.
   *
   * @throws {BabelQueueError} `unsupported` where the broker's HTTP interface refuses it.
   */
  size(queue: string): Promise<QueueSize>;
}

/**
 * Makes a transport on Apache Pulsar.
 *
 * @param options The URL of the WebSocket service, or {@linkcode PulsarOptions}.
 * @returns The transport, to be handed to {@linkcode BabelQueue}.
 * @throws {BabelQueueError} `invalid_option`, naming option, value and bound.
 *
 * @example A worker
 * ```ts ignore
 * import { BabelQueue } from "@bq/core";
 * import { pulsar } from "@bq/pulsar";
 *
 * const bq = new BabelQueue(pulsar("ws://localhost:8080"), { queue: "orders" });
 * bq.handle("urn:babel:orders:created", (order) => console.log(order.order_id));
 * await bq.run({ concurrency: 10 });
 * ```
 */
export function pulsar(options: string | PulsarOptions = {}): PulsarTransport {
  return new OnPulsar(resolveOptions(typeof options === "string" ? { url: options } : options));
}

/** What an open transport works with. */
interface Open {
  readonly context: TransportContext;
  readonly access: PulsarAccess;
  readonly admin: Admin;
}

class OnPulsar implements PulsarTransport {
  readonly name: string = "pulsar";
  readonly capabilities: Capabilities;
  readonly policy: SettlementPolicy;
  readonly #options: ResolvedOptions;
  readonly #producers: Map<string, PulsarProducer> = new Map();
  readonly #subscriptions: Set<PulsarSubscription> = new Set();
  readonly #natives: WeakMap<Delivery, PulsarReceived> = new WeakMap();
  /** Topics that are known to have the subscription. */
  readonly #kept: Set<string> = new Set();
  readonly #closing: AbortController = new AbortController();
  #opening = false;
  #open: Open | undefined;

  constructor(options: ResolvedOptions) {
    const { subscriptionType } = options;
    const delays = subscriptionType === "Shared" || subscriptionType === "KeyShared";
    this.#options = options;
    this.policy = pulsarPolicy({ subscriptionType });
    this.capabilities = Object.freeze({
      headers: true,
      publishDelay: Object.freeze(
        delays ? { kind: "native" } : {
          kind: "none",
          why:
            `a subscription of type ${subscriptionType} delays nothing, Shared and KeyShared do ` +
            "(option 'subscriptionType')",
        },
      ),
      order: subscriptionType === "Shared" ? "none" : "key",
      keys: true,
      nativeCount: true,
      versionGate: true,
      leases: false,
      peek: options.client === undefined,
      size: true,
    });
  }

  async open(context: TransportContext, options: SignalOptions = {}): Promise<void> {
    const closing = this.#closing.signal;
    if (closing.aborted || this.#opening || this.#open !== undefined) {
      throw cannotOpen("Pulsar", closing.aborted);
    }
    options.signal?.throwIfAborted();
    this.#opening = true;
    const { signal, end } = firstOf([options.signal, closing]);
    const dialer = new Dialer(this.#options, context);
    const admin = new Admin((path, ms) => dialer.fetch(path, ms, closing));
    const { client } = this.#options;
    const access = client === undefined
      ? new WebSocketAccess(this.#options, context, dialer, admin)
      : new NativeAccess(client, this.#options, context);
    try {
      await access.open(signal);
    } finally {
      this.#opening = false;
      end();
    }
    this.#open = { context, access, admin };
    context.emit({ type: "connected" });
  }

  async publish(
    queue: string,
    messages: readonly Outgoing[],
    options: SignalOptions = {},
  ): Promise<readonly PublishOutcome[]> {
    this.#opened(`publish to '${queue}'`);
    refuseDelays(queue, messages, this.capabilities.publishDelay);
    options.signal?.throwIfAborted();
    const written = messages.map((message) =>
      toMessage(message, message.from && this.#natives.get(message.from))
    );
    return await this.#producer(queue).send(written, options.signal);
  }

  async subscribe(queue: string, options: SubscribeOptions): Promise<Subscription> {
    const { context, access, admin } = this.#opened(`subscribe to '${queue}'`);
    const topic = this.#topic(queue);
    const { subscription, subscriptionType } = this.#options;
    const warnings = await admin.check(topic, queue, subscription, subscriptionType);
    for (const message of warnings) {
      context.emit({ type: "warning", code: "retention", message });
    }
    const budget = options.snapshot
      ? (await admin.size(topic, queue, subscription, access, context)).ready
      : Infinity;
    const made = new PulsarSubscription({
      queue,
      topic,
      type: subscriptionType,
      access,
      context,
      options,
      budget,
      natives: this.#natives,
      producer: (to) => this.#producer(to),
      kept: (to, signal) => this.#keep(access, to, signal),
      onClose: (closed) => this.#subscriptions.delete(closed),
    });
    this.#subscriptions.add(made);
    try {
      await made.open();
    } catch (error) {
      await made.close();
      throw error;
    }
    return made;
  }

  async *peek(queue: string, options: PeekOptions = {}): AsyncIterable<Peeked> {
    const { context, access, admin } = this.#opened(`peek at '${queue}'`);
    const { max = 100 } = options;
    const { subscription } = this.#options;
    yield* await admin.peek(this.#topic(queue), queue, subscription, access, context, max);
  }

  async size(queue: string): Promise<QueueSize> {
    const { context, access, admin } = this.#opened(`count '${queue}'`);
    const { subscription } = this.#options;
    return await admin.size(this.#topic(queue), queue, subscription, access, context);
  }

  async close(options: SignalOptions = {}): Promise<void> {
    await Promise.allSettled([...this.#subscriptions].map((one) => one.close(options)));
    this.#closing.abort();
    const producers = [...this.#producers.values()];
    this.#producers.clear();
    const open = this.#open;
    this.#open = undefined;
    if (open === undefined) return;
    const { context: { clock }, access } = open;
    await within(CLOSE_TIMEOUT_MS, clock, options.signal, async (over) => {
      await Promise.all(producers.map((producer) => producer.close(over)));
      await access.close(over);
    });
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #opened(doing: string): Open {
    if (this.#open !== undefined && !this.#closing.signal.aborted) return this.#open;
    throw notOpen(doing, "Pulsar", this.#closing.signal.aborted);
  }

  #topic(queue: string): Topic {
    return Topic.of(queue, this.#options);
  }

  /** Copies and records go to the whole topic, whichever partition a message came from. */
  #producer(queue: string): PulsarProducer {
    const topic = this.#topic(queue);
    const open = this.#opened(`publish to '${queue}'`);
    let producer = this.#producers.get(topic.name);
    if (producer === undefined) {
      this.#dropIdle();
      producer = open.access.producer(topic, queue);
      this.#producers.set(topic.name, producer);
    }
    return producer;
  }

  /** A client that answers to ever new queues would gather connections without end. */
  #dropIdle(): void {
    if (this.#producers.size < MAX_IDLE_PRODUCERS) return;
    for (const [name, producer] of this.#producers) {
      if (!producer.idle) continue;
      void producer.close(this.#closing.signal);
      this.#producers.delete(name);
      return;
    }
  }

  /** The broker drops what no subscription waits for. */
  async #keep(access: PulsarAccess, queue: string, signal: AbortSignal): Promise<void> {
    const topic = this.#topic(queue);
    if (this.#kept.has(topic.name)) return;
    try {
      await access.makeSubscription(topic, signal);
    } catch {
      // It may exist with consumers of another type, or its user may only write.
    }
    this.#kept.add(topic.name);
  }
}
