/**
 * The transport on Artemis: it ties connection, publishers and subscriptions together.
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
  Refusals,
  refuseCursor,
  refuseDelays,
  type SettlementPolicy,
  type SignalOptions,
  type SubscribeOptions,
  type Subscription,
  type Transport,
  type TransportContext,
  watchCredentials,
  withDeprecatedCalls,
  withTimeout,
} from "@bq/core/transport";
import { assertAddress, browse, isMissing, listQueues, sizeOf } from "./admin.ts";
import { BrokerConnection, type Dialler } from "./connection.ts";
import { diagnose, schedulerFaults } from "./diagnose.ts";
import { dial, unanswered } from "./dial.ts";
import { REFUSAL_TIMEOUT_MS } from "./errors.ts";
import { toMessage } from "./message.ts";
import { type ArtemisOptions, type ResolvedOptions, resolveOptions } from "./options.ts";
import { artemisPolicy } from "./policy.ts";
import { Publisher } from "./publisher.ts";
import { Uncounted } from "./receiver.ts";
import { ArtemisSubscription } from "./subscription.ts";
import type { Received } from "./wire/decode.ts";

/**
 * Links to queues that are kept while nothing is on its way to them. Each has a session, and some
 * brokers allow 64 of these.
 */
const MAX_IDLE_SENDERS = 32;

/** Longest wait for the broker's answer to a close, in milliseconds. */
const CLOSE_TIMEOUT_MS = 1_000;

/** The transport made by {@linkcode artemis}: it can look at and count its queues. */
export interface ArtemisTransport extends Transport {
  /**
   * Looks at what waits, without removing any; what is delayed or in flight is not shown.
   *
   * @throws {ConnectionError} when the connection is lost meanwhile.
   */
  peek(queue: string, options?: PeekOptions): AsyncIterable<Peeked>;
  /**
   * Counts a queue; a dead-letter queue is a queue like any other. Only Artemis answers that, and only
   * a user with the permission `manage`.
   *
   * @throws {BabelQueueError} `unsupported` on another broker.
   */
  size(queue: string): Promise<QueueSize>;
}

/**
 * Makes a transport on Apache ActiveMQ Artemis, ActiveMQ Classic or Qpid Broker-J.
 *
 * @param options A URL, or {@linkcode ArtemisOptions}.
 * @returns The transport, to be handed to {@linkcode BabelQueue}.
 * @throws {BabelQueueError} `invalid_option`, naming option, value and bound.
 *
 * @example A worker
 * ```ts ignore
 * import { BabelQueue } from "@bq/core";
 * import { artemis } from "@bq/artemis";
 *
 * const bq = new BabelQueue(artemis("artemis://localhost:5672"), { queue: "orders" });
 * bq.handle("urn:babel:orders:created", (order) => console.log(order.order_id));
 * await bq.run({ concurrency: 10 });
 * ```
 */
export function artemis(options: string | ArtemisOptions = {}): ArtemisTransport {
  return withDeprecatedCalls(
    new OnArtemis(resolveOptions(typeof options === "string" ? { url: options } : options)),
  );
}

class OnArtemis implements ArtemisTransport {
  readonly name: string = "artemis";
  readonly capabilities: Capabilities;
  readonly policy: SettlementPolicy;
  readonly #options: ResolvedOptions;
  readonly #senders: Map<string, Publisher> = new Map();
  readonly #subscriptions: Set<ArtemisSubscription> = new Set();
  readonly #natives: WeakMap<Delivery, Received> = new WeakMap();
  readonly #uncounted: Uncounted = new Uncounted();
  readonly #closing: AbortController = new AbortController();
  /** It lasts over attempts to open. */
  #refusals: Refusals | undefined;
  #context: TransportContext | undefined;
  #broker: BrokerConnection | undefined;

  constructor(options: ResolvedOptions) {
    const { scheduler } = options;
    this.#options = options;
    this.policy = artemisPolicy({ scheduler });
    this.capabilities = Object.freeze({
      headers: true,
      publishDelay: Object.freeze(
        scheduler ? { kind: "native" } : {
          kind: "none",
          why: "`scheduler: false` says that the broker cannot delay a message",
        },
      ),
      order: "queue",
      keys: false,
      nativeCount: true,
      versionGate: true,
      leases: false,
      peek: true,
      size: true,
    });
  }

