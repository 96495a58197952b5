/**
 * Assembles the Artemis transport. All queues share one `BrokerConnection`. Each queue that is
 * published to has a `Publisher`, and each subscription has an `ArtemisSource`.
 *
 * Messages are sent to an _address_, which routes them to its queues. A queue normally has an
 * address of the same name; otherwise it is named `address::queue`. A _timer_ is a delayed message
 * that waits in the _companion store_, outside the broker, and is published here when it is due.
 *
 * @module
 */

import {
  type Capabilities,
  defineTransport,
  type Delivery,
  type Driver,
  type DriverAdmin,
  type Peeked,
  type PeekOptions,
  PublishWindow,
  type QueueSize,
  Refusals,
  refuseCursor,
  type SizeOptions,
  type Transport,
  type TransportContext,
  urlAndOptions,
  warnOfTwoLogins,
  watchCredentials,
  withTimeout,
} from "@bq/core/transport";
import { browse, countMessages, isMissing, listQueues } from "./admin/admin.ts";
import { assertAddress } from "./connecting/addresses.ts";
import type { AmqpOutgoing } from "./client.ts";
import { BrokerConnection, type Dialler } from "./connection.ts";
import { CopyTargets } from "./receiving/copy_targets.ts";
import { DeliveryLimits } from "./receiving/delivery_limits.ts";
import { diagnose, schedulerFaults } from "./admin/diagnose.ts";
import { Filters } from "./receiving/filters.ts";
import { dial, unansweredDialError } from "./connecting/dial.ts";
import { REFUSAL_TIMEOUT_MS } from "./errors.ts";
import { SuspectDetector } from "./receiving/suspect_detector.ts";
import { type ArtemisOptions, type ResolvedOptions, resolveOptions } from "./options.ts";
import { REWRITE_CHANGES } from "./receiving/original.ts";
import { artemisPolicy } from "./policy.ts";
import { BATCH_LIMITS, Publisher, toUnconfirmedOutcome } from "./publisher.ts";
import { publish } from "./publishing/routes.ts";
import { type Arrival, CountCorrector } from "./receiving/receiver.ts";
import { ArtemisSource, type SourceSetup } from "./subscription.ts";
import { encodeProperties } from "./wire/timer_properties.ts";
import { toolSupport } from "./admin/tool_support.ts";
import { FirstPublishes } from "./connecting/first_publishes.ts";
import { Management } from "./connecting/management.ts";
import { Topics } from "./connecting/topics.ts";
import { withOptionsOfUrl } from "./connecting/url_keys.ts";
import type { Received } from "./wire/decode.ts";

/**
 * With this many publishers, creating another first closes an idle one. Each publisher has its own
 * session, and some brokers allow only 64 sessions.
 */
const PUBLISHER_EVICTION_THRESHOLD = 32;

/** Maximum wait for the broker to confirm that the connection is closed. */
const CLOSE_TIMEOUT_MS = 1_000;

/** The transport that {@linkcode artemis} returns. It can also browse and count its queues. */
export interface ArtemisTransport extends Transport {
  /**
   * Browses the ready messages without removing them. Delayed and in-flight messages are not shown.
   *
   * @throws {ConnectionError} if the connection is lost while browsing.
   */
  peek(queue: string, options?: PeekOptions): AsyncIterable<Peeked>;
  /**
   * Counts the messages in a queue, which may be a dead-letter queue. It works only on Artemis, and
   * needs the `manage` permission.
   *
   * @throws {BabelQueueError} `unsupported` on another broker.
   */
  size(queue: string, options?: SizeOptions): Promise<QueueSize>;
}

/**
 * Creates a transport for Apache ActiveMQ Artemis. It also runs on ActiveMQ Classic and Qpid
 * Broker-J, with the limits that `docs/brokers/artemis.md` lists.
 *
 * The option `scheduler` can also be set in the URL's query string.
 *
 * @param options A URL, or {@linkcode ArtemisOptions}.
 * @param more More options, when `options` is a URL. They override its query.
 * @returns The transport, for {@linkcode BabelQueue}.
 * @throws {BabelQueueError} `invalid_option` for an invalid option.
 *
 * @example A worker
 * ```ts ignore
 * import { BabelQueue } from "@bq/core";
 * import { artemis } from "@bq/artemis";
 *
 * const transport = artemis("artemis://localhost:5672");
 * const bq = new BabelQueue(transport, { queue: "orders" });
 * bq.handle("urn:babel:orders:created", (order) => console.log(order.order_id));
 * await bq.run({ concurrency: 10 });
 * ```
 */
