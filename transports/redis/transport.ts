/**
 * The Redis transport: it ties connection, layout, publishers and subscriptions together.
 *
 * @module
 */

import {
  assertQueueName,
  BabelQueueError,
  cannotOpen,
  type Capabilities,
  type DiagnoseOptions,
  type Finding,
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
  unlessAborted,
  warnOfUnusedKeys,
  watchCredentials,
  withDeprecatedCalls,
} from "@bq/core/transport";
import { assertOneSlot, requeueUnexpiring, ServerChecks, sizeOf } from "./admin.ts";
import { Browser } from "./browser.ts";
import type { RedisClient } from "./client.ts";
import { adapted } from "./clients/adapt.ts";
import { ioredisFactory } from "./clients/ioredis.ts";
import { BrokerConnection, type ClientSource } from "./connection.ts";
import { diagnose } from "./diagnose.ts";
import { connectionError, openError } from "./errors.ts";
import { PollBackOff } from "./idle_wait.ts";
import type { Layout, QueueLayout } from "./layouts/layout.ts";
import { legacyLayout } from "./layouts/legacy.ts";
import { zsetKeys, zsetLayout } from "./layouts/zset.ts";
import { storedQueues } from "./listing.ts";
import { type RedisOptions, type ResolvedOptions, resolveOptions } from "./options.ts";
import { Publisher, warnOfHeaders } from "./publisher.ts";
import { RedisSubscription } from "./subscription.ts";

/** The transport that {@linkcode redis} makes. */
export interface RedisTransport extends Transport {
  /**
   * Lists ready, delayed and in-flight messages, in this order, and removes none. In the zset
   * layout the `attempts` of an in-flight message include the current delivery.
   */
  peek(queue: string, options?: PeekOptions): AsyncIterable<Peeked>;
  /** Counts a queue, at one moment; a dead-letter queue is a queue like any other. */
  size(queue: string): Promise<QueueSize>;
  /**
   * Requeues in-flight messages that have no deadline. Consumers with `retryAfterMs: null` leave
   * such messages, and so do some other SDKs on the legacy layout. Stop every consumer of the queue
   * first, or their messages are handled twice. Contract: R70, R79.
   *
   * @param queue Name of the queue.
   * @returns The number of messages without a deadline.
   */
  requeueUnexpiring(queue: string): Promise<number>;
}

/**
 * Makes a transport on Redis or Valkey.
 *
 * @param options A URL, or {@linkcode RedisOptions}.
 * @returns The transport for {@linkcode BabelQueue}.
 * @throws {BabelQueueError} `invalid_option`, naming option, value and bound; also for a client that
 * cannot return bytes.
 *
 * @example A worker on the queue of a Laravel application
 * ```ts ignore
 * import { BabelQueue } from "@bq/core";
 * import { redis } from "@bq/redis";
 *
 * const bq = new BabelQueue(redis("redis://localhost:6379/0?laravel=1"), { queue: "orders" });
 * bq.handle("urn:babel:orders:created", (order) => console.log(order.order_id));
 * await bq.run({ concurrency: 10 });
 * ```
 */
export function redis(options: string | RedisOptions = {}): RedisTransport {
  return withDeprecatedCalls(
    new OnRedis(resolveOptions(typeof options === "string" ? { url: options } : options)),
  );
}

class OnRedis implements RedisTransport {
  readonly name: string = "redis";
  readonly capabilities: Capabilities;
  readonly policy: SettlementPolicy;
  readonly #options: ResolvedOptions;
  readonly #given: RedisClient | undefined;
  readonly #layout: Layout;
  readonly #queues: Map<string, QueueLayout> = new Map();
  readonly #publishers: Map<string, Publisher> = new Map();
  readonly #browsers: Map<string, Browser> = new Map();
  readonly #polls: Map<string, PollBackOff> = new Map();
  readonly #subscriptions: Set<RedisSubscription> = new Set();
  readonly #closing: AbortController = new AbortController();
  #context: TransportContext | undefined;
  #connection: BrokerConnection | undefined;
  #checks: ServerChecks | undefined;
  #warnedOfHeaders = false;

