/**
 * Defines `pulsar()`, the Apache Pulsar transport. This file only wires the parts into a `Driver`:
 * `publisher.ts` publishes, `subscription.ts` receives and settles, and `clients/backlog.ts`
 * counts and browses messages.
 *
 * @module
 */

import {
  type Book,
  BoundedMap,
  type Capabilities,
  defineTransport,
  type Delivery,
  type Driver,
  type DriverAdmin,
  mayOutliveGroup,
  Once,
  type Peeked,
  type PeekOptions,
  purposeOf,
  type QueueSize,
  raceAbort,
  type SizeOptions,
  sleep,
  type Transport,
  type TransportContext,
  urlAndOptions,
} from "@bq/core/transport";
import { Admin } from "./clients/admin_api.ts";
import { ExpiryWarnings } from "./clients/expiry_warnings.ts";
import { type AcknowledgedIndexes, MAX_BATCHES } from "./receiving/batches.ts";
import { KEEPS_PROCESS_ALIVE_WARNING, loadClient, type OwnedClient } from "./clients/load.ts";
import { NativeAdapter } from "./clients/native.ts";
import { WebSocketAdapter } from "./clients/websocket.ts";
import { Connections } from "./connection.ts";
import { CrashNotes } from "./receiving/crash_notes.ts";
import { Backlog, cheapSize } from "./clients/backlog.ts";
import { diagnose } from "./admin/diagnose.ts";
import { publishRedriven } from "./admin/redrive_targets.ts";
import { CONFLICT, connectionError, statusOf } from "./errors.ts";
import { QueueWarnings } from "./receiving/queue_warnings.ts";
import {
  type Arrival,
  type PulsarReceived,
  restoreExportedMessage,
  toDerivedMessage,
  toMessage,
} from "./message.ts";
import {
  findTlsWarning,
  type PulsarOptions,
  type ResolvedOptions,
  resolveOptions,
} from "./options.ts";
import { OtherSubscriptions } from "./receiving/other_subscriptions.ts";
import { isShared, pulsarPolicy } from "./policy.ts";
import { Policies } from "./admin/policy_faults.ts";
import { Publisher } from "./publisher.ts";
import { parsePeekCursor } from "./clients/reader.ts";
import { watchStuckKeys } from "./receiving/stuck_keys.ts";
import { PulsarSource } from "./subscription.ts";
import { markPrefixOf, toolSupport } from "./admin/tool_support.ts";
import { Topic } from "./connecting/topics.ts";
import { withOptionsOfUrl } from "./connecting/url_keys.ts";

/** The transport that {@linkcode pulsar} returns. It can browse and count its queues. */
export interface PulsarTransport extends Transport {
  /**
   * Browses the subscription's backlog without acknowledging anything. Messages in flight appear as
   * ready.
   *
   * @throws {BabelQueueError} `unsupported` if the broker's admin API refuses the request.
   */
  peek(queue: string, options?: PeekOptions): AsyncIterable<Peeked>;
  /**
   * Counts the subscription's backlog. A batch sent by another publisher counts as one message,
   * unless you pass `{ gaps: true }`, as `bq stats` does.
   *
   * @throws {BabelQueueError} `unsupported` if the broker's admin API refuses the request.
   */
  size(queue: string, options?: SizeOptions): Promise<QueueSize>;
}

/**
 * Creates a transport for Apache Pulsar.
 *
 * The URL's query accepts `tenant`, `namespace`, `prefix`, `subscription`,
 * `subscription_type`, `admin_url` and `token`.
 *
 * A publish is blocked while its topic is at `maxProducers`, or at a backlog quota with
 * `producer_request_hold`.
 *
 * @param options The URL of the WebSocket service, a `pulsar://` URL for npm's `pulsar-client`, or
 *   {@linkcode PulsarOptions}.
 * @param more Further options, if `options` is a URL. They override the URL's query.
 * @returns The transport, for {@linkcode BabelQueue}.
 * @throws {BabelQueueError} `invalid_option` for an invalid option.
 *
 * @example A worker
 * ```ts ignore
 * import { BabelQueue } from "@bq/core";
 * import { pulsar } from "@bq/pulsar";
 *
 * const transport = pulsar("ws://localhost:8080");
 * const bq = new BabelQueue(transport, { queue: "orders" });
 * bq.handle("urn:babel:orders:created", (order) => console.log(order.order_id));
 * await bq.run({ concurrency: 10 });
 * ```
 */
