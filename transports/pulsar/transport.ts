/**
 * The transport on Apache Pulsar: it ties publishing, subscriptions and the HTTP interface together.
 *
 * @module
 */

import {
  cannotOpen,
  type Capabilities,
  type Delivery,
  type DiagnoseOptions,
  type Finding,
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
  sleep,
  type SubscribeOptions,
  type Subscription,
  type Transport,
  type TransportContext,
} from "@bq/core/transport";
import { Admin } from "./admin.ts";
import type { SettledMembers } from "./batches.ts";
import { loadClient, type OwnClient } from "./clients/load.ts";
import { NativeAdapter } from "./clients/native.ts";
import { WebSocketAdapter } from "./clients/websocket.ts";
import { Connections } from "./connection.ts";
import { diagnose } from "./diagnose.ts";
import { CONFLICT, connectionError, statusOf } from "./errors.ts";
import { type PulsarReceived, toMessage } from "./message.ts";
import { type PulsarOptions, type ResolvedOptions, resolveOptions } from "./options.ts";
import { isShared, pulsarPolicy } from "./policy.ts";
import { Publisher } from "./publisher.ts";
import { cursorOf } from "./reader.ts";
import { PulsarSubscription } from "./subscription.ts";
import { Topic } from "./topics.ts";

/** The transport made by {@linkcode pulsar}: it can look at and count its queues. */
export interface PulsarTransport extends Transport {
  /**
   * Reads the backlog of the subscription and acknowledges nothing. Messages in flight appear as ready.
   *
   * @throws {BabelQueueError} `unsupported` where the broker's HTTP interface refuses it.
   */
  peek(queue: string, options?: PeekOptions): AsyncIterable<Peeked>;
  /**
   * Counts the backlog of the subscription. A batch of another publisher counts as one.
   *
   * @throws {BabelQueueError} `unsupported` where the broker's HTTP interface refuses it.
   */
  size(queue: string): Promise<QueueSize>;
}

/**
 * Makes a transport on Apache Pulsar.
 *
 * @param options The URL of the WebSocket service, a `pulsar://` URL for npm's `pulsar-client`, or {@linkcode PulsarOptions}.
 * @returns The transport, to be handed to {@linkcode BabelQueue}.
 * @throws {BabelQueueError} `invalid_option`, naming option, value and bound.
 *
 * @example A worker
 * ```ts
 * import { BabelQueue } from "@bq/core";
 * import { pulsar } from "@bq/pulsar";
 *
 * const bq = new BabelQueue(pulsar("ws://localhost:8080"), { queue: "orders" });
 * bq.handle("urn:babel:orders:created", (order) => console.log(order.order_id));
 * // await bq.run({ concurrency: 10 });
 * await bq.close();
 * ```
 */
export function pulsar(options: string | PulsarOptions = {}): PulsarTransport {
  return new OnPulsar(resolveOptions(typeof options === "string" ? { url: options } : options));
}

/** Longest wait for the close of a native client, in milliseconds. */
const CLIENT_CLOSE_TIMEOUT_MS = 1_000;

/** The parts of an open transport. */
interface Open {
  readonly connections: Connections;
  readonly publisher: Publisher;
  readonly admin: Admin;
}

class OnPulsar implements PulsarTransport {
  readonly name: string = "pulsar";
  readonly capabilities: Capabilities;
  readonly policy: SettlementPolicy;
  readonly #options: ResolvedOptions;
  readonly #subscriptions: Set<PulsarSubscription> = new Set();
  readonly #natives: WeakMap<Delivery, PulsarReceived> = new WeakMap();
  /** By queue. With it a later subscription skips what an earlier one has settled of a batch. */
  readonly #settledMembers: Map<string, SettledMembers> = new Map();
  readonly #closing: AbortController = new AbortController();
  /** The client of a `pulsar://` URL. It outlives a failed `open`. */
  #own: { readonly client: OwnClient; readonly context: TransportContext } | undefined;
  #opening = false;
  #open: Open | undefined;

