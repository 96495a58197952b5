/**
 * The driver of Azure Service Bus.
 *
 * @module
 */

import {
  type Book,
  defineTransport,
  type Delivery,
  type Driver,
  firstOf,
  Once,
  type OpenOptions,
  type Outgoing,
  type Peeked,
  type PeekOptions,
  type PromiseException,
  type PublishOutcome,
  PublishWindow,
  type QueueSize,
  readCursor,
  type SizeOptions,
  type Transport,
  type TransportContext,
  type TransportWarningCode,
  urlAndOptions,
  warnOfTwoLogins,
  withOriginal,
} from "@bq/core/transport";
import {
  browse,
  checkMaxDeliveryCount,
  forbiddenDeadLetterQueue,
  listQueues,
  missingDeadLetterQueue,
} from "./admin/admin.ts";
import type { NativeMessage, ReceivedMessage } from "./client.ts";
import { type BrokerConnection, brokerConnection } from "./connection.ts";
import { Counts } from "./admin/counts.ts";
import { diagnose } from "./admin/diagnose.ts";
import {
  acceptsPublishes,
  assertEntity,
  assertPublishTarget,
  COMPANION_NAMES,
  isSubQueue,
} from "./connecting/entities.ts";
import { connectionError } from "./errors.ts";
import {
  isReady,
  originalOf,
  partitionOf,
  sequenceOf,
  toDelivery,
  toNative,
  type Write,
} from "./message.ts";
import {
  hasSessions,
  type ResolvedOptions,
  resolveOptions,
  type ServiceBusOptions,
} from "./options.ts";
import { serviceBusCapabilities, serviceBusPolicy } from "./policy.ts";
import { Publisher, ROUND_LIMITS, withBuffer } from "./publisher.ts";
import { Snapshot } from "./receiving/snapshot.ts";
import { ServiceBusSource, type Unsettled } from "./subscription.ts";
import { withOptionsOfUrl } from "./connecting/url_keys.ts";

const NAME = "Service Bus";

/** The `MaxDeliveryCount` of a new entity. It stands in for one that cannot be read. */
const DEFAULT_MAX_DELIVERY_COUNT = 10;

/** The transport that {@linkcode serviceBus} makes. */
export interface ServiceBusTransport extends Transport {
  /** Browses the first messages of an entity without locking them. */
  peek(queue: string, options?: PeekOptions): AsyncIterable<Peeked>;
  /**
   * Counts the messages of an entity by peeking at all of them. A peek shows no locks, so
   * `inFlight` counts only the deliveries of this transport. The deliveries of other workers count
   * as `ready`. With `cheap`, it asks the management interface, or else counts a backlog every two
   * minutes, up to 1,001 ready messages.
   */
  size(queue: string, options?: SizeOptions | number): Promise<QueueSize>;
}

/**
 * Makes a transport on Azure Service Bus. It connects on first use.
 *
 * The URL is a connection string, or `sb://<policy>:<key>@<host>`. `Sessions=` in the first and
 * `?sessions=` in the second take `true`, or queue names separated by commas.
 *
 * @param options A connection string, or {@linkcode ServiceBusOptions}.
 * @param more More options, when `options` is a URL. They override its query.
 * @returns The transport, for the constructor of `BabelQueue`.
 * @throws {BabelQueueError} `invalid_option`, with the option and the reason.
 *
 * @example Log in with a key that is rotated
 * ```ts
 * import { serviceBus } from "@bq/azure-service-bus";
 * import assert from "node:assert/strict";
 *
 * const transport = serviceBus({
 *   url: "sb://shop.servicebus.windows.net",
 *   credentials: () => ({ username: "worker", password: "the current key" }),
 *   sessions: true,
 * });
 * assert.equal(transport.capabilities.order, "key");
 * await transport.close();
 * ```
 */
