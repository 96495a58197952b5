/**
 * The transport: connections, publishers and subscriptions on one RabbitMQ.
 *
 * @module
 */

import {
  cannotOpen,
  type Capabilities,
  type CredentialsOption,
  type Delivery,
  type DiagnoseOptions,
  type Finding,
  notOpen,
  type Outgoing,
  outgoingHeaders,
  type PublishOutcome,
  type QueueSize,
  refuseDelays,
  type SettlementPolicy,
  type SignalOptions,
  type SubscribeOptions,
  type Subscription,
  type Transport,
  type TransportContext,
  unlessAborted,
  warnOfUnusedKeys,
  watchCredentials,
  withDeprecatedCalls,
} from "@bq/core/transport";
import { assertName, type Bound, type Place, Queues } from "./admin.ts";
import type { PendingPublish } from "./batch.ts";
import type { RabbitMessage, RabbitProperties } from "./client.ts";
import { BrokerConnection, dial } from "./connection.ts";
import type { KnownQueues } from "./consumer_channel.ts";
import { delayFor, delayQueueOf, MAX_DELAY_MS } from "./delays.ts";
import { lastCountOf } from "./delivery_limit.ts";
import { diagnose } from "./diagnose.ts";
import { connectionError } from "./errors.ts";
import {
  continuedProperties,
  type KnownHeaders,
  newProperties,
  verbatimProperties,
} from "./message.ts";
import {
  peerOf,
  type RabbitmqOptions,
  type ResolvedOptions,
  resolveOptions,
  unusedKeysOf,
  userOf,
} from "./options.ts";
import { rabbitmqPolicy } from "./policy.ts";
import { Publisher } from "./publisher.ts";
import { RabbitmqSubscription } from "./subscription.ts";

/**
 * Makes a transport on RabbitMQ.
 *
 * @param options A URL, or {@linkcode RabbitmqOptions}.
 * @returns The transport, to be handed to {@linkcode BabelQueue}.
 * @throws {BabelQueueError} `invalid_option`, naming option, value and bound.
 *
 * @example A worker
 * ```ts ignore
 * import { BabelQueue } from "@bq/core";
 * import { rabbitmq } from "@bq/rabbitmq";
 *
 * const bq = new BabelQueue(rabbitmq("amqp://localhost"), { queue: "orders", deadLetter: true });
 * bq.handle("urn:babel:orders:created", (order) => console.log(order.order_id));
 * await bq.run({ concurrency: 100 });
 * ```
 */
export function rabbitmq(options: string | RabbitmqOptions = {}): Transport {
  return withDeprecatedCalls(
    new OnRabbitmq(resolveOptions(typeof options === "string" ? { url: options } : options)),
  );
}

/** Longest time until a copy or a record is sent, in milliseconds; shorter than the worker's time-out of a settle. */
const MAX_UNSENT_MS = 20_000;

/** Parts of an open transport. */
interface Opened {
  readonly context: TransportContext;
  /** A connection for publishing alone: a broker that is short of memory stops reading such connections, acknowledgements on them included. */
  readonly out: BrokerConnection;
  readonly in: BrokerConnection;
  readonly queuesOut: Queues;
  readonly queuesIn: Queues;
  readonly publishes: Publisher;
  /** Copies and records, which must not wait behind publishes. */
  readonly copies: Publisher;
}

class OnRabbitmq implements Transport {
  readonly name: string = "rabbitmq";
  readonly capabilities: Capabilities;
  readonly policy: SettlementPolicy;
  readonly #options: ResolvedOptions;
  readonly #user: string | undefined;
  readonly #subscriptions: Set<RabbitmqSubscription> = new Set();
  readonly #knownHeaders: KnownHeaders = new Map();
  readonly #known: KnownQueues = new Map();
  /** Connections that are lost. */
  readonly #down: Set<BrokerConnection> = new Set();
  #credentials: CredentialsOption | undefined;
  /** True when a login was accepted once. */
  #wasUp = false;
  #opened: Opened | undefined;
  #closed = false;