  async open(context: TransportContext, options: SignalOptions = {}): Promise<void> {
    const closing = this.#closing.signal;
    if (closing.aborted || this.#context !== undefined) {
      throw cannotOpen("Artemis", closing.aborted);
    }
    options.signal?.throwIfAborted();
    this.#context = context;
    const { signal, end } = firstOf([options.signal, closing]);
    const { client: given, target: peer } = this.#options;
    const target = { ...peer, login: watchCredentials(peer.login, context) };
    const refusals = this.#refusals ??= new Refusals(context.clock, REFUSAL_TIMEOUT_MS);
    const dialler: Dialler = {
      dial: (end, lost) => dial(target, end, lost),
      unanswered: () => unanswered(target),
      asksCredentials: typeof target.login === "function",
    };
    const broker = new BrokerConnection(
      context,
      given === undefined ? dialler : undefined,
      refusals,
    );
    try {
      if (given === undefined) await broker.open(signal);
      else await broker.adopt(given, signal);
    } catch (error) {
      this.#context = undefined;
      throw error;
    } finally {
      end();
    }
    this.#broker = broker;
    for (const { message, cure } of schedulerFaults(broker, this.#options.scheduler)) {
      context.emit({ type: "warning", code: "noScheduler", message: `${message}; ${cure}` });
    }
  }

  async publish(
    queue: string,
    messages: readonly Outgoing[],
    options: SignalOptions = {},
  ): Promise<readonly PublishOutcome[]> {
    const { context: { clock } } = this.#open(`publish to '${queue}'`);
    assertAddress(queue);
    refuseDelays(queue, messages, this.capabilities.publishDelay);
    options.signal?.throwIfAborted();
    const nowMs = clock.now();
    // Closing ends what is under way in every sender, with or without a signal.
    return await this.#sender(queue).send(
      messages.map((message) => toMessage(message, nowMs, this.#nativeOf(message))),
      options.signal,
    );
  }

  async subscribe(queue: string, options: SubscribeOptions): Promise<Subscription> {
    const { context, broker } = this.#open(`subscribe to '${queue}'`);
    assertAddress(queue);
    const budget = options.snapshot ? (await sizeOf(broker, context.clock, queue)).ready : Infinity;
    const subscription = new ArtemisSubscription({
      queue,
      connection: broker,
      context,
      options,
      budget,
      natives: this.#natives,
      uncounted: this.#uncounted,
      sender: (to) => this.#sender(to),
      onClose: (closed) => this.#subscriptions.delete(closed),
    });
    this.#subscriptions.add(subscription);
    try {
      await subscription.open();
    } catch (error) {
      await subscription.close();
      throw error;
    }
    return subscription;
  }

  async *peek(queue: string, options: PeekOptions = {}): AsyncIterable<Peeked> {
    const { context, broker } = this.#open(`peek at '${queue}'`);
    assertAddress(queue);
    refuseCursor(queue, options.after);
    const missing = await isMissing(broker, context.clock, `peek at '${queue}'`, queue).catch(
      (error) => {
        // Without the management nothing tells whether the queue exists.
        if (error.code !== "unsupported") throw error;
      },
    );
    if (missing) return;
    yield* browse(broker, context.clock, queue, options.max ?? 100);
  }

  async *queues({ signal }: SignalOptions = {}): AsyncIterable<string> {
    const { context, broker } = this.#open("list the queues");
    yield* listQueues(broker, context.clock, signal);
  }

  async diagnose(options: DiagnoseOptions): Promise<readonly Finding[]> {
    const { context, broker } = this.#open("check the broker");
    return await diagnose(broker, context.clock, this.#options.scheduler, options);
  }

  async size(queue: string): Promise<QueueSize> {
    const { context, broker } = this.#open(`count '${queue}'`);
    assertAddress(queue);
    return await sizeOf(broker, context.clock, queue);
  }

  async close(options: SignalOptions = {}): Promise<void> {
    await Promise.allSettled([...this.#subscriptions].map((one) => one.close(options)));
    this.#closing.abort();
    for (const sender of this.#senders.values()) sender.close();
    this.#senders.clear();
    const { clock } = this.#context ?? {};
    const broker = this.#broker;
    this.#broker = undefined;
    this.#context = undefined;
    if (broker === undefined || clock === undefined) return;
    await withTimeout(CLOSE_TIMEOUT_MS, clock, options.signal, (over) => broker.close(over));
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #open(verb: string): { context: TransportContext; broker: BrokerConnection } {
    if (this.#context !== undefined && this.#broker !== undefined) {
      return { context: this.#context, broker: this.#broker };
    }
    throw notOpen(verb, "Artemis", this.#closing.signal.aborted);
  }

  #sender(queue: string): Publisher {
    assertAddress(queue);
    let sender = this.#senders.get(queue);
    if (sender === undefined) {
      this.#dropIdle();
      sender = new Publisher(queue, this.#broker!);
      this.#senders.set(queue, sender);
    }
    return sender;
  }

  #nativeOf({ from }: Outgoing): Received | undefined {
    return from && this.#natives.get(from);
  }

  /** A client that answers to ever new queues would gather links without end. */
  #dropIdle(): void {
    if (this.#senders.size < MAX_IDLE_SENDERS) return;
    for (const [queue, sender] of this.#senders) {
      if (!sender.idle) continue;
      sender.close();
      this.#senders.delete(queue);
      return;
    }
  }
}