export function serviceBus(
  options: string | ServiceBusOptions,
  more?: Omit<ServiceBusOptions, "url"> | number,
): ServiceBusTransport {
  const resolved = resolveOptions(withOptionsOfUrl(urlAndOptions(options, more)));
  const driver: Driver<OpenBus, Unsettled> = {
    name: "azure-service-bus",
    title: NAME,
    capabilities: serviceBusCapabilities(resolved.sessions === true),
    policy: serviceBusPolicy({
      sessions: resolved.sessions === true || [...resolved.sessions || []].length > 0,
    }),
    forCompanion: {
      ...COMPANION_NAMES,
      staysInPlace: (entity) => hasSessions(resolved, entity) || !acceptsPublishes(entity),
    },
    checkName: assertEntity,
    async open(context, life) {
      if ("namespace" in resolved) {
        warnOfTwoLogins(resolved.credentials, resolved.namespace.inUrl, context);
      }
      const hasLocks = (): boolean => [...life.books].some(({ busy }) => busy);
      let connection: BrokerConnection | undefined;
      try {
        connection = await brokerConnection(resolved, context, hasLocks, () => life.books.size > 0);
        life.signal.throwIfAborted();
        await firstOf(connection.open(), life.signal);
        return new OpenBus(resolved, context, connection, life);
      } catch (error) {
        connection?.close();
        throw connectionError(`connect to ${NAME}`, error);
      }
    },
    publish: (bus, queue, messages, signal) => bus.publish(queue, messages, signal),
    listen: (bus, book) => bus.listen(book),
    admin: {
      peek: (bus, queue, given) => bus.peek(queue, given),
      size: ({ counts }, queue, gaps, cheap) =>
        cheap ? counts.cheap(queue) : counts.peeked(queue, gaps),
      async *queues({ connection, context }, signal) {
        yield* listQueues(await connection.open(), context, signal);
      },
      diagnose,
    },
    close: (bus) => bus.close(),
  };
  const host = "namespace" in resolved
    ? resolved.namespace.host
    : (resolved.client as { fullyQualifiedNamespace?: string }).fullyQualifiedNamespace ?? null;
  const forTools = { location: () => ({ host, settings: {} }) };
  const rewriteChanges =
    "A copy keeps its properties and its session, but has a new message id and enqueued time, " +
    "and its delivery count and time to live are reset.";
  const caution =
    "A message sent to a topic reaches all its subscriptions, even if it is redriven from only " +
    "one.";
  return defineTransport(
    driver,
    () => ({ forTools, forLooks: { rewriteChanges, caution } }),
  ) as ServiceBusTransport;
}

/** The state of an open transport. */
class OpenBus {
  readonly context: TransportContext;
  readonly connection: BrokerConnection;
  readonly counts: Counts = new Counts(this);
  readonly #options: ResolvedOptions;
  readonly #books: ReadonlySet<Book<Unsettled>>;
  readonly #window: PublishWindow<NativeMessage>;
  readonly #publishers: Map<string, Publisher> = new Map();
  readonly #nativeMessages: WeakMap<Delivery, ReceivedMessage> = new WeakMap();
  /** The checks at the start of a worker, once for each queue and for each dead-letter queue. */
  readonly #checks: Map<string, Promise<void>> = new Map();
  readonly #maxDeliveryCounts: Map<string, number> = new Map();
  /** The warnings that were given. A worker subscribes again after each pause. */
  readonly #warned: Once = new Once();