  constructor(options: ResolvedOptions) {
    this.#options = options;
    this.#given = options.client === undefined ? undefined : adapted(options.client);
    this.#layout = options.layout === "zset" ? zsetLayout(options) : legacyLayout({
      ...options,
      bytes: (length) => this.#context!.bytes(length),
    });
    this.capabilities = this.#layout.capabilities;
    this.policy = this.#layout.policy;
  }

  async open(context: TransportContext, options: SignalOptions = {}): Promise<void> {
    if (this.#closing.signal.aborted || this.#context !== undefined) {
      throw cannotOpen("Redis", this.#closing.signal.aborted);
    }
    options.signal?.throwIfAborted();
    this.#context = context;
    warnOfUnusedKeys(this.#options.unusedKeys, context);
    let connection: BrokerConnection | undefined;
    try {
      connection = new BrokerConnection(await this.#clientSource(context), context);
      await unlessAborted(connection.open(), options.signal);
      options.signal?.throwIfAborted();
      if (this.#closing.signal.aborted) throw cannotOpen("Redis", true);
      this.#connection = connection;
      this.#checks = new ServerChecks(connection, context.emit.bind(context));
    } catch (error) {
      this.#context = undefined;
      await connection?.close();
      if (error instanceof BabelQueueError) throw error;
      const { server, cluster, clientOptions } = this.#options;
      const tls = Boolean(clientOptions.tls ?? (cluster?.[0] ?? server)["tls"]);
      throw openError(error, this.#given === undefined ? tls : undefined);
    }
  }

  async publish(
    queue: string,
    messages: readonly Outgoing[],
    options: SignalOptions = {},
  ): Promise<readonly PublishOutcome[]> {
    const { context, connection } = this.#open(`publish to '${queue}'`);
    const layout = this.#queue(queue);
    refuseDelays(queue, messages, this.capabilities.publishDelay);
    this.#warnedOfHeaders ||= this.capabilities.headers || warnOfHeaders(queue, messages, context);
    options.signal?.throwIfAborted();
    let publisher = this.#publishers.get(queue);
    if (publisher === undefined) {
      const { clock } = context;
      publisher = new Publisher({
        queue,
        layout,
        connection,
        clock,
        closing: this.#closing.signal,
      });
      this.#publishers.set(queue, publisher);
    }
    return await publisher.publish(messages, options.signal);
  }

  async subscribe(queue: string, options: SubscribeOptions): Promise<Subscription> {
    const { context, connection } = this.#open(`subscribe to '${queue}'`);
    const layout = this.#queue(queue);
    const poll = this.#polls.get(queue) ?? new PollBackOff();
    this.#polls.set(queue, poll);
    const budget = options.snapshot
      ? await this.#snapshotSize(queue, layout, connection, context)
      : Infinity;
    if (!options.snapshot) void this.#checks?.checkEviction(layout);
    const subscription = new RedisSubscription({
      queue,
      layout: options.snapshot ? this.#layout.queue(queue, true) : layout,
      connection,
      context,
      options,
      leases: this.capabilities.leases,
      batchSize: this.#options.batchSize,
      poll,
      budget,
      onEmpty: () => void this.#checks?.checkPrefix(queue, layout, this.#zsetReady(queue)),
      onClose: (closed) => this.#subscriptions.delete(closed),
    });
    this.#subscriptions.add(subscription);
    return subscription;
  }

  peek(queue: string, options: PeekOptions = {}): AsyncIterable<Peeked> {
    return Browser.peek(() => this.#browser(queue, `peek at '${queue}'`), options);
  }

  async remove(queue: string, messages: readonly Peeked[]): Promise<readonly boolean[]> {
    const browser = this.#browser(queue, `remove from '${queue}'`);
    return await browser.remove(messages, this.#context!.bytes(16));
  }

  async *queues({ signal }: SignalOptions = {}): AsyncIterable<string> {
    const { connection } = this.#open("list the queues");
    try {
      for await (const { queue } of storedQueues(connection, this.#options, "own", signal)) {
        yield queue;
      }
    } catch (error) {
      if (error instanceof BabelQueueError || signal?.aborted) throw error;
      throw connectionError("list the queues", error);
    }
  }

  async diagnose(given: DiagnoseOptions): Promise<readonly Finding[]> {
    const { connection, context: { clock } } = this.#open("check the server");
    const layoutOf = (queue: string): QueueLayout => this.#queue(queue);
    return await diagnose({ connection, options: this.#options, clock, layoutOf }, given);
  }

  async size(queue: string): Promise<QueueSize> {
    const { connection } = this.#open(`count '${queue}'`);
    try {
      return await sizeOf(connection, this.#queue(queue));
    } catch (error) {
      if (error instanceof BabelQueueError) throw error;
      throw connectionError(`count '${queue}'`, error);
    }
  }

  async requeueUnexpiring(queue: string): Promise<number> {
    const { connection } = this.#open(`requeue '${queue}'`);
    try {
      return await requeueUnexpiring(connection, this.#queue(queue));
    } catch (error) {
      if (error instanceof BabelQueueError) throw error;
      throw connectionError(`requeue '${queue}'`, error);
    }
  }

  async close(options: SignalOptions = {}): Promise<void> {
    await Promise.allSettled([...this.#subscriptions].map((one) => one.close(options)));
    this.#closing.abort();
    const connection = this.#connection;
    this.#connection = undefined;
    this.#context = undefined;
    await unlessAborted(Promise.resolve(connection?.close()), options.signal, () => {});
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  async #clientSource(context: TransportContext): Promise<ClientSource> {
    if (this.#given !== undefined) return { user: this.#given };
    const credentials = watchCredentials(this.#options.credentials, context);
    const rotates = typeof credentials === "function";
    return { make: await ioredisFactory({ ...this.#options, credentials }), rotates };
  }

  #open(verb: string): { context: TransportContext; connection: BrokerConnection } {
    if (this.#context !== undefined && this.#connection !== undefined) {
      return { context: this.#context, connection: this.#connection };
    }
    throw notOpen(verb, "Redis", this.#closing.signal.aborted);
  }

  #browser(queue: string, verb: string): Browser {
    const { connection } = this.#open(verb);
    const browser = this.#browsers.get(queue) ??
      new Browser(queue, connection, this.#queue(queue), this.#layout.unpack);
    this.#browsers.set(queue, browser);
    return browser;
  }

  /** Returns the layout of a queue. In a cluster its keys must be in one slot. Contract: R3. */
  #queue(name: string): QueueLayout {
    let queue = this.#queues.get(name);
    if (queue === undefined) {
      assertQueueName(name);
      queue = this.#layout.queue(name);
      if (this.#clustered) assertOneSlot(name, queue.keys);
      this.#queues.set(name, queue);
    }
    return queue;
  }

  /** Returns the name of the ready list in Laravel's layout. */
  #zsetReady(queue: string): string {
    return zsetKeys(queue, this.#options.layout === "zset" ? this.#options.prefix : undefined)
      .ready;
  }

  get #clustered(): boolean {
    return this.#options.cluster !== undefined || this.#given?.cluster === true;
  }

  /** Migrates all due messages, and returns the number of ready ones. */
  async #snapshotSize(
    queue: string,
    layout: QueueLayout,
    connection: BrokerConnection,
    { clock }: TransportContext,
  ): Promise<number> {
    try {
      const before = await sizeOf(connection, layout);
      let { ready } = before;
      // One call migrates a limited number. `left` ends the loop even while others publish.
      let left = before.delayed + before.inFlight;
      for (;;) {
        await connection.run(layout.work(0, [], clock.now()));
        const now = (await sizeOf(connection, layout)).ready;
        left -= now - ready;
        if (now <= ready || left <= 0) return now;
        ready = now;
      }
    } catch (error) {
      throw connectionError(`subscribe to '${queue}'`, error);
    }
  }
}
