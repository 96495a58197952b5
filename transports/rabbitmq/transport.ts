/**
 * The entry point of the RabbitMQ transport. `rabbitmq()` builds a driver for `defineTransport`,
 * which wires together two connections, two `Publisher`s, and a `RabbitmqSource` per subscription.
 *
 * A _book_ is the ledger of one subscription's unsettled deliveries. A _snapshot_ is a tool's
 * subscription to only the messages that a queue had at its start. A _companion_ is an optional
 * store, separate from the broker, that can hold delayed messages.
 *
 * @module
 */

import {
  BabelQueueError,
  type Book,
  type Capabilities,
  defineTransport,
  type Delivery,
  type Driver,
  type OpenOptions,
  type Outgoing,
  outgoingHeaders,
  purposeOf,
  type QueueSize,
  raceAbort,
  type Transport,
  type TransportContext,
  urlAndOptions,
  warnOfTwoLogins,
  warnOfUnusedKeys,
  watchCredentials,
} from "@bq/core/transport";
import { type BindingTimes, Queues } from "./publishing/queues.ts";
import type { RabbitMessage } from "./client.ts";
import { BrokerConnection, dial } from "./connection.ts";
import type { Arrival } from "./receiving/consumer_channel.ts";
import { DELAYS_MS, MAX_DELAY_MS } from "./publishing/delays.ts";
import { countThresholdsOf } from "./receiving/delivery_limit.ts";
import { diagnose } from "./admin/diagnose.ts";
import { connectionError } from "./errors.ts";
import { GuaranteeWarnings } from "./receiving/guarantee_warnings.ts";
import { Management } from "./connecting/management.ts";
import {
  type HeaderTableCache,
  movedProperties,
  newProperties,
  verbatimProperties,
} from "./message.ts";
import { byteLimitFault } from "./publishing/byte_limit.ts";
import { assertName, nameProblemOf } from "./publishing/names.ts";
import { Nodes } from "./connecting/nodes.ts";
import { ReservedHeaderWarning } from "./publishing/omissions.ts";
import {
  describeIgnoredTls,
  formatNodeAddress,
  nodesOf,
  type RabbitmqOptions,
  type ResolvedOptions,
  resolveOptions,
  unusedKeysOf,
  userOf,
} from "./options.ts";
import { fromNative, REWRITE_CHANGES } from "./receiving/original.ts";
import { rabbitmqPolicy } from "./policy.ts";
import { Publication } from "./publishing/publication.ts";
import { Publisher } from "./publisher.ts";
import {
  carriedRoutedTo,
  routedToIfReturning,
  routedToOf,
  withRoutedTo,
} from "./receiving/routed_to.ts";
import { renewToken } from "./connecting/token_renewal.ts";
import { type ConnectionWithQueues, RabbitmqSource, type SourceSetup } from "./subscription.ts";
import { toolSupport } from "./admin/tool_support.ts";
import { QueueLocks } from "./admin/turns.ts";
import { withOptionsOfUrl } from "./connecting/url_keys.ts";

/** The longest delay that `setTimeout` accepts. */
const MAX_TIMER_MS = 2 ** 31 - 1;

/**
 * Creates a RabbitMQ transport.
 *
 * The URL's query can set `queues`, `queue_type`, `delay=queues`, `delay_exchange` and
 * `management_url`. For a cluster, list its hosts: `amqp://user:password@one,two,three/vhost`.
 *
 * @param options A URL, the URLs of the nodes of a cluster, or {@linkcode RabbitmqOptions}.
 * @param more More options, when `options` is a URL. They override its query.
 * @returns The transport, for {@linkcode BabelQueue}.
 * @throws {BabelQueueError} `invalid_option` for an invalid option.
 *
 * @example A worker
 * ```ts ignore
 * import { BabelQueue } from "@bq/core";
 * import { rabbitmq } from "@bq/rabbitmq";
 *
 * const bq = new BabelQueue(rabbitmq("amqp://localhost"), { queue: "orders" });
 * bq.handle("urn:babel:orders:created", (order) => console.log(order.order_id));
 * await bq.run({ concurrency: 100 });
 * ```
 */