  constructor(options: ResolvedOptions) {
    const { subscriptionType } = options;
    const delays = isShared(subscriptionType);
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
      peek: options.adminUrl !== undefined,
      size: options.adminUrl !== undefined,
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
    const admin = new Admin(this.#options, context.clock, closing);
    let connections: Connections;
    try {
      if (this.#options.serviceUrl !== undefined) {
        this.#own ??= { client: await loadClient(this.#options, signal), context };
      }
      const client = this.#own?.client ?? this.#options.client;
      const adapter = client === undefined
        ? new WebSocketAdapter(this.#options, context, admin)
        : new NativeAdapter(client, admin, context.clock);
      connections = new Connections(adapter, this.#options, context);
      await connections.probe(signal);
    } finally {
      this.#opening = false;
      end();
    }
    this.#open = { connections, publisher: new Publisher(connections, admin), admin };
    context.emit({ type: "connected" });
  }

  async publish(
    queue: string,
    messages: readonly Outgoing[],
    options: SignalOptions = {},
  ): Promise<readonly PublishOutcome[]> {
    const { publisher } = this.#opened(`publish to '${queue}'`);
    refuseDelays(queue, messages, this.capabilities.publishDelay);
    options.signal?.throwIfAborted();
    const written = messages.map((message) =>
      toMessage(message, message.from && this.#natives.get(message.from))
    );
    return await publisher.publish(queue, written, options.signal);
  }

  async subscribe(queue: string, options: SubscribeOptions): Promise<Subscription> {
    const doing = `subscribe to '${queue}'`;
    const { connections, publisher, admin } = this.#opened(doing);
    const topic = Topic.of(queue, this.#options);
    const countReady = async (): Promise<number> => (await admin.size(topic)).ready;
    const settledMembers = this.#settledMembers.get(queue) ?? new Map();
    this.#settledMembers.set(queue, settledMembers);
    publisher.subscribes(queue);
    const subscription: PulsarSubscription = new PulsarSubscription({
      queue,
      connections,
      publisher,
      options,
      maxDeliveries: options.snapshot ? await countReady() : Infinity,
      countReady,
      natives: this.#natives,
      settledMembers,
      onClose: () => this.#subscriptions.delete(subscription),
    });
    this.#subscriptions.add(subscription);
    try {
      await subscription.open();
      for (const { message } of await admin.retentionFaults(topic)) {
        connections.context.emit({ type: "warning", code: "retention", message });
      }
      // The transport may have been closed meanwhile.
      this.#opened(doing);
      return subscription;
    } catch (error) {
      await subscription.close();
      if (statusOf(error) === CONFLICT) await this.#refuseOtherType(doing, admin, topic);
      throw error;
    }
  }

  async *peek(queue: string, { max = 100, after }: PeekOptions = {}): AsyncIterable<Peeked> {
    const { admin } = this.#opened(`peek at '${queue}'`);
    const from = after === undefined ? undefined : cursorOf(queue, after);
    yield* admin.peek(Topic.of(queue, this.#options), max, from);
  }

  async *queues({ signal }: SignalOptions = {}): AsyncIterable<string> {
    const { admin } = this.#opened("list the queues");
    const { prefix } = this.#options;
    for (const name of (await firstOf(admin.topics(), signal)).names) {
      const local = name.slice(name.lastIndexOf("/") + 1);
      // The broker's own topics begin with two underscores.
      if (local.startsWith(prefix) && local !== prefix && !local.startsWith("__")) {
        yield local.slice(prefix.length);
      }
    }
  }

  async diagnose(given: DiagnoseOptions): Promise<readonly Finding[]> {
    const { admin, connections: { context: { clock } } } = this.#opened("check the topics");
    return await diagnose(
      { admin, options: this.#options, clock, closing: this.#closing.signal },
      given,
    );
  }

  async size(queue: string): Promise<QueueSize> {
    return await this.#opened(`count '${queue}'`).admin.size(Topic.of(queue, this.#options));
  }

  async close(options: SignalOptions = {}): Promise<void> {
    this.#closing.abort();
    // The subscriptions close first, because their last writes need the publisher.
    await Promise.all([...this.#subscriptions].map((one) => one.close(options)));
    await this.#open?.publisher.close(options.signal);
    const own = this.#own;
    this.#own = undefined;
    if (own === undefined) return;
    const closed = firstOf(own.client.close().catch(() => {}), options.signal, () => {});
    await sleep(own.context.clock, CLIENT_CLOSE_TIMEOUT_MS, closed);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #opened(doing: string): Open {
    if (this.#open !== undefined && !this.#closing.signal.aborted) return this.#open;
    throw notOpen(doing, "Pulsar", this.#closing.signal.aborted);
  }

  /** A second Exclusive worker waits for its turn, but a conflict of types is a configuration error. */
  async #refuseOtherType(doing: string, admin: Admin, topic: Topic): Promise<void> {
    const { subscription, subscriptionType } = this.#options;
    const active = await admin.activeType(topic).catch(() => undefined);
    if (active === undefined || active === subscriptionType) return;
    const why = `consumers of type ${active} use the subscription '${subscription}', ` +
      `and the option 'subscriptionType' is ${subscriptionType}`;
    throw connectionError(doing, new Error(why), true);
  }
}