export function artemis(
  options?: string | ArtemisOptions,
  more?: Omit<ArtemisOptions, "url">,
): ArtemisTransport {
  const resolvedOptions = resolveOptions(withOptionsOfUrl(urlAndOptions(options, more, {})));
  const { scheduler, isSchedulerExplicit } = resolvedOptions;
  // `refusals` and `dialler` are kept across attempts to open, so that a refused login becomes
  // fatal if it persists, and so that the next attempt tries the next host.
  let refusals: Refusals | undefined;
  let dialler: Dialler | undefined;
  let openState: OpenState | undefined;
  // The AMQP message behind each delivery, so that a republished message can keep its properties.
  const nativeMessages: WeakMap<object, Received> = new WeakMap();
  const driver: Driver<OpenState, Arrival> = {
    name: "artemis",
    title: "Artemis",
    capabilities: createCapabilities(scheduler),
    policy: artemisPolicy({ scheduler }),
    forCompanion: {
      // Returns the address of `address::queue`, and undefined for a plain queue name.
      sourceOf: (queue) => /^(.+)::/s.exec(queue)?.[1],
      "~refusalOf": (queue) => openState?.firstPublishes.checkNewTimer(queue),
      propertiesOf(delivery) {
        const received = nativeMessages.get(delivery);
        // The message is moving to the companion store, and will come back as a copy. Warn if the
        // queue's filter may discard that copy.
        if (received) void openState?.filters.check((delivery as Delivery).queue);
        return received && encodeProperties(received);
      },
    },
    checkName: assertAddress,
    async open(context, { signal, closed }) {
      refusals ??= new Refusals(context.clock, REFUSAL_TIMEOUT_MS);
      dialler ??= createDialler(resolvedOptions, context);
      const connection = await connect(resolvedOptions, context, dialler, refusals, signal);
      const refusesDelays = !isSchedulerExplicit &&
        schedulerFaults(connection, scheduler).length > 0;
      openState = createOpenState(connection, context, nativeMessages, refusesDelays, closed);
      return openState;
    },
    publish,
    async listen(state, book) {
      const { management, topics } = state;
      // This worker may also publish due timers to the queue's address, and dead letters. Either
      // address may be multicast, so `watch` makes the publisher check it before attaching a link.
      if (book.queue.includes("::")) topics.watch(book.queue);
      if (book.options.deadLetterQueue !== undefined) topics.watch(book.options.deadLetterQueue);
      // A snapshot, which tools use, delivers only as many messages as are ready at its start.
      const size = book.options.snapshot ? await countMessages(management, book.queue) : undefined;
      const source = new ArtemisSource(book, state, size?.ready ?? Infinity);
      await source.open();
      // Look up the broker's delivery limit in the background. The worker needs it to recognize
      // messages that crashes have brought near that limit. It can start without the limit, because
      // `SuspectDetector` uses only delivery counts to check the first messages for likely crashes.
      if (book.options.maxAttempts !== undefined) {
        void book.track(state.deliveryLimits.load(book.queue));
      }
      return source;
    },
    admin: createAdmin(scheduler),
    close({ connection, publishers, context }, signal) {
      for (const publisher of publishers.values()) publisher.close();
      return withTimeout(
        CLOSE_TIMEOUT_MS,
        context.clock,
        signal,
        (deadline) => connection.close(deadline),
      );
    },
  };
  return defineTransport(driver, (requireOpen) => ({
    // `forLooks` says what browsing shows, and what a message loses when a tool republishes it.
    forLooks: { rewriteChanges: REWRITE_CHANGES, peekHidesInFlight: true, peekHidesDelayed: true },
    forTools: toolSupport(resolvedOptions, () => requireOpen("inspect the queues")),
  })) as ArtemisTransport;
}

/** The state of an open transport. `publishers` maps each queue's name to its publisher. */
interface OpenState extends SourceSetup {
  readonly publishers: ReadonlyMap<string, Publisher>;
}