export function pulsar(
  options?: string | PulsarOptions,
  more?: Omit<PulsarOptions, "url">,
): PulsarTransport {
  const userOptions = withOptionsOfUrl(urlAndOptions(options, more, {}));
  const resolved = resolveOptions(userOptions);
  const driver: Driver<OpenTransport, Arrival> = {
    name: "pulsar",
    title: "Pulsar",
    capabilities: describeCapabilities(resolved),
    policy: pulsarPolicy({ subscriptionType: resolved.subscriptionType }),
    // The _companion_ is the optional store that holds delayed messages and jobs for the broker.
    // `copyFor` returns the tag that restricts a message to this transport's subscription.
    forCompanion: {
      prefix: `persistent://${resolved.tenant}/${resolved.namespace}/${resolved.prefix}`,
      fullNameOf: (queue) => Topic.of(queue, resolved).name,
      copyFor: (queue) => markPrefixOf(queue, resolved) + resolved.subscription,
    },
    checkName: (queue) => void Topic.of(queue, resolved),
    open: (context, { signal, closed }) => connect(resolved, context, signal, closed),
    publish({ admin, connections, publisher, receivedByDelivery }, queue, messages, signal) {
      const pulsarMessages = messages.map((message) => {
        // A message derived from an export or a delivery inherits the original's properties.
        const original = restoreExportedMessage(message) ??
          (message.from && receivedByDelivery.get(message.from));
        return original
          ? toDerivedMessage(message, original, markPrefixOf(queue, resolved))
          : toMessage(message);
      });
      const isRedrive = messages.some((message) => mayOutliveGroup(purposeOf(queue, message)));
      if (!isRedrive) return publisher.publish(queue, pulsarMessages, signal);
      const setup = { admin, publisher, options: resolved, clock: connections.context.clock };
      return publishRedriven(setup, queue, pulsarMessages, signal);
    },
    listen,
    admin: createDriverAdmin(resolved),
    async close({ publisher, ownedClient: own, crashNotes, connections: { context } }, signal) {
      const notesClosed = [...crashNotes.values()].map((notes) => notes.close(signal));
      await publisher.close(signal);
      await Promise.all(notesClosed);
      await closeOwnedClient(own, context, signal);
    },
  };
  return defineTransport(driver, (requireOpen) => ({
    // A warning for the operator: what a message loses when a tool receives and republishes it.
    forLooks: {
      rewriteChanges:
        "A republished message keeps its properties and key, but gets a new message id, publish " +
        "time and redelivery count, and loses its event time and ordering key.",
    },
    forTools: toolSupport(
      resolved,
      userOptions.subscription === undefined,
      () => requireOpen("inspect the topics").admin,
    ),
  })) as PulsarTransport;
}

const CLIENT_CLOSE_TIMEOUT_MS = 1_000;

