/**
 * The driver for Apache Pulsar. It ties publishing, subscriptions and the HTTP interface together.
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
  firstOf,
  Once,
  optionsOfUrl,
  type Peeked,
  type PeekOptions,
  type QueueSize,
  type SizeOptions,
  sleep,
  type Transport,
  type TransportContext,
  urlAndOptions,
} from "@bq/core/transport";
import { Admin } from "./clients/admin_api.ts";
import { ExpiryWarnings } from "./clients/expiry_warnings.ts";
import { MAX_BATCHES, type SettledMembers } from "./receiving/batches.ts";
import { KEEPS_PROCESS, loadClient, type OwnClient } from "./clients/load.ts";
import { NativeAdapter } from "./clients/native.ts";
import { WebSocketAdapter } from "./clients/websocket.ts";
import { Connections } from "./connection.ts";
import { CrashNotes } from "./receiving/crash_notes.ts";
import { diagnose } from "./admin/diagnose.ts";
import { CONFLICT, connectionError, statusOf } from "./errors.ts";
import { QueueWarnings } from "./receiving/queue_warnings.ts";
import { type Arrival, continued, fromNative, type PulsarReceived, toMessage } from "./message.ts";
import {
  type PulsarOptions,
  type ResolvedOptions,
  resolveOptions,
  tlsWarningOf,
} from "./options.ts";
import { OtherSubscriptions } from "./receiving/other_subscriptions.ts";
import { isShared, pulsarPolicy } from "./policy.ts";
import { Policies } from "./admin/policy_faults.ts";
import { Publisher } from "./publisher.ts";
import { cursorOf } from "./clients/reader.ts";
import { watchStuckKeys } from "./receiving/stuck_keys.ts";
import { PulsarSource } from "./subscription.ts";
import { markStartOf, toolSupport } from "./admin/tool_support.ts";
import { Topic } from "./connecting/topics.ts";
import { withOptionsOfUrl } from "./connecting/url_keys.ts";

/** The transport made by {@linkcode pulsar}: it can browse and count its queues. */
export interface PulsarTransport extends Transport {
  /**
   * Browses the backlog of the subscription and acknowledges nothing. Messages in flight appear as
   * ready.
   *
   * @throws {BabelQueueError} `unsupported` where the broker's HTTP interface refuses it.
   */
  peek(queue: string, options?: PeekOptions): AsyncIterable<Peeked>;
  /**
   * Counts the backlog of the subscription. A batch of another publisher counts as one.
   *
   * @throws {BabelQueueError} `unsupported` where the broker's HTTP interface refuses it.
   */
  size(queue: string, options?: SizeOptions | number): Promise<QueueSize>;
}

/**
 * Makes a transport on Apache Pulsar.
 *
 * The query of the URL takes `tenant`, `namespace`, `prefix`, `subscription`,
 * `subscription_type`, `admin_url` and `token`.
 *
 * @param options The URL of the WebSocket service, a `pulsar://` URL for npm's `pulsar-client`, or {@linkcode PulsarOptions}.
 * @param more More options, when `options` is a URL. They override its query.
 * @returns The transport, for {@linkcode BabelQueue}.
 * @throws {BabelQueueError} `invalid_option` for an invalid option.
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
export function pulsar(
  options: string | PulsarOptions = {},
  more?: Omit<PulsarOptions, "url"> | number,
): PulsarTransport {
  const named = withOptionsOfUrl(urlAndOptions(options, more));
  const resolved = resolveOptions(named);
  const driver: Driver<Open, Arrival> = {
    name: "pulsar",
    title: "Pulsar",
    capabilities: capabilitiesOf(resolved),
    policy: pulsarPolicy({ subscriptionType: resolved.subscriptionType }),
    forCompanion: {
      prefix: `persistent://${resolved.tenant}/${resolved.namespace}/${resolved.prefix}`,
      fullNameOf: (queue) => Topic.of(queue, resolved).name,
      copyFor: (queue) => markStartOf(queue, resolved) + resolved.subscription,
    },
    checkName: (queue) => void Topic.of(queue, resolved),
    open: (context, { signal, closed }) => connect(resolved, context, signal, closed),
    publish({ publisher, receivedByDelivery }, queue, messages, signal) {
      const written = messages.map((one) => {
        const received = fromNative(one) ?? (one.from && receivedByDelivery.get(one.from));
        return received ? continued(one, received, markStartOf(queue, resolved)) : toMessage(one);
      });
      return publisher.publish(queue, written, signal);
    },
    listen,
    admin: adminOf(resolved),
    async close({ publisher, own, crashNotes, connections: { context } }, signal) {
      const left = [...crashNotes.values()].map((notes) => notes.close(signal));
      await publisher.close(signal);
      await Promise.all(left);
      await closeClient(own, context, signal);
    },
  };
  return defineTransport(driver, (use) => ({
    forLooks: {
      rewriteChanges:
        "A copy keeps its properties and its key, but has a new message id, publish time and " +
        "redelivery count, and no event time or ordering key.",
    },
    forTools: toolSupport(
      resolved,
      named.subscription === undefined,
      () => use("inspect the topics").admin,
    ),
  })) as PulsarTransport;
}

/** Longest wait for the close of a native client, in milliseconds. */
const CLIENT_CLOSE_TIMEOUT_MS = 1_000;