export function rabbitmq(
  options?: string | readonly string[] | RabbitmqOptions,
  more?: Omit<RabbitmqOptions, "url">,
): Transport {
  const resolved = resolveOptions(withOptionsOfUrl(urlAndOptions(options, more, {})));
  const { declare, delayExchange } = resolved;
  // Whether any queue is known to reject publishes at its `max-length-bytes`. The options may say
  // so now (`""` stands for any queue), or a subscription learns it from the management API.
  const byteLimit = { isKnown: byteLimitFault("", resolved) !== undefined };
  const driver: Driver<OpenTransport, Arrival> = {
    name: "rabbitmq",
    title: "RabbitMQ",
    capabilities: capabilitiesOf(resolved),
    policy: rabbitmqPolicy({
      brokerDelays: declare !== false || delayExchange !== undefined,
      delayExchange: delayExchange !== undefined,
      // Adjusting the prefetch replaces the consumer. On a queue with a single active consumer,
      // that could make another worker the active one.
      looksAhead: !declaresSingleActive(resolved),
    }),
    checkName: assertName,
    open: (context, openOptions) => connect(resolved, context, openOptions, byteLimit),
    publish(transport, queue, messages, signal) {
      const publications = messages.map((message) => {
        const publication = toPublication(transport, queue, message);
        if (message.from) {
          findSource(transport, message.from)?.ownCopies?.recordPublish(publication);
        }
        return publication;
      });
      return transport.publishes.window.publish(queue, publications, signal);
    },
    listen,
    admin: {
      size: countMessages,
      ...(resolved.management && { queues: listQueues }),
      async diagnose({ publishing: { broker, queues }, management }, request) {
        await broker.open();
        const { giveUpAt: giveUpCount } = countThresholdsOf(resolved, broker.connection);
        // Ignoring the option `arguments` yields the broker's default delivery limit.
        const { limit } = countThresholdsOf({ ...resolved, declare: undefined }, broker.connection);
        const counts = { giveUpAt: giveUpCount, defaultLimit: limit };
        return await diagnose({ admin: queues, management, options: resolved, counts }, request);
      },
    },
    async close({ publishes, replacementPublisher, publishing, receiving }, signal) {
      publishes.close();
      replacementPublisher.close();
      await Promise.all([publishing.broker.close(signal), receiving.broker.close(signal)]);
    },
  };
  return defineTransport(driver, (useTransport) => ({
    forCompanion: {
      checkName: (queue: string) => assertName(queue),
      // The delay queues have fixed delays, so any other delay is rounded up to the next one.
      ...(resolved.delayQueues &&
        { publishDelayOf: () => ({ kind: "tiers" as const, tiersMs: DELAYS_MS }) }),
      // The companion keeps every retry whose delay is below this step. A queue at its byte limit
      // would stall a delay queue for minutes, so `Infinity` sends all delayed retries there.
      get delayStepMs(): number {
        return byteLimit.isKnown ? Infinity : 0;
      },
    },
    // Describes browsing, which RabbitMQ supports only by receiving messages and putting them back.
    forLooks: {
      rewriteChanges: REWRITE_CHANGES,
      caution: "On RabbitMQ 3, a quorum queue may reorder dead letters that are put back.",
      countHidesInFlight: true as const,
      takeTurn: (queue: string, signal: AbortSignal) =>
        useTransport(`browse '${queue}'`, queue).turns.take(queue, signal),
    },
    forTools: toolSupport(resolved, () => useTransport("inspect the queues").publishing.queues),
  }));
}

/** The state of a connected transport, which the driver's methods receive. */
interface OpenTransport extends SourceSetup {
  /**
   * A broker that is short of memory stops reading from connections that publish, so
   * acknowledgements use the separate `receiving` connection.
   */
  readonly publishing: ConnectionWithQueues;
  /** Sends the user's publishes. Retries and dead letters bypass its backlog on another channel. */
  readonly publishes: Publisher;
  readonly books: ReadonlySet<Book<Arrival>>;
  readonly sources: WeakMap<Book<Arrival>, RabbitmqSource>;
  readonly knownHeaders: HeaderTableCache;
  /** Warns of headers that a publish drops because their names are reserved. */
  readonly omissions: ReservedHeaderWarning;
  /** The per-queue locks that keep two tools from browsing a queue concurrently. */
  readonly turns: QueueLocks;
  readonly management: Management | undefined;
}