/** The state of an open transport. Its maps and sets are keyed by queue name. */
interface OpenTransport {
  readonly connections: Connections;
  readonly publisher: Publisher;
  readonly admin: Admin;
  readonly backlog: Backlog;
  readonly expiryWarnings: ExpiryWarnings;
  /** The native client that the transport created for a `pulsar://` URL, and must close. */
  readonly ownedClient: OwnedClient | undefined;
  /** The Pulsar message of each delivery. A publish with `from: delivery` inherits from it. */
  readonly receivedByDelivery: WeakMap<Delivery, PulsarReceived>;
  /**
   * Pulsar redelivers a producer's batch whole unless all of it is acknowledged. These are the
   * messages of such batches that are already settled, so that a later consumer can skip them.
   */
  readonly settledMembers: Map<string, AcknowledgedIndexes>;
  /** Counts worker crashes, which Pulsar does not do itself. */
  readonly crashNotes: Map<string, CrashNotes>;
  /** The name prefix of the consumer that closed last. Its successor may wait until it is gone. */
  readonly lastClosed: Map<string, string>;
  /** The queues whose partition count is not polled: they have none, or it cannot be read. */
  readonly unpartitioned: Set<string>;
  /** The queues whose policies were checked. Resubscribing, as after a pause, skips the check. */
  readonly policyCheckedQueues: Set<string>;
  readonly otherSubscriptions: OtherSubscriptions;
  /** The warnings already emitted for each queue. */
  readonly warned: Once;
  readonly closed: AbortSignal;
}

function describeCapabilities({ subscriptionType, adminUrl }: ResolvedOptions): Capabilities {
  return Object.freeze({
    headers: true,
    publishDelay: Object.freeze(
      isShared(subscriptionType) ? { kind: "native" } : {
        kind: "none",
        why: "only Shared and KeyShared subscriptions can delay messages, but the option " +
          `'subscriptionType' is ${subscriptionType}`,
      },
    ),
    order: subscriptionType === "Shared" ? "none" : "key",
    keys: true,
    nativeCount: true,
    versionGate: true,
    leases: false,
    peek: adminUrl !== undefined,
    size: adminUrl !== undefined,
  });
}

/** Opens the transport. `signal` cancels this call; `closed` aborts when the transport closes. */
async function connect(
  options: ResolvedOptions,
  context: TransportContext,
  signal: AbortSignal,
  closed: AbortSignal,
): Promise<OpenTransport> {
  const tlsWarning = findTlsWarning(options);
  if (tlsWarning) context.emit({ type: "warning", code: "setting", message: tlsWarning });
  const expiryWarnings = new ExpiryWarnings(context, options.subscription);
  const admin = new Admin(options, context.clock, closed, expiryWarnings);
  const backlog = new Backlog(
    admin,
    { options, clock: context.clock, signal: closed },
    (message) => context.emit({ type: "warning", code: "transport", message }),
  );
  const ownedClient = options.serviceUrl === undefined
    ? undefined
    : await loadClient(options, signal);
  if (ownedClient !== undefined && typeof options.credentials === "function") {
    context.emit({ type: "warning", code: "setting", message: KEEPS_PROCESS_ALIVE_WARNING });
  }
  const client = ownedClient ?? options.client;
  const adapter = client === undefined
    ? new WebSocketAdapter(options, context, admin)
    : new NativeAdapter(client, admin, context);
  const connections = new Connections(adapter, options, context);
  try {
    await connections.probe(signal);
  } catch (error) {
    await closeOwnedClient(ownedClient, context, signal);
    throw error;
  }
  context.emit({ type: "connected" });
  const publisher = new Publisher(connections, admin, closed);
  return {
    connections,
    publisher,
    admin,
    backlog,
    expiryWarnings,
    ownedClient,
    closed,
    receivedByDelivery: new WeakMap(),
    settledMembers: new Map(),
    crashNotes: new Map(),
    lastClosed: new Map(),
    unpartitioned: new Set(),
    policyCheckedQueues: new Set(),
    otherSubscriptions: new OtherSubscriptions(admin, context),
    warned: new Once(),
  };
}

async function closeOwnedClient(
  ownedClient: OwnedClient | undefined,
  { clock }: TransportContext,
  signal: AbortSignal,
): Promise<void> {
  if (ownedClient !== undefined) {
    await sleep(clock, CLIENT_CLOSE_TIMEOUT_MS, raceAbort(ownedClient.close(), signal));
  }
}

