/**
 * The transport on Azure Service Bus.
 *
 * @module
 */

import {
  cannotOpen,
  type Capabilities,
  type Delivery,
  type DiagnoseOptions,
  type Finding,
  notOpen,
  type Outgoing,
  type Peeked,
  type PeekOptions,
  type PublishOutcome,
  type QueueSize,
  readCursor,
  type SettlementPolicy,
  type SignalOptions,
  type SubscribeOptions,
  type Subscription,
  type Transport,
  type TransportContext,
  unlessAborted,
} from "@bq/core/transport";
import { browse, checkMaxDeliveryCount, listQueues, missingDeadLetterQueue } from "./admin.ts";
import type { ReceivedMessage } from "./client.ts";
import { type BrokerConnection, brokerConnection } from "./connection.ts";
import { diagnose } from "./diagnose.ts";
import { acceptsPublishes, assertEntity, assertPublishTarget, isSubQueue } from "./entities.ts";
import { connectionError } from "./errors.ts";
import { isReady, sequenceOf, toDelivery, toNative, type Write } from "./message.ts";
import {
  hasSessions,
  type ResolvedOptions,
  resolveOptions,
  type ServiceBusOptions,
} from "./options.ts";
import { serviceBusCapabilities, serviceBusPolicy } from "./policy.ts";
import { Publisher } from "./publisher.ts";
import { Snapshot } from "./snapshot.ts";
import { ServiceBusSubscription } from "./subscription.ts";

const NAME = "Service Bus";

/** The transport that {@linkcode serviceBus} makes. */
export interface ServiceBusTransport extends Transport {
  /** Returns the first messages of an entity without a lock. */
  peek(queue: string, options?: PeekOptions): AsyncIterable<Peeked>;
  /**
   * Counts an entity by a peek at every message. A peek shows no locks, so `inFlight` counts only the
   * deliveries of this transport. The deliveries of other workers count as `ready`.
   */
  size(queue: string): Promise<QueueSize>;
}

/**
 * Makes a transport on Azure Service Bus. It connects on first use.
 *
 * @param options A connection string, or {@linkcode ServiceBusOptions}.
 * @returns The transport, for the constructor of `BabelQueue`.
 * @throws {BabelQueueError} `invalid_option`, with the option and the reason.
 *
 * @example Log in with a key that is rotated
 * ```ts
 * import { serviceBus } from "@bq/azure-service-bus";
 * import assert from "node:assert/strict";
 *
 * await using transport = serviceBus({
 *   url: "sb://shop.servicebus.windows.net",
 *   credentials: () => ({ username: "worker", password: "the current key" }),
 *   sessions: true,
 * });
 * assert.equal(transport.capabilities.order, "key");
 * ```
 */
export function serviceBus(options: string | ServiceBusOptions): ServiceBusTransport {
  return new OnServiceBus(resolveOptions(typeof options === "string" ? { url: options } : options));
}

/** The state of an open transport. */
interface Open {
  readonly context: TransportContext;
  readonly connection: BrokerConnection;
}

class OnServiceBus implements ServiceBusTransport {
  readonly name: string = "azure-service-bus";
  readonly capabilities: Capabilities;
  readonly policy: SettlementPolicy = serviceBusPolicy();
  readonly #options: ResolvedOptions;
  readonly #publishers: Map<string, Publisher> = new Map();
  readonly #subscriptions: Set<ServiceBusSubscription> = new Set();
  readonly #originals: WeakMap<Delivery, ReceivedMessage> = new WeakMap();
  /** The checks at the start of a worker, once for each queue and for each dead-letter queue. */
  readonly #checks: Map<string, Promise<void>> = new Map();
  #connection: BrokerConnection | undefined;
  #context: TransportContext | undefined;
  #opening = false;
  #closed = false;

  constructor(options: ResolvedOptions) {
    this.#options = options;
    this.capabilities = serviceBusCapabilities(options.sessions === true);
  }