/** The parts of an open transport. */
interface Open {
  readonly connections: Connections;
  readonly publisher: Publisher;
  readonly admin: Admin;
  readonly expiryWarnings: ExpiryWarnings;
  /** The client of a `pulsar://` URL. */
  readonly own: OwnClient | undefined;
  /** The native message of each delivery, for a publish that continues it. */
  readonly receivedByDelivery: WeakMap<Delivery, PulsarReceived>;
  /** By queue. With it a later subscription skips what an earlier one has settled of a batch. */
  readonly settledMembers: Map<string, SettledMembers>;
  /** By queue. */
  readonly crashNotes: Map<string, CrashNotes>;
  readonly lastClosed: Map<string, string>;
  readonly unpartitioned: Set<string>;
  /** The queues whose retention was checked. A worker subscribes again after each pause. */
  readonly checked: Set<string>;
  readonly otherSubscriptions: OtherSubscriptions;
  /** The warnings that were emitted, each with its queue. */
  readonly warned: Once;
  readonly closed: AbortSignal;
}

function capabilitiesOf({ subscriptionType, adminUrl }: ResolvedOptions): Capabilities {
  return Object.freeze({
    headers: true,
    publishDelay: Object.freeze(
      isShared(subscriptionType) ? { kind: "native" } : {
        kind: "none",
        why: `a subscription of type ${subscriptionType} cannot delay messages; Shared and ` +
          "KeyShared can (option 'subscriptionType')",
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

async function connect(
  options: ResolvedOptions,
  context: TransportContext,
  signal: AbortSignal,
  closed: AbortSignal,
): Promise<Open> {
  const tlsWarning = tlsWarningOf(options);
  if (tlsWarning) context.emit({ type: "warning", code: "setting", message: tlsWarning });
  const expiryWarnings = new ExpiryWarnings(context, options.subscription);
  const admin = new Admin(
    options,
    context.clock,
    closed,
    (message) => context.emit({ type: "warning", code: "transport", message }),
    expiryWarnings,
  );
  const own = options.serviceUrl === undefined ? undefined : await loadClient(options, signal);
  if (own !== undefined && typeof options.credentials === "function") {
    context.emit({ type: "warning", code: "setting", message: KEEPS_PROCESS });
  }
  const client = own ?? options.client;
  const adapter = client === undefined
    ? new WebSocketAdapter(options, context, admin)
    : new NativeAdapter(client, admin, context);
  const connections = new Connections(adapter, options, context);
  try {
    await connections.probe(signal);
  } catch (error) {
    await closeClient(own, context, signal);
    throw error;
  }
  context.emit({ type: "connected" });
  const publisher = new Publisher(connections, admin, closed);
  return {
    connections,
    publisher,
    admin,
    expiryWarnings,
    own,
    closed,
    receivedByDelivery: new WeakMap(),
    settledMembers: new Map(),
    crashNotes: new Map(),
    lastClosed: new Map(),
    unpartitioned: new Set(),
    checked: new Set(),
    otherSubscriptions: new OtherSubscriptions(admin, context),
    warned: new Once(),
  };
}

async function closeClient(
  own: OwnClient | undefined,
  { clock }: TransportContext,
  signal: AbortSignal,
): Promise<void> {
  if (own !== undefined) await sleep(clock, CLIENT_CLOSE_TIMEOUT_MS, firstOf(own.close(), signal));
}

async function listen(open: Open, book: Book<Arrival>): Promise<PulsarSource> {
  const { connections: { options, context }, publisher, admin } = open;
  const topic = Topic.of(book.queue, options);
  if (book.options.fair && options.adminUrl !== undefined) {
    await open.otherSubscriptions.check(book.queue, topic, book.ended);
  }
  const countReady = async (): Promise<number> => (await admin.size(topic)).ready;
  const settledMembers = open.settledMembers.get(book.queue) ?? new BoundedMap(MAX_BATCHES);
  open.settledMembers.set(book.queue, settledMembers);
  const notes = open.crashNotes.get(book.queue) ??
    new CrashNotes(options, topic, context, open.expiryWarnings);
  open.crashNotes.set(book.queue, notes);
  publisher.skipSubscriptionCheck(book.queue);
  const size = book.options.snapshot ? await countReady() : Infinity;
  const warnings = new QueueWarnings(book.queue, context, open.warned);
  const setup = { ...open, settledMembers, notes, size, countReady, warnings };
  const source = new PulsarSource(book, setup);
  try {
    await source.open();
    const faults = open.checked.has(book.queue)
      ? []
      : await new Policies(admin).workerFaults(topic, options.subscriptionType);
    for (const { message } of faults) context.emit({ type: "warning", code: "retention", message });
    open.checked.add(book.queue);
    source.join();
    if (options.subscriptionType === "KeyShared") void watchStuckKeys(book, topic, setup);
    return source;
  } catch (error) {
    await source.close();
    if (statusOf(error) !== CONFLICT) throw error;
    // A second Exclusive worker waits for its turn, but a conflict of types is a configuration error.
    const active = await admin.activeType(topic).catch(() => undefined);
    if (active === undefined || active === options.subscriptionType) throw error;
    const why = `consumers of type ${active} use the subscription '${options.subscription}', ` +
      `and the option 'subscriptionType' is ${options.subscriptionType}`;
    throw connectionError(`subscribe to '${book.queue}'`, new Error(why), true);
  }
}

function adminOf(options: ResolvedOptions): DriverAdmin<Open> {
  return {
    size: ({ admin }, queue, gaps, cheap) =>
      cheap
        ? admin.cheapSize(Topic.of(queue, options))
        : admin.size(Topic.of(queue, options), gaps),
    peek({ admin }, queue, { max = 100, after }) {
      const from = after === undefined ? undefined : cursorOf(queue, after);
      return admin.peek(Topic.of(queue, options), max, from);
    },
    async *queues({ admin }, signal) {
      const { prefix } = options;
      for (const name of (await firstOf(admin.topics(), signal)).names) {
        const local = name.slice(name.lastIndexOf("/") + 1);
        // The broker's own topics begin with two underscores.
        if (local.startsWith(prefix) && local !== prefix && !local.startsWith("__")) {
          yield local.slice(prefix.length);
        }
      }
    },
    diagnose: ({ admin, connections: { context: { clock } }, closed }, given) =>
      diagnose({ admin, options, clock, closing: closed }, given),
  };
}

/**
 * Makes a transport from a URL, for the `bq` command. It takes the same URL as {@linkcode pulsar}.
 *
 * @param url The URL.
 * @returns The transport, not yet connected.
 * @throws {BabelQueueError} `invalid_option`. The message never contains a password.
 * @internal Exported for the packages of this library.
 *
 * @example A transport for a tool
 * ```ts
 * import { transportFromUrl } from "@bq/pulsar";
 * import assert from "node:assert/strict";
 *
 * const transport = transportFromUrl("ws://localhost:8080?subscription=billing");
 * assert.equal(transport.name, "pulsar");
 * await transport.close();
 * ```
 */
export function transportFromUrl(url: string): PulsarTransport {
  return pulsar(optionsOfUrl(url, {}).url);
}