function createCapabilities(scheduler: boolean): Capabilities {
  return Object.freeze({
    headers: true,
    publishDelay: Object.freeze(
      scheduler ? { kind: "native" } : {
        kind: "none",
        why: "delayed messages are disabled by the option 'scheduler: false'",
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

/** Creates a dialler that keeps using one host until a dial fails, and then tries the next host. */
function createDialler(
  { target: primary, backupHosts }: ResolvedOptions,
  context: TransportContext,
): Dialler {
  const login = watchCredentials(primary.login, context);
  const targets = [primary, ...backupHosts].map(({ host, port }) => ({
    ...primary,
    host,
    port,
    login,
  }));
  let hostIndex = -1; // The first dial advances this to 0.
  let lastDialSucceeded = false;
  return {
    async dial(signal, onLost) {
      if (!lastDialSucceeded) hostIndex = (hostIndex + 1) % targets.length;
      lastDialSucceeded = false;
      const connection = await dial(targets[hostIndex]!, signal, onLost);
      lastDialSucceeded = !signal.aborted;
      return connection;
    },
    timeoutError: () => unansweredDialError(targets[hostIndex] ?? primary),
    asksCredentials: typeof login === "function",
  };
}

async function connect(
  { client, target, scheduler, overriddenLogin }: ResolvedOptions,
  context: TransportContext,
  dialler: Dialler,
  refusals: Refusals,
  signal: AbortSignal,
): Promise<BrokerConnection> {
  warnOfTwoLogins(target.login, overriddenLogin, context);
  const connection = new BrokerConnection(
    context,
    client === undefined ? dialler : undefined,
    refusals,
  );
  if (client === undefined) await connection.open(signal);
  else await connection.adopt(client, signal);
  for (const { message, cure } of schedulerFaults(connection, scheduler)) {
    context.emit({ type: "warning", code: "noScheduler", message: `${message}; ${cure}` });
  }
  return connection;
}

function createOpenState(
  connection: BrokerConnection,
  context: TransportContext,
  nativeMessages: OpenState["nativeMessages"],
  refusesDelays: boolean,
  closed: AbortSignal,
): OpenState {
  const publishers = new Map<string, Publisher>();
  const management = new Management(connection, context.clock);
  const topics = new Topics(management, context.clock);
  const firstPublishes = new FirstPublishes(connection, management, context.clock);
  const deliveryLimits = new DeliveryLimits(connection, management, context);
  const copyTargets = new CopyTargets(connection, management, context);
  const publishWindow = new PublishWindow<AmqpOutgoing>({
    closed,
    limits: BATCH_LIMITS,
    // All messages share one ordering unit. If one is not confirmed, the later, unsent messages of
    // the same call normally fail too, so that they do not overtake it.
    unitOf: () => "the whole queue",
    send(queue, batch, batchEnded) {
      if (!publishers.has(queue)) {
        evictIdlePublisher(publishers);
        publishers.set(
          queue,
          new Publisher(queue, connection, context.clock, topics, firstPublishes),
        );
      }
      return publishers.get(queue)!.send(batch, batchEnded);
    },
    obstacleOf: (queue) => closed.aborted ? undefined : publishers.get(queue)?.obstacle,
    outcomeOf: toUnconfirmedOutcome,
  });
  return {
    connection,
    context,
    management,
    publishWindow,
    publishers,
    topics,
    firstPublishes,
    refusesDelays,
    nativeMessages,
    countCorrector: new CountCorrector(),
    suspectDetector: new SuspectDetector(),
    deliveryLimits,
    copyTargets,
    filters: new Filters(context, copyTargets),
  };
}

/**
 * Closes one idle publisher if there are too many. A client that keeps replying to new queues would
 * otherwise accumulate links without limit.
 */
function evictIdlePublisher(publishers: Map<string, Publisher>): void {
  if (publishers.size < PUBLISHER_EVICTION_THRESHOLD) return;
  for (const [queue, publisher] of publishers) {
    if (!publisher.isIdle) continue;
    publisher.close();
    publishers.delete(queue);
    return;
  }
}

function createAdmin(scheduler: boolean): DriverAdmin<OpenState> {
  return {
    async *peek({ connection, management, context: { clock } }, queue, { after, max = 100 }) {
      refuseCursor(queue, after);
      const isQueueMissing = await isMissing(management, `peek at '${queue}'`, queue).catch(
        (error) => {
          // Without the management API, there is no way to tell whether the queue exists.
          if (error.code !== "unsupported") throw error;
        },
      );
      // Browsing a missing queue could create it.
      if (!isQueueMissing) yield* browse(connection, clock, queue, max);
    },
    queues: ({ management }, signal) => listQueues(management, signal),
    diagnose: ({ connection, management, context }, options) =>
      diagnose(connection, management, context.clock, scheduler, options),
    size: ({ management }, queue, reportsMissing) =>
      countMessages(management, queue, reportsMissing),
  };
}