  async open(context: TransportContext, { signal }: SignalOptions = {}): Promise<void> {
    if (this.#closed || this.#opening) throw cannotOpen(NAME, this.#closed);
    signal?.throwIfAborted();
    this.#opening = true;
    const hasLocks = (): boolean => [...this.#subscriptions].some((one) => one.hasLocks);
    try {
      this.#connection = await brokerConnection(this.#options, context, hasLocks);
      if (this.#closed) this.#connection.close();
      await unlessAborted(this.#connection.open(), signal);
      this.#context = context;
    } catch (error) {
      this.#opening = false;
      this.#connection?.close();
      throw connectionError(`connect to ${NAME}`, error);
    }
  }

  async publish(
    queue: string,
    messages: readonly Outgoing[],
    { signal }: SignalOptions = {},
  ): Promise<readonly PublishOutcome[]> {
    if (!acceptsPublishes(queue) && messages.every((one) => this.#restoreInPlace(queue, one))) {
      return messages.map(() => ({ status: "confirmed" }));
    }
    return await this.#write(queue, messages, signal);
  }

  /** A redrive restores a message by a verbatim copy. A sub-queue accepts no copy, so the original stays. */
  #restoreInPlace(queue: string, { from, verbatim }: Outgoing): boolean {
    if (!verbatim || from?.queue !== queue) return false;
    return [...this.#subscriptions].some((subscription) => subscription.restoreInPlace(from));
  }

  #write(
    queue: string,
    messages: readonly Outgoing[],
    signal: AbortSignal | undefined,
    origin?: Pick<Write, "original">,
  ): Promise<readonly PublishOutcome[]> {
    const { context } = this.#opened(`publish to '${queue}'`);
    const publisher = this.#publisherOf(queue);
    const sessions = hasSessions(this.#options, queue);
    const natives = messages.map((outgoing) => {
      const original = outgoing.from && this.#originals.get(outgoing.from);
      return toNative(outgoing, { queue, sessions, context, original, ...origin });
    });
    return publisher.publish(natives, signal);
  }

  #publisherOf(queue: string): Publisher {
    const { connection, context } = this.#opened(`publish to '${queue}'`);
    let publisher = this.#publishers.get(queue);
    if (publisher === undefined) {
      assertPublishTarget(queue);
      this.#publishers.set(queue, publisher = new Publisher(queue, connection, context));
    }
    return publisher;
  }

  async subscribe(queue: string, options: SubscribeOptions): Promise<Subscription> {
    const doing = `subscribe to '${queue}'`;
    const open = this.#opened(doing);
    const { connection, context } = open;
    assertEntity(queue);
    const subscription: ServiceBusSubscription = new ServiceBusSubscription({
      queue,
      options,
      connection,
      clock: context.clock,
      random: () => context.random(),
      sessions: hasSessions(this.#options, queue),
      snapshot: options.snapshot
        ? await Snapshot.of(queue, browse(open, queue), context)
        : undefined,
      originals: this.#originals,
      writeRecord: (to, record, original, signal) =>
        this.#write(to, [record], signal, { original }),
      onClose: () => this.#subscriptions.delete(subscription),
    });
    this.#subscriptions.add(subscription);
    try {
      await subscription.attach();
    } catch (error) {
      await subscription.close();
      throw connectionError(doing, error);
    }
    const { maxAttempts, deadLetterQueue: dead } = options;
    if (dead !== undefined && !this.#checks.has(`records to ${dead}`)) {
      this.#checks.set(`records to ${dead}`, this.#checkDeadLetterQueue(dead).catch(() => {}));
    }
    if (maxAttempts && connection.current && !isSubQueue(queue) && !this.#checks.has(queue)) {
      // The worker does not wait for it: a firewall may let only AMQP through.
      this.#checks.set(
        queue,
        checkMaxDeliveryCount(connection.current, context, queue, maxAttempts),
      );
    }
    return subscription;
  }

  /** Attaches the sender of the records early, which needs no more than the Send right. */
  async #checkDeadLetterQueue(queue: string): Promise<void> {
    if (!await this.#publisherOf(queue).isMissing()) return;
    const fault = missingDeadLetterQueue(queue);
    const message = `${fault.message}; ${fault.cure}`;
    this.#context?.emit({ type: "warning", code: "noDeadLetterQueue", message });
  }

  async *peek(queue: string, { max = 100, after }: PeekOptions = {}): AsyncIterable<Peeked> {
    const open = this.#opened(`peek at '${queue}'`);
    const locked = new Set(
      [...this.#subscriptions].flatMap((one) => one.lockedOn(queue)).map(sequenceOf),
    );
    const [last = -1] = after === undefined ? [] : readCursor(queue, after, /^(\d{1,19})$/);
    for await (const message of browse(open, queue, max, BigInt(last) + 1n)) {
      const waiting = isReady(message, open.context.clock.now()) ? "ready" : "delayed";
      const state = locked.has(sequenceOf(message)) ? "inFlight" : waiting;
      const { body, headers, schemaVersion, key } = toDelivery(queue, message, 0);
      const id = String(sequenceOf(message));
      const enqueuedAtMs = Number(message.enqueuedTimeUtc);
      yield {
        body,
        headers,
        schemaVersion,
        state,
        id,
        cursor: id,
        ...(key !== undefined && { key }),
        ...(enqueuedAtMs > 0 && { enqueuedAtMs }),
      };
    }
  }

  async size(queue: string): Promise<QueueSize> {
    const size = { ready: 0, delayed: 0, inFlight: 0 };
    for await (const { state } of this.peek(queue, { max: Infinity })) size[state]++;
    return size;
  }

  async *queues({ signal }: SignalOptions = {}): AsyncIterable<string> {
    const { connection, context } = this.#opened("list the queues");
    yield* listQueues(await connection.open(), context, signal);
  }

  async diagnose(options: DiagnoseOptions): Promise<readonly Finding[]> {
    return await diagnose(this.#opened("check the queues"), options);
  }

  async close(options: SignalOptions = {}): Promise<void> {
    this.#closed = true;
    await Promise.all([...this.#subscriptions].map((one) => one.close(options)));
    for (const publisher of this.#publishers.values()) publisher.close();
    this.#connection?.close();
    await Promise.all(this.#checks.values());
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #opened(doing: string): Open {
    if (this.#closed || this.#context === undefined) throw notOpen(doing, NAME, this.#closed);
    return { connection: this.#connection!, context: this.#context };
  }
}