  constructor(options: ResolvedOptions) {
    const { delayExchange, delayQueues, declare } = options;
    this.#options = options;
    this.#user = userOf(options);
    const delays = delayExchange !== undefined || delayQueues;
    this.capabilities = {
      headers: true,
      publishDelay: delays ? { kind: "native", maxMs: MAX_DELAY_MS } : {
        kind: "none",
        why: "no publish can be delayed without the option 'delay', as `delay: \"queues\"`",
      },
      order: "queue",
      keys: false,
      nativeCount: false,
      versionGate: false,
      leases: false,
      peek: false,
      peekReceives: true,
      size: true,
    };
    this.policy = rabbitmqPolicy({
      brokerDelays: declare !== false || delayExchange !== undefined,
      delayExchange: delayExchange !== undefined,
    });
  }

  async open(context: TransportContext, options: SignalOptions = {}): Promise<void> {
    if (this.#closed || this.#opened !== undefined) throw cannotOpen("RabbitMQ", this.#closed);
    options.signal?.throwIfAborted();
    warnOfUnusedKeys(unusedKeysOf(this.#options), context);
    this.#credentials = watchCredentials(this.#options.credentials, context);
    const opened = this.#parts(context);
    this.#opened = opened;
    try {
      await unlessAborted(opened.out.open(), options.signal);
    } catch (error) {
      this.#opened = undefined;
      this.#down.clear();
      void opened.out.close(options.signal);
      throw connectionError("connect to RabbitMQ", error);
    }
  }

  async publish(
    queue: string,
    messages: readonly Outgoing[],
    options: SignalOptions = {},
  ): Promise<readonly PublishOutcome[]> {
    const { publishes } = this.#use(`publish to '${queue}'`);
    assertName(queue);
    refuseDelays(queue, messages, this.capabilities.publishDelay);
    options.signal?.throwIfAborted();
    const pendingPublishes = messages.map((message) => this.#pendingOf(queue, message));
    return await publishes.publish(queue, pendingPublishes, options.signal);
  }

  async subscribe(queue: string, options: SubscribeOptions): Promise<Subscription> {
    const opened = this.#use(`subscribe to '${queue}'`);
    assertName(queue);
    const { context, in: broker, queuesIn: queues, copies: publisher } = opened;
    await broker.open();
    this.#learn(queue);
    const { receive, pollIntervalMs } = this.#options;
    const subscription = new RabbitmqSubscription({
      queue,
      broker,
      queues,
      publisher,
      pending: (place, body, properties) => this.#pending(place, body, properties, true),
      context,
      options,
      receive,
      pollIntervalMs,
      user: this.#user,
      known: this.#known,
      lastCount: lastCountOf(this.#options, broker.connection),
      budget: options.snapshot ? await waiting(opened, queue) : Infinity,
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

  /**
   * Counts ready and delayed messages at the broker; messages in flight are those of this transport's own
   * subscriptions.
   */
  async size(queue: string): Promise<QueueSize> {
    const { out, queuesOut } = this.#use(`count '${queue}'`);
    assertName(queue);
    const mine = [...this.#subscriptions].filter((one) => one.queue === queue);
    try {
      await out.open();
      const { ready, delayed } = await queuesOut.size(queue);
      const loads = mine.map((one) => one.load);
      return {
        ready: ready + loads.reduce((sum, { buffered }) => sum + buffered, 0),
        delayed,
        inFlight: loads.reduce((sum, { inFlight }) => sum + inFlight, 0),
      };
    } catch (error) {
      throw connectionError(`count '${queue}'`, out.explain(error));
    }
  }

  async diagnose(options: DiagnoseOptions): Promise<readonly Finding[]> {
    const { out, queuesOut } = this.#use("check the queues");
    await out.open();
    return await diagnose(
      queuesOut,
      this.#options,
      lastCountOf(this.#options, out.connection),
      options,
    );
  }

  async close(options: SignalOptions = {}): Promise<void> {
    await Promise.allSettled([...this.#subscriptions].map((one) => one.close(options)));
    this.#closed = true;
    const opened = this.#opened;
    this.#opened = undefined;
    if (opened === undefined) return;
    opened.publishes.close();
    opened.copies.close();
    await Promise.all([opened.out.close(options.signal), opened.in.close(options.signal)]);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #parts(context: TransportContext): Opened {
    const { client, maxUnconfirmed } = this.#options;
    const out = this.#broker(context);
    const inward = client === undefined ? this.#broker(context) : out;
    const bound: Bound = new Map();
    const queuesOut = new Queues(out, this.#options, context.clock, bound);
    const queuesIn = inward === out
      ? queuesOut
      : new Queues(inward, this.#options, context.clock, bound);
    const setup = {
      clock: context.clock,
      broker: out,
      queues: queuesOut,
      window: maxUnconfirmed,
      headersLost: (queue: string, { message: why }: Error): void => {
        const message =
          `a message for '${queue}' goes on without the headers that cannot be written: ${why}`;
        context.emit({ type: "warning", code: "headersLost", message });
      },
    };
    const publishes = new Publisher(setup);
    const copies = new Publisher({ ...setup, unsentMs: MAX_UNSENT_MS });
    return { context, out, in: inward, queuesOut, queuesIn, publishes, copies };
  }

  #broker({ clock, random, emit }: TransportContext): BrokerConnection {
    const { client, connectTimeoutMs, credentials } = this.#options;
    const broker: BrokerConnection = new BrokerConnection({
      dial: (signal) => dial({ ...this.#options, credentials: this.#credentials }, signal),
      dialTimeoutMs: connectTimeoutMs,
      peer: peerOf(this.#options),
      mayRelogin: () => typeof credentials === "function" && this.#wasUp,
      given: client,
      clock,
      random: () => random(),
      changed: (up, error) => {
        if (up) this.#wasUp = true;
        if (up) this.#down.delete(broker);
        else this.#down.add(broker);
        if (up && this.#down.size === 0) emit({ type: "connected" });
        else if (!up) emit({ type: "disconnected", ...(error ? { error } : {}) });
      },
      blocked: (reason) => {
        const message = `the broker takes no publishes at the moment: ${reason}`;
        emit({ type: "warning", code: "blocked", message });
      },
    });
    return broker;
  }

  /** Learns from the declaration whether the queue counts deliveries. */
  #learn(queue: string): void {
    const { declare } = this.#options;
    const type = typeof declare === "object" ? declare.arguments?.["x-queue-type"] : undefined;
    if (type !== undefined && !this.#known.has(queue)) this.#known.set(queue, type === "quorum");
  }

  #use(verb: string): Opened {
    if (this.#opened !== undefined) return this.#opened;
    throw notOpen(verb, "RabbitMQ", this.#closed);
  }

  #pendingOf(queue: string, message: Outgoing): PendingPublish {
    const { body, canonical, delayMs = 0, from, headers, verbatim } = message;
    const origin = from && this.#originOf(from);
    const properties = origin === undefined
      ? newProperties(body, outgoingHeaders(message), this.#knownHeaders, canonical)
      : verbatim
      ? verbatimProperties(origin, this.#user)
      : continuedProperties(origin, body, headers, this.#user);
    return this.#pending({ queue, delayMs }, body, properties, origin !== undefined);
  }

  /** The message of an unsettled delivery. */
  #originOf(delivery: Delivery): RabbitMessage | undefined {
    for (const subscription of this.#subscriptions) {
      const message = subscription.messageOf(delivery);
      if (message !== undefined) return message;
    }
    return undefined;
  }

  /** Addresses a message: to its queue, or to its delay queue or exchange. Contract: Q3, Q5, G47. */
  #pending(
    place: Place,
    body: Uint8Array,
    properties: RabbitProperties,
    continues: boolean,
  ): PendingPublish {
    const { queue, delayMs = 0 } = place;
    const { delayExchange } = this.#options;
    const pending = { place, exchange: "", routingKey: queue, body, properties, continues };
    if (delayMs <= 0) return pending;
    if (delayExchange !== undefined) {
      const headers = { ...properties.headers, "x-delay": Math.ceil(delayMs) };
      return { ...pending, exchange: delayExchange, properties: { ...properties, headers } };
    }
    const waitsMs = delayFor(delayMs);
    const routingKey = delayQueueOf(queue, waitsMs);
    return { ...pending, place: { ...place, delayMs: waitsMs }, routingKey };
  }
}

/** Counts the messages that can be received now. */
async function waiting({ in: broker, queuesIn }: Opened, queue: string): Promise<number> {
  try {
    await queuesIn.prepare({ queue });
    return await queuesIn.count(queue);
  } catch (error) {
    throw connectionError(
      `count '${queue}'`,
      broker.connection === undefined ? broker.trouble : error,
    );
  }
}