function capabilitiesOf({ delayExchange, delayQueues }: ResolvedOptions): Capabilities {
  const reason = "delayed publishes need the 'delay' option, such as `delay: \"queues\"`";
  return {
    headers: true,
    publishDelay: delayExchange !== undefined || delayQueues
      ? { kind: "native", maxMs: MAX_DELAY_MS }
      : { kind: "none", why: reason },
    order: "queue",
    keys: false,
    nativeCount: false,
    versionGate: false,
    leases: false,
    peek: false,
    peekReceives: true,
    size: true,
  };
}

/** Opens the publishing connection. The receiving connection opens with the first subscription. */
async function connect(
  options: ResolvedOptions,
  context: TransportContext,
  { signal, closed, books }: OpenOptions<Arrival>,
  byteLimit: OpenTransport["byteLimit"],
): Promise<OpenTransport> {
  warnOfUnusedKeys(unusedKeysOf(options), context);
  warnOfTwoLogins(options.credentials, options.url, context);
  const ignoredTls = describeIgnoredTls(options);
  if (ignoredTls) throw new BabelQueueError("invalid_option", `Cannot connect: ${ignoredTls}`);
  const guaranteeWarnings = new GuaranteeWarnings(context);
  const [publishing, receiving] = createConnections(options, context, guaranteeWarnings, closed);
  try {
    await raceAbort(publishing.broker.open(), signal);
  } catch (error) {
    void publishing.broker.close(signal);
    throw connectionError("connect to RabbitMQ", error);
  }
  const publisherSetup = { ...publishing, context, closed, maxUnconfirmed: options.maxUnconfirmed };
  return {
    context,
    options,
    publishing,
    receiving,
    publishes: new Publisher(publisherSetup),
    replacementPublisher: new Publisher(publisherSetup),
    books,
    sources: new WeakMap(),
    guaranteeWarnings,
    byteLimit,
    knownHeaders: new Map(),
    omissions: new ReservedHeaderWarning(context),
    turns: new QueueLocks(receiving.broker, context),
    management: options.management && new Management(options, context, closed),
  };
}

/**
 * Creates the publishing and the receiving connection. `connected` is emitted only while neither is
 * down. If the user supplies a connection, it serves as both.
 */
function createConnections(
  options: ResolvedOptions,
  context: TransportContext,
  guaranteeWarnings: GuaranteeWarnings,
  closed: AbortSignal,
): [ConnectionWithQueues, ConnectionWithQueues] {
  const { clock, random, emit } = context;
  const credentials = watchCredentials(options.credentials, context);
  const lostConnections = new Set<BrokerConnection>();
  const bindingTimes: BindingTimes = new Map();
  const addresses = nodesOf(options);
  const renewalSetup = { credentials, timeoutMs: options.connectTimeoutMs, context, closed };
  const nodes = new Nodes({
    nodes: addresses,
    dial: (node, signal) =>
      dial(
        { ...options, credentials },
        node,
        signal,
        (connection, password) => void renewToken(connection, password, renewalSetup),
      ),
    timeoutMs: options.connectTimeoutMs,
    clock,
    random,
  });
  const warn = (message: string): void => emit({ type: "warning", code: "delayFallback", message });
  let hasConnected = false;
  const createConnection = (): ConnectionWithQueues => {
    const broker: BrokerConnection = new BrokerConnection({
      dial: (signal) => nodes.dial(signal),
      dialTimeoutMs: Math.min(options.connectTimeoutMs * addresses.length, MAX_TIMER_MS),
      peer: addresses.map(formatNodeAddress).join(", "),
      mayRelogin: () => typeof credentials === "function" && hasConnected,
      given: options.client,
      clock,
      random,
      changed(isUp, error) {
        if (!isUp) {
          lostConnections.add(broker);
          if (error) {
            queues.justDeclared().forEach((queue) => guaranteeWarnings.lostAfterDeclaring(queue));
          }
          return emit({ type: "disconnected", ...(error ? { error } : {}) });
        }
        hasConnected = true;
        lostConnections.delete(broker);
        if (lostConnections.size === 0) emit({ type: "connected" });
      },
      blocked(reason) {
        const message = `the broker is blocking publishes: ${reason}`;
        emit({ type: "warning", code: "blocked", message });
      },
    });
    const queues = new Queues(broker, options, clock, bindingTimes, warn);
    return { broker, queues };
  };
  const publishing = createConnection();
  return [publishing, options.client === undefined ? createConnection() : publishing];
}