/** Subscribes to a queue. `book` has the subscriber's options and tracks unsettled deliveries. */
async function listen(transport: OpenTransport, book: Book<Arrival>): Promise<PulsarSource> {
  const { connections: { options, context }, publisher, admin, backlog } = transport;
  const topic = Topic.of(book.queue, options);
  // A fair worker, which shares its handlers evenly among tenants, republishes waiting messages.
  // The topic's other subscriptions would receive those again, so check that there are none.
  if (book.options.fair && options.adminUrl !== undefined) {
    await transport.otherSubscriptions.check(book.queue, topic, book.ended);
  }
  const countReady = async (): Promise<number> => (await backlog.size(topic)).ready;
  const settledMembers = transport.settledMembers.get(book.queue) ?? new BoundedMap(MAX_BATCHES);
  transport.settledMembers.set(book.queue, settledMembers);
  const notes = transport.crashNotes.get(book.queue) ??
    new CrashNotes(options, topic, context, transport.expiryWarnings);
  transport.crashNotes.set(book.queue, notes);
  publisher.subscriptionChecks.skip(book.queue);
  // A _snapshot_ subscriber, such as a redrive, receives only as many messages as are ready now.
  const snapshotSize = book.options.snapshot ? await countReady() : Infinity;
  const warnings = new QueueWarnings(book.queue, context, transport.warned);
  const setup = { ...transport, settledMembers, notes, size: snapshotSize, countReady, warnings };
  const source = new PulsarSource(book, setup);
  try {
    await source.open();
    const faults = transport.policyCheckedQueues.has(book.queue)
      ? []
      : await new Policies(admin).workerFaults(topic, options.subscriptionType);
    for (const { message } of faults) context.emit({ type: "warning", code: "retention", message });
    transport.policyCheckedQueues.add(book.queue);
    // Enter the worker's name in the crash notes, by which other workers detect its crash.
    source.join();
    if (options.subscriptionType === "KeyShared") void watchStuckKeys(book, topic, setup);
    return source;
  } catch (error) {
    await source.close();
    if (statusOf(error) !== CONFLICT) throw error;
    // A 409 is temporary if another worker has the Exclusive subscription, so this worker retries.
    // But if the existing consumers use another subscription type, it is a fatal misconfiguration.
    const activeType = await admin.activeType(topic).catch(() => undefined);
    if (activeType === undefined || activeType === options.subscriptionType) throw error;
    const reason =
      `the subscription '${options.subscription}' already has consumers of type ${activeType}, ` +
      `but the option 'subscriptionType' is ${options.subscriptionType}`;
    throw connectionError(`subscribe to '${book.queue}'`, new Error(reason), /* isFatal */ true);
  }
}

function createDriverAdmin(options: ResolvedOptions): DriverAdmin<OpenTransport> {
  return {
    size: ({ admin, backlog }, queue, reportGaps, useStatsOnly) =>
      useStatsOnly
        ? cheapSize(admin, Topic.of(queue, options))
        : backlog.size(Topic.of(queue, options), reportGaps),
    peek({ backlog }, queue, { max = 100, after }) {
      const cursor = after === undefined ? undefined : parsePeekCursor(queue, after);
      return backlog.peek(Topic.of(queue, options), max, cursor);
    },
    async *queues({ admin }, signal) {
      const { prefix } = options;
      for (const name of (await raceAbort(admin.topics(), signal)).names) {
        const localName = name.slice(name.lastIndexOf("/") + 1);
        // The broker's system topics begin with two underscores.
        if (localName.startsWith(prefix) && localName !== prefix && !localName.startsWith("__")) {
          yield localName.slice(prefix.length);
        }
      }
    },
    diagnose: ({ admin, connections: { context: { clock } }, closed }, request) =>
      diagnose({ admin, options, clock, closing: closed }, request),
  };
}