  constructor(
    options: ResolvedOptions,
    context: TransportContext,
    connection: BrokerConnection,
    { books, closed }: OpenOptions<Unsettled>,
  ) {
    this.context = context;
    this.connection = connection;
    this.#options = options;
    this.#books = books;
    this.#window = new PublishWindow({
      closed,
      limits: ROUND_LIMITS,
      unitOf: ({ sessionId }) => sessionId,
      send: (queue, batch) => this.#publisherOf(queue).send(batch, closed),
      obstacleOf: (queue) => this.#publishers.get(queue)?.obstacle,
    });
  }

  async publish(
    queue: string,
    messages: readonly Outgoing[],
    signal: AbortSignal | undefined,
  ): Promise<readonly PublishOutcome[]> {
    if (!acceptsPublishes(queue) && messages.every((one) => this.#restoreInPlace(queue, one))) {
      return messages.map(() => ({ status: "confirmed" }));
    }
    return await this.#write(queue, messages, signal);
  }

  /** A redrive restores a message by a verbatim copy. A sub-queue accepts no copy, so the original stays. */
  #restoreInPlace(queue: string, { from, verbatim }: Outgoing): boolean {
    if (!verbatim || from?.queue !== queue) return false;
    for (const book of this.#books) {
      const unsettled = book.options.snapshot ? book.handleOf(from) : undefined;
      if (unsettled !== undefined) return unsettled.staysInSubQueue = true;
    }
    return false;
  }

  #write(
    queue: string,
    messages: readonly Outgoing[],
    signal: AbortSignal | undefined,
    origin?: Pick<Write, "original">,
  ): Promise<readonly PublishOutcome[]> {
    const { context } = this;
    // It refuses an entity that accepts no publish.
    this.#publisherOf(queue);
    const sessions = hasSessions(this.#options, queue);
    const natives = messages.map((outgoing) => {
      const original = outgoing.from && this.#nativeMessages.get(outgoing.from);
      return withBuffer(toNative(outgoing, { queue, sessions, context, original, ...origin }));
    });
    return this.#window.publish(queue, natives, signal);
  }

  #publisherOf(queue: string): Publisher {
    const { connection, context } = this;
    let publisher = this.#publishers.get(queue);
    if (publisher === undefined) {
      assertPublishTarget(queue);
      this.#publishers.set(queue, publisher = new Publisher(queue, connection, context));
    }
    return publisher;
  }

  async listen(book: Book<Unsettled>): Promise<ServiceBusSource> {
    const { connection, context } = this;
    const { queue, options } = book;
    const sessions = hasSessions(this.#options, queue);
    const hasLimit = !options.snapshot && !isSubQueue(queue);
    // A copy would lose its place, and one for a topic would reach its other subscriptions.
    const mayReplaceWithCopy = !sessions && !options.ordersKeys && acceptsPublishes(queue);
    const source = new ServiceBusSource(book, {
      connection,
      context,
      sessions,
      mayReplaceWithCopy,
      maxDeliveryCount: () =>
        hasLimit ? this.#maxDeliveryCounts.get(queue) ?? DEFAULT_MAX_DELIVERY_COUNT : undefined,
      limitLookup: () => this.#checks.get(queue),
      warnOnce: (code, message) => this.#warnOnce(queue, code, message),
      snapshot: options.snapshot
        ? await Snapshot.of(queue, this.#browse(queue), context)
        : undefined,
      nativeMessages: this.#nativeMessages,
      write: (to, outgoing, original, signal) => this.#write(to, [outgoing], signal, { original }),
    });
    await source.attach().catch((error) => {
      throw connectionError(`subscribe to '${queue}'`, error);
    });
    const { maxAttempts, deadLetterQueue: dead } = options;
    if (dead !== undefined && !this.#checks.has(`records to ${dead}`)) {
      this.#checks.set(`records to ${dead}`, this.#checkDeadLetterQueue(dead).catch(() => {}));
    }
    if (maxAttempts && connection.current && !isSubQueue(queue) && !this.#checks.has(queue)) {
      // The worker does not wait for it: a firewall may let only AMQP through.
      this.#checks.set(
        queue,
        checkMaxDeliveryCount(connection.current, context, queue, maxAttempts).then((count) => {
          if (count !== undefined) this.#maxDeliveryCounts.set(queue, count);
        }),
      );
    }
    if (!hasLimit) return source;
    if (options.mayWait && !mayReplaceWithCopy) {
      this.#warnOnce(
        queue,
        "promiseLimited",
        "each pause or restart can raise the delivery count of the messages that a worker has " +
          `prefetched from '${queue}', and at MaxDeliveryCount Service Bus moves them to ` +
          `'${queue}/$deadletterqueue'; keep MaxDeliveryCount high`,
        "serviceBusDeliveries",
      );
    }
    if (sessions && dead !== undefined) {
      this.#warnOnce(
        queue,
        "promiseLimited",
        "Service Bus may not count a delivery when the worker of a session crashes, so a message " +
          `of '${queue}' that crashes its worker can be redelivered without a limit; watch the ` +
          "restarts",
        "serviceBusCrashLoop",
      );
    }
    return source;
  }

  #warnOnce(
    queue: string,
    code: TransportWarningCode,
    message: string,
    exception?: PromiseException,
  ): void {
    if (!this.#warned.first(`${exception ?? code} ${queue}`)) return;
    this.context.emit({ type: "warning", code, message, ...(exception && { exception }) });
  }

  /** Attaches the sender of the records early, which needs no more than the Send right. */
  async #checkDeadLetterQueue(queue: string): Promise<void> {
    const refusal = await this.#publisherOf(queue).probe();
    if (refusal !== "notFound" && refusal !== "unauthorized") return;
    const fault = refusal === "notFound"
      ? missingDeadLetterQueue(queue)
      : forbiddenDeadLetterQueue(queue);
    const message = `${fault.message}; ${fault.cure}`;
    this.context.emit({ type: "warning", code: "noDeadLetterQueue", message });
  }

  /** Peeks, and warns of partitions: the service does not show them in the order of their numbers. */
  async *#browse(queue: string, max?: number, from?: bigint): AsyncGenerator<ReceivedMessage> {
    const warn = (why: string): void =>
      this.#warnOnce(
        queue,
        "transport",
        `${why}, so counting, browsing or redriving can miss messages; repeat a redrive until it finds none`,
      );
    const repeated = (): void => warn(`the service repeats a page of '${queue}'`);
    for await (const message of browse(this, queue, max, from, repeated)) {
      if (partitionOf(sequenceOf(message)) > 0n) warn(`'${queue}' is partitioned`);
      yield message;
    }
  }

  async *peek(queue: string, { max = 100, after }: PeekOptions): AsyncIterable<Peeked> {
    const own = [...this.#books].filter((book) => book.queue === queue);
    const locked = new Set(
      own.flatMap((book) => book.handles()).map(({ locked }) => sequenceOf(locked.message)),
    );
    const [last = -1] = after === undefined ? [] : readCursor(queue, after, /^(\d{1,19})$/);
    for await (const message of this.#browse(queue, max, BigInt(last) + 1n)) {
      const waiting = isReady(message, this.context.clock.now()) ? "ready" : "delayed";
      const state = locked.has(sequenceOf(message)) ? "inFlight" : waiting;
      const { body, headers, schemaVersion, key } = toDelivery(queue, message, 0);
      const id = String(sequenceOf(message));
      const enqueuedAtMs = Number(message.enqueuedTimeUtc);
      yield withOriginal<Peeked>({
        body,
        headers,
        schemaVersion,
        state,
        id,
        cursor: id,
        ...(key !== undefined && { key }),
        ...(enqueuedAtMs > 0 && { enqueuedAtMs }),
      }, originalOf(queue, message));
    }
  }

  async close(): Promise<void> {
    this.connection.close();
    await Promise.all(this.#checks.values());
  }
}

/**
 * Makes a transport from a URL, for the `bq` command. It takes the same URL as
 * {@linkcode serviceBus}.
 *
 * @param url The URL.
 * @returns The transport, not yet connected.
 * @throws {BabelQueueError} `invalid_option`. The message never contains a password.
 * @internal Exported for the packages of this library.
 *
 * @example A transport for a tool
 * ```ts
 * import { transportFromUrl } from "@bq/azure-service-bus";
 * import assert from "node:assert/strict";
 *
 * const transport = transportFromUrl("sb://operator:key@shop.servicebus.windows.net");
 * assert.equal(transport.name, "azure-service-bus");
 * await transport.close();
 * ```
 */
export function transportFromUrl(url: string): ServiceBusTransport {
  return serviceBus(url);
}