function toPublication(transport: OpenTransport, queue: string, message: Outgoing): Publication {
  const { options, books, knownHeaders } = transport;
  const { body, canonical, delayMs = 0, from, headers, native, verbatim } = message;
  if (!message.imported) transport.omissions.check(queue, message);
  // The AMQP message that this one derives from: an import brings its exported properties in
  // `native`, and a redrive names an unsettled delivery in `from`. A new message has neither.
  const origin = native === undefined ? from && findOrigin(books, from) : fromNative(native);
  const properties = origin === undefined
    ? newProperties(body, outgoingHeaders(message), knownHeaders, canonical)
    : verbatim
    ? verbatimProperties(origin, userOf(options))
    : movedProperties(origin, body, headers, userOf(options));
  const routedTo = findRoutedQueue(queue, message, origin);
  const draft = { place: { queue, delayMs }, body, properties: withRoutedTo(properties, routedTo) };
  return new Publication(draft, origin !== undefined, options.delayExchange);
}

/**
 * Returns the queue to which an exchange once routed a message that is being imported, put back,
 * moved, or released by the companion (`timer`). A later dead letter names that queue, so that a
 * redrive sends the message there. See `receiving/routed_to.ts`.
 */
function findRoutedQueue(
  target: string,
  message: Outgoing,
  origin: RabbitMessage | Pick<RabbitMessage, "properties"> | undefined,
): string | undefined {
  switch (purposeOf(target, message)) {
    case "new":
      return undefined;
    case "timer":
    case "import":
      return carriedRoutedTo(origin ? origin.properties.headers : message.headers);
    case "deadLetter":
    case "putBack":
    case "move": {
      const { from, verbatim } = message;
      // Only an unsettled delivery has the `fields` that show its route.
      if (!from || !origin || !("fields" in origin)) {
        return from?.routedTo ?? carriedRoutedTo(from?.headers);
      }
      if (verbatim) return routedToOf(from.queue, origin);
      return from.routedTo ?? routedToIfReturning(target, origin);
    }
  }
}

/** Returns the original AMQP message of an unsettled delivery. */
function findOrigin(books: OpenTransport["books"], delivery: Delivery): RabbitMessage | undefined {
  return [...books].map((book) => book.handleOf(delivery)).find(Boolean)?.message;
}

/** Returns the source of an unsettled delivery. */
function findSource(
  { books, sources }: OpenTransport,
  delivery: Delivery,
): RabbitmqSource | undefined {
  const owner = [...books].find((book) => book.handleOf(delivery) !== undefined);
  return owner && sources.get(owner);
}

function declaresSingleActive({ declare }: ResolvedOptions): boolean {
  return typeof declare === "object" && Boolean(declare.arguments["x-single-active-consumer"]);
}

/** Queue settings with which cancelling a consumer may delete the queue or switch its worker. */
const CANCEL_SENSITIVE_SETTING = /^(durable|auto_delete|x-single-active-consumer)$/;

