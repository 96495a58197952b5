/**
 * Assembles the Azure Service Bus transport. `serviceBus` passes a driver to `defineTransport`,
 * which manages the lifecycle. While the transport is open, an `OpenBus` owns the connection. It
 * creates a `Publisher` for each target and a `ServiceBusSource` for each subscriber.
 *
 * An _entity_ is a queue, a topic, a topic's subscription or a _sub-queue_ (the built-in
 * dead-letter queue of a queue or subscription). Only queues and topics accept publishes. A _book_
 * tracks one subscriber's unsettled deliveries. A _snapshot_ subscriber is a tool, such as a
 * redrive of dead letters, that receives only the messages that were there when it started.
 *
 * @module
 */

import {
  type Book,
  defineTransport,
  type Delivery,
  type Driver,
  Once,
  type OpenOptions,
  type Outgoing,
  type Peeked,
  type PeekOptions,
  type PromiseException,
  type PublishOutcome,
  PublishWindow,
  type QueueSize,
  raceAbort,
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
  forbiddenDeadLetterQueueFault,
  listQueues,
  missingDeadLetterQueueFault,
} from "./admin/admin.ts";
import type { NativeMessage, ReceivedMessage } from "./client.ts";
import { type BrokerConnection, createBrokerConnection } from "./connection.ts";
import { Counts } from "./admin/counts.ts";
import { diagnose } from "./admin/diagnose.ts";
import {
  acceptsPublishes,
  assertEntity,
  assertPublishTarget,
  COMPANION_NAMING_RULES,
  isSubQueue,
} from "./connecting/entities.ts";
import { connectionError } from "./errors.ts";
import {
  isReady,
  originalOf,
  partitionOf,
  type PublishTarget,
  sequenceOf,
  toDelivery,
  toNative,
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
import { ServiceBusSource, type UnsettledDelivery } from "./subscription.ts";
import { withOptionsOfUrl } from "./connecting/url_keys.ts";

const BROKER_TITLE = "Service Bus";

/** The service's default `MaxDeliveryCount`, assumed when an entity's own cannot be read. */
const DEFAULT_MAX_DELIVERY_COUNT = 10;

/** The transport that {@linkcode serviceBus} returns. */
export interface ServiceBusTransport extends Transport {
  /** Browses the first messages of an entity without locking them. */
  peek(queue: string, options?: PeekOptions): AsyncIterable<Peeked>;
  /**
   * Counts an entity's messages by peeking at all of them. A peek does not show locks, so
   * `inFlight` counts only this transport's deliveries, and those of other workers count as
   * `ready`. With `cheap`, the counts come from the management API. If that is unavailable, a large
   * backlog is recounted every two minutes, up to 1,001 ready messages.
   */
  size(queue: string, options?: SizeOptions): Promise<QueueSize>;
}

/**
 * Creates a transport for Azure Service Bus. It connects on first use.
 *
 * The URL is a connection string, or `sb://<policy>:<key>@<host>`. To use sessions, add `Sessions=`
 * to a connection string or `?sessions=` to an `sb://` URL, with `true` or a comma-separated list
 * of queue names.
 *
 * @param options A connection string, or {@linkcode ServiceBusOptions}.
 * @param more Additional options, if `options` is a URL. They override the URL's query parameters.
 * @returns The transport, to pass to the `BabelQueue` constructor.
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
  more?: Omit<ServiceBusOptions, "url">,
): ServiceBusTransport {
  const resolvedOptions = resolveOptions(withOptionsOfUrl(urlAndOptions(options, more)));
  const driver: Driver<OpenBus, UnsettledDelivery> = {
    name: "azure-service-bus",
    title: BROKER_TITLE,
    capabilities: serviceBusCapabilities(resolvedOptions.sessions === true),
    policy: serviceBusPolicy({
      sessions: resolvedOptions.sessions === true || [...resolvedOptions.sessions || []].length > 0,
    }),
    // The companion is the store for delayed messages and jobs. `staysInPlace` is true for an
    // entity whose failed messages must not be replaced with copies.
    forCompanion: {
      ...COMPANION_NAMING_RULES,
      staysInPlace: (entity) => hasSessions(resolvedOptions, entity) || !acceptsPublishes(entity),
    },
    checkName: assertEntity,
    async open(context, lifecycle) {
      if ("namespace" in resolvedOptions) {
        warnOfTwoLogins(
          resolvedOptions.credentials,
          resolvedOptions.namespace.urlCredentials,
          context,
        );
      }
      // A book is `busy` while it has an unsettled delivery or an unconfirmed settlement.
      const hasLocks = (): boolean => [...lifecycle.books].some(({ busy }) => busy);
      let connection: BrokerConnection | undefined;
      try {
        connection = await createBrokerConnection(
          resolvedOptions,
          context,
          hasLocks,
          () => lifecycle.books.size > 0,
        );
        lifecycle.signal.throwIfAborted();
        await raceAbort(connection.open(), lifecycle.signal);
        return new OpenBus(resolvedOptions, context, connection, lifecycle);
      } catch (error) {
        connection?.close();
        throw connectionError(`connect to ${BROKER_TITLE}`, error);
      }
    },
    publish: (bus, queue, messages, signal) => bus.publish(queue, messages, signal),
    listen: (bus, book) => bus.listen(book),
    admin: {
      peek: (bus, queue, peekOptions) => bus.peek(queue, peekOptions),
      size: ({ counts }, queue, gaps, cheap) =>
        cheap ? counts.countCheaply(queue) : counts.countByPeeking(queue, gaps),
      async *queues({ connection, context }, signal) {
        yield* listQueues(await connection.open(), context, signal);
      },
      diagnose,
    },
    close: (bus) => bus.close(),
  };
  const host = "namespace" in resolvedOptions
    ? resolvedOptions.namespace.host
    : (resolvedOptions.client as { fullyQualifiedNamespace?: string }).fullyQualifiedNamespace ??
      null;
  const forTools = { location: () => ({ host, settings: {} }) };
  // Operator tools show these two texts as warnings. `forLooks` describes browsing to those tools.
  const rewriteChanges =
    "A republished message keeps its properties and session, but gets a new message id and " +
    "enqueued time, and its delivery count and time to live are reset.";
  const caution =
    "A message that is redriven to a topic reaches all the topic's subscriptions, even if the " +
    "message came from only one subscription.";
  return defineTransport(
    driver,
    () => ({ forTools, forLooks: { rewriteChanges, caution } }),
  ) as ServiceBusTransport;
}

class OpenBus {
  readonly context: TransportContext;
  readonly connection: BrokerConnection;
  readonly counts: Counts = new Counts(this);
  readonly #options: ResolvedOptions;
  readonly #books: ReadonlySet<Book<UnsettledDelivery>>;
  readonly #publishWindow: PublishWindow<NativeMessage>;
  readonly #publishers: Map<string, Publisher> = new Map();
  /** The SDK's message for each delivery, so that a republish can keep its native metadata. */
  readonly #nativeMessages: WeakMap<Delivery, ReceivedMessage> = new WeakMap();
  /**
   * The background checks started by `listen`, each run once. The key is the queue's name for the
   * `MaxDeliveryCount` lookup, and `records to <name>` for the check of a dead-letter queue.
   */
  readonly #startupChecks: Map<string, Promise<void>> = new Map();
  readonly #maxDeliveryCounts: Map<string, number> = new Map();
  /** Warnings already emitted. A worker resubscribes after each pause, and would repeat them. */
  readonly #emittedWarnings: Once = new Once();

  constructor(
    options: ResolvedOptions,
    context: TransportContext,
    connection: BrokerConnection,
    { books, closed }: OpenOptions<UnsettledDelivery>,
  ) {
    this.context = context;
    this.connection = connection;
    this.#options = options;
    this.#books = books;
    this.#publishWindow = new PublishWindow({
      closed,
      limits: ROUND_LIMITS,
      // To keep order, a failure also fails the later unsent messages of its call and session.
      unitOf: ({ sessionId }) => sessionId,
      send: (queue, batch) => this.#getOrCreatePublisher(queue).send(batch, closed),
      obstacleOf: (queue) => this.#publishers.get(queue)?.retryCause,
    });
  }

  async publish(
    queue: string,
    messages: readonly Outgoing[],
    signal: AbortSignal | undefined,
  ): Promise<readonly PublishOutcome[]> {
    if (
      !acceptsPublishes(queue) &&
      messages.every((message) => this.#tryRestoreInPlace(queue, message))
    ) {
      return messages.map(() => ({ status: "confirmed" }));
    }
    return await this.#publishNative(queue, messages, signal);
  }

  /**
   * A redrive puts back a message that it skips by publishing a verbatim copy to the same entity.
   * If the entity accepts no publishes, the original is flagged to stay there instead. Returns true
   * if the copy's original (`from`) is a snapshot's unsettled delivery, and is now flagged.
   */
  #tryRestoreInPlace(queue: string, { from, verbatim }: Outgoing): boolean {
    if (!verbatim || from?.queue !== queue) return false;
    for (const book of this.#books) {
      const unsettled = book.options.snapshot ? book.handleOf(from) : undefined;
      if (unsettled !== undefined) {
        unsettled.staysInSubQueue = true;
        return true;
      }
    }
    return false;
  }

  /** @param override Supplies the native metadata to inherit, instead of `#nativeMessages`. */
  #publishNative(
    queue: string,
    messages: readonly Outgoing[],
    signal: AbortSignal | undefined,
    override?: Pick<PublishTarget, "original">,
  ): Promise<readonly PublishOutcome[]> {
    const { context } = this;
    // Called only to throw if the entity accepts no publishes.
    this.#getOrCreatePublisher(queue);
    const sessions = hasSessions(this.#options, queue);
    const nativeMessages = messages.map((outgoing) => {
      const original = outgoing.from && this.#nativeMessages.get(outgoing.from);
      return withBuffer(toNative(outgoing, { queue, sessions, context, original, ...override }));
    });
    return this.#publishWindow.publish(queue, nativeMessages, signal);
  }

  #getOrCreatePublisher(queue: string): Publisher {
    const { connection, context } = this;
    let publisher = this.#publishers.get(queue);
    if (publisher === undefined) {
      assertPublishTarget(queue);
      publisher = new Publisher(queue, connection, context);
      this.#publishers.set(queue, publisher);
    }
    return publisher;
  }

  async listen(book: Book<UnsettledDelivery>): Promise<ServiceBusSource> {
    const { connection, context } = this;
    const { queue, options } = book;
    const sessions = hasSessions(this.#options, queue);
    const tracksDeliveryLimit = !options.snapshot && !isSubQueue(queue);
    // Near `MaxDeliveryCount`, the source requeues a message by publishing a copy. It must not if
    // order matters, because the copy would lose the message's position. Nor may it on a topic's
    // subscription, because the copy would reach the topic's other subscriptions.
    const mayReplaceWithCopy = !sessions && !options.ordersKeys && acceptsPublishes(queue);
    const source = new ServiceBusSource(book, {
      connection,
      context,
      sessions,
      mayReplaceWithCopy,
      maxDeliveryCount: () =>
        tracksDeliveryLimit
          ? this.#maxDeliveryCounts.get(queue) ?? DEFAULT_MAX_DELIVERY_COUNT
          : undefined,
      limitLookup: () => this.#startupChecks.get(queue),
      warnOnce: (code, message) => this.#warnOnce(queue, code, message),
      snapshot: options.snapshot
        ? await Snapshot.of(queue, this.#browseWithWarnings(queue), context)
        : undefined,
      nativeMessages: this.#nativeMessages,
      write: (targetQueue, outgoing, original, signal) =>
        this.#publishNative(targetQueue, [outgoing], signal, { original }),
    });
    await source.attach().catch((error) => {
      throw connectionError(`subscribe to '${queue}'`, error);
    });
    const { maxAttempts, deadLetterQueue } = options;
    if (
      deadLetterQueue !== undefined && !this.#startupChecks.has(`records to ${deadLetterQueue}`)
    ) {
      this.#startupChecks.set(
        `records to ${deadLetterQueue}`,
        this.#checkDeadLetterQueue(deadLetterQueue).catch(() => {}),
      );
    }
    if (
      maxAttempts && connection.current && !isSubQueue(queue) && !this.#startupChecks.has(queue)
    ) {
      // Do not wait for this HTTPS request, because a firewall may allow only AMQP.
      this.#startupChecks.set(
        queue,
        checkMaxDeliveryCount(connection.current, context, queue, maxAttempts).then((count) => {
          if (count !== undefined) this.#maxDeliveryCounts.set(queue, count);
        }),
      );
    }
    if (!tracksDeliveryLimit) return source;
    // `mayWait` is true if a rate limit, key, batch or circuit breaker can make messages wait in
    // the worker. `promiseLimited` warns that one of the library's guarantees is weaker here.
    if (options.mayWait && !mayReplaceWithCopy) {
      this.#warnOnce(
        queue,
        "promiseLimited",
        "each worker pause or restart can raise the delivery count of messages prefetched from " +
          `'${queue}'. At MaxDeliveryCount, Service Bus moves a message to ` +
          `'${queue}/$deadletterqueue' even if it never failed. Keep MaxDeliveryCount high to ` +
          "leave room for these extra deliveries",
        "serviceBusDeliveries",
      );
    }
    if (sessions && deadLetterQueue !== undefined) {
      this.#warnOnce(
        queue,
        "promiseLimited",
        "Service Bus might not count a delivery when a worker crashes while holding a session, " +
          `so a message in '${queue}' that crashes its worker can be redelivered forever. ` +
          "Monitor worker restarts to detect such a crash loop",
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
    if (!this.#emittedWarnings.first(`${exception ?? code} ${queue}`)) return;
    this.context.emit({ type: "warning", code, message, ...(exception && { exception }) });
  }

  /**
   * Warns if the dead-letter queue is missing or forbidden. It finds out by attaching the sender
   * early, which needs only the Send right.
   */
  async #checkDeadLetterQueue(queue: string): Promise<void> {
    const errorKind = await this.#getOrCreatePublisher(queue).probe();
    if (errorKind !== "notFound" && errorKind !== "unauthorized") return;
    const fault = errorKind === "notFound"
      ? missingDeadLetterQueueFault(queue)
      : forbiddenDeadLetterQueueFault(queue);
    const message = `${fault.message}; ${fault.cure}`;
    this.context.emit({ type: "warning", code: "noDeadLetterQueue", message });
  }

  /** Peeks, and warns if it may miss messages: partitions are not returned in sequence order. */
  async *#browseWithWarnings(
    queue: string,
    max?: number,
    fromSequence?: bigint,
  ): AsyncGenerator<ReceivedMessage> {
    const warn = (reason: string): void =>
      this.#warnOnce(
        queue,
        "transport",
        `${reason}, so counting, browsing or redriving can miss messages; repeat a redrive until ` +
          "it finds no more messages",
      );
    const onRepeatedPage = (): void =>
      warn(`Service Bus returned the same page of '${queue}' twice`);
    for await (const message of browse(this, queue, max, fromSequence, onRepeatedPage)) {
      if (partitionOf(sequenceOf(message)) > 0n) warn(`'${queue}' is partitioned`);
      yield message;
    }
  }

  async *peek(queue: string, { max = 100, after }: PeekOptions): AsyncIterable<Peeked> {
    const queueBooks = [...this.#books].filter((book) => book.queue === queue);
    const lockedSequences = new Set(
      queueBooks.flatMap((book) => book.handles()).map(({ locked }) => sequenceOf(locked.message)),
    );
    // A cursor is the sequence number of the last message seen. Without one, start at 0.
    const [lastSequence = -1] = after === undefined ? [] : readCursor(queue, after, /^(\d{1,19})$/);
    for await (const message of this.#browseWithWarnings(queue, max, BigInt(lastSequence) + 1n)) {
      const stateIfUnlocked = isReady(message, this.context.clock.now()) ? "ready" : "delayed";
      const state = lockedSequences.has(sequenceOf(message)) ? "inFlight" : stateIfUnlocked;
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
    await Promise.all(this.#startupChecks.values());
  }
}