async function listen(transport: OpenTransport, book: Book<Arrival>): Promise<RabbitmqSource> {
  const { receiving, books, sources } = transport;
  const { queue, options: { snapshot, fair, prefetch, concurrency, deadLetterQueue } } = book;
  await receiving.broker.open();
  for (const otherBook of books) {
    if (otherBook.queue !== queue || !otherBook.stopped.aborted) continue;
    // A stopped subscription must requeue its buffer first, or newer messages would overtake it.
    await sources.get(otherBook)?.requeueBuffer();
  }
  const reportedLimit = snapshot ? await transport.management?.deliveryLimit(queue) : undefined;
  const snapshotSize = snapshot ? await countReady(receiving, queue) : undefined;
  const unusualSetting = snapshot ? undefined : await receiving.queues.differenceOf(queue);
  if (unusualSetting !== undefined) {
    transport.guaranteeWarnings.warnIfTransient(queue, unusualSetting);
  }
  // `prefetch` differs from `concurrency` only if the user has fixed it. Fair scheduling raises
  // even a fixed prefetch, and that replaces the consumer.
  const overridesPrefetch = fair && prefetch !== concurrency &&
    transport.options.receive === "consume";
  if (overridesPrefetch && !snapshot && !receiving.queues.isChecked(queue)) {
    transport.guaranteeWarnings.warnOfPrefetchOverride(queue);
  }
  const source = new RabbitmqSource(book, transport, {
    maxDeliveries: snapshotSize,
    reportedLimit,
    hasFixedPrefetch: CANCEL_SENSITIVE_SETTING.test(unusualSetting ?? ""),
    isSingleActive: declaresSingleActive(transport.options) ||
      unusualSetting === "x-single-active-consumer",
  });
  sources.set(book, source);
  await source.consumer.open();
  // With `queues: "leave"`, the transport does not even check a queue.
  const mayRenew = deadLetterQueue !== undefined && transport.options.declare !== false &&
    nameProblemOf(deadLetterQueue) === undefined;
  if (mayRenew) void receiving.queues.renewals.keepRenewing(deadLetterQueue, book.stopped);
  return source;
}

async function countReady(
  { broker, queues }: ConnectionWithQueues,
  queue: string,
): Promise<number> {
  try {
    await queues.prepare({ queue });
    return await queues.count(queue);
  } catch (error) {
    const cause = broker.connection === undefined ? broker.outageError : error;
    throw connectionError(`count '${queue}'`, cause);
  }
}

/**
 * Counts a queue's messages. AMQP has no count of unacknowledged messages, so `inFlight` covers
 * only this transport, unless the management API reports the total. Messages that are buffered
 * here, and have not reached the worker, count as `ready`.
 *
 * @param reportGaps Also report which counts are `unknown`, and whether the queue is `missing`.
 * @param isCheap Skip the delay queues, and only rarely query a missing queue that is not in use.
 */
async function countMessages(
  transport: OpenTransport,
  queue: string,
  reportGaps?: boolean,
  isCheap?: boolean,
): Promise<QueueSize> {
  const { publishing: { broker, queues }, receiving, books, sources, management, options } =
    transport;
  try {
    await broker.open();
    const isInUse = queues.isPrepared({ queue }) || receiving.queues.isPrepared({ queue });
    const [state, delayCounts] = await Promise.all([
      isCheap && !isInUse ? queues.describeSparingly(queue) : queues.describe(queue),
      isCheap || options.delayExchange !== undefined ? [undefined] : queues.countDelayed(queue),
    ]);
    const delayed = delayCounts.reduce((sum: number, count = 0) => sum + count, 0);
    const counts = { ready: state?.ready ?? 0, delayed, inFlight: 0 };
    let buffered = 0;
    for (const book of books) {
      const consumer = book.queue === queue ? sources.get(book)?.consumer : undefined;
      buffered += consumer?.buffered ?? 0;
      counts.inFlight += consumer?.inFlight ?? 0;
    }
    counts.ready += buffered;
    if (!reportGaps) return counts;
    if (state === undefined && buffered === 0) return { ...counts, missing: true };
    const unknown: ("delayed" | "inFlight")[] = delayCounts.includes(undefined) ? ["delayed"] : [];
    const unacked = await management?.unacknowledged(queue);
    if (unacked === undefined) unknown.push("inFlight");
    else counts.inFlight = Math.max(counts.inFlight, unacked - buffered);
    const limitation =
      "messages delayed in RabbitMQ are not included, because counting them is expensive";
    return { ...counts, unknown, ...(isCheap && { limitation }) };
  } catch (error) {
    throw connectionError(`count '${queue}'`, broker.resolveRootCause(error));
  }
}

/** Lists the queues, except delay queues, exclusive queues and the broker's `amq.*` queues. */
async function* listQueues(
  { management }: OpenTransport,
  signal: AbortSignal | undefined,
): AsyncGenerator<string> {
  for await (const { name, exclusive } of management!.queues(signal)) {
    if (!exclusive && !/^amq\.|\.delay\.\d+$/.test(name)) yield name;
  }
}
