/**
 * The driver of Artemis: it ties connection, publishers and subscriptions together.
 *
 * @module
 */

import {
  type Capabilities,
  defineTransport,
  type Delivery,
  type Driver,
  type DriverAdmin,
  firstOf,
  optionsOfUrl,
  type Peeked,
  type PeekOptions,
  type PublishOutcome,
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
import { browse, isMissing, listQueues, sizeOf } from "./admin/admin.ts";
import { assertAddress } from "./connecting/addresses.ts";
import type { AmqpOutgoing } from "./client.ts";
import { BrokerConnection, type Dialler } from "./connection.ts";
import { CopyTargets } from "./receiving/copy_targets.ts";
import { DeliveryLimits } from "./receiving/delivery_limits.ts";
import { diagnose, schedulerFaults } from "./admin/diagnose.ts";
import { Filters, refusalOfPutBack } from "./receiving/filters.ts";
import { dial, unanswered } from "./connecting/dial.ts";
import { REFUSAL_TIMEOUT_MS } from "./errors.ts";
import { SuspectDetector } from "./receiving/suspect_detector.ts";
import { toMessage } from "./message.ts";
import { type ArtemisOptions, type ResolvedOptions, resolveOptions } from "./options.ts";
import { fromNative, REWRITE_CHANGES } from "./receiving/original.ts";
import { artemisPolicy } from "./policy.ts";
import { BATCH_LIMITS, outcomeOf, Publisher } from "./publisher.ts";
import { type Arrival, CountCorrector } from "./receiving/receiver.ts";
import { ArtemisSource, type SourceSetup } from "./subscription.ts";
import { decodeProperties, encodeProperties } from "./wire/timer_properties.ts";
import { toolSupport } from "./admin/tool_support.ts";
import { Topics } from "./connecting/topics.ts";
import { withOptionsOfUrl } from "./connecting/url_keys.ts";
import type { Received } from "./wire/decode.ts";

/**
 * Links to queues that are kept while nothing is on its way to them. Each has a session, and some
 * brokers allow 64 of these.
 */
const MAX_IDLE_SENDERS = 32;

/** Longest wait for the broker's answer to a close, in milliseconds. */
const CLOSE_TIMEOUT_MS = 1_000;

/** The transport made by {@linkcode artemis}: it can browse and count its queues. */
export interface ArtemisTransport extends Transport {
  /**
   * Browses the ready messages without removing them. Delayed and in-flight messages are not shown.
   *
   * @throws {ConnectionError} when the connection is lost meanwhile.
   */
  peek(queue: string, options?: PeekOptions): AsyncIterable<Peeked>;
  /**
   * Counts the messages of a queue, which may be a dead-letter queue. It works only on Artemis, and
   * needs the permission `manage`.
   *
   * @throws {BabelQueueError} `unsupported` on another broker.
   */
  size(queue: string, options?: SizeOptions | number): Promise<QueueSize>;
}

/**
 * Makes a transport on Apache ActiveMQ Artemis, ActiveMQ Classic or Qpid Broker-J.
 *
 * The query of the URL takes `scheduler`.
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
 * const bq = new BabelQueue(artemis("artemis://localhost:5672"), { queue: "orders" });
 * bq.handle("urn:babel:orders:created", (order) => console.log(order.order_id));
 * await bq.run({ concurrency: 10 });
 * ```
 */
export function artemis(
  options: string | ArtemisOptions = {},
  more?: Omit<ArtemisOptions, "url"> | number,
): ArtemisTransport {
  const resolved = resolveOptions(withOptionsOfUrl(urlAndOptions(options, more)));
  const { scheduler } = resolved;
  // Both last over attempts to open.
  let refusals: Refusals | undefined;
  let dialler: Dialler | undefined;
  let opened: Open | undefined;
  const nativeMessages: WeakMap<object, Received> = new WeakMap();
  const driver: Driver<Open, Arrival> = {
    name: "artemis",
    title: "Artemis",
    capabilities: capabilitiesOf(scheduler),
    policy: artemisPolicy({ scheduler }),
    forCompanion: {
      sourceOf: (queue) => /^(.+)::/s.exec(queue)?.[1],
      propertiesOf(delivery) {
        const received = nativeMessages.get(delivery);
        if (received) void opened?.filters.check((delivery as Delivery).queue);
        return received && encodeProperties(received);
      },
    },
    checkName: assertAddress,
    async open(context, { signal, closed }) {
      refusals ??= new Refusals(context.clock, REFUSAL_TIMEOUT_MS);
      dialler ??= diallerOf(resolved, context);
      const connection = await connect(resolved, context, dialler, refusals, signal);
      opened = partsOf(connection, context, nativeMessages, closed);
      return opened;
    },
    publish({ window, context, connection, topics, copyTargets }, queue, messages, signal) {
      const nowMs = context.clock.now();
      const written = messages.map((one) => {
        const stored = one.timer?.properties;
        if (stored) return toMessage(one, nowMs, decodeProperties(stored, connection.codec));
        const exported = one.native === undefined
          ? undefined
          : fromNative(one.native, connection.codec);
        return toMessage(one, nowMs, exported ?? (one.from && nativeMessages.get(one.from)));
      });
      const source = messages[0]?.from?.queue;
      const send = (target: string): Promise<readonly PublishOutcome[]> =>
        window.publish(target, written, signal);
      const refuse = (error: Error): PublishOutcome[] =>
        messages.map(() => ({ status: "failed", error }));
      // A timer, or a message that a tool puts back, must reach the queue that it belongs to.
      const isTimer = source === undefined && messages.some(({ timer }) => timer !== undefined);
      if (source === queue || isTimer) {
        return firstOf(copyTargets.of(queue), signal).then(
          (target) => {
            const error = isTimer ? undefined : refusalOfPutBack(target, written);
            return error === undefined ? send(target.name) : refuse(error);
          },
          (error) => messages.map(() => outcomeOf(`publish to '${queue}'`, error, false)),
        );
      }
      if (source === undefined || !connection.up) return send(queue);
      return topics.refusalOfMove(source, queue).then((error) =>
        error === undefined ? send(queue) : refuse(error)
      );
    },
    async listen(open, book) {
      const { connection, context: { clock }, topics } = open;
      // This worker also releases the timers of the address.
      if (book.queue.includes("::")) topics.watch(book.queue);
      if (book.options.deadLetterQueue !== undefined) topics.watch(book.options.deadLetterQueue);
      const size = book.options.snapshot ? await sizeOf(connection, clock, book.queue) : undefined;
      const source = new ArtemisSource(book, open, size?.ready ?? Infinity);
      await source.open();
      // The worker need not wait for it: what it finds with a count at its start is a suspect anyway.
      if (book.options.maxAttempts !== undefined) void book.track(open.limits.learn(book.queue));
      return source;
    },
    admin: adminOf(scheduler),
    close({ connection, senders, context }, signal) {
      for (const sender of senders.values()) sender.close();
      return withTimeout(CLOSE_TIMEOUT_MS, context.clock, signal, (over) => connection.close(over));
    },
  };
  return defineTransport(driver, (use) => ({
    forLooks: { rewriteChanges: REWRITE_CHANGES, peekHidesInFlight: true, peekHidesDelayed: true },
    forTools: toolSupport(resolved, () => use("inspect the queues")),
  })) as ArtemisTransport;
}

/** The parts of an open transport. */
interface Open extends SourceSetup {
  readonly senders: ReadonlyMap<string, Publisher>;
}

function capabilitiesOf(scheduler: boolean): Capabilities {
  return Object.freeze({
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

/** Stays with a host until a dial of it fails, and then takes the next one. */
function diallerOf({ target: first, others }: ResolvedOptions, context: TransportContext): Dialler {
  const login = watchCredentials(first.login, context);
  const targets = [first, ...others].map(({ host, port }) => ({ ...first, host, port, login }));
  let at = -1;
  let hasAnswered = false;
  return {
    async dial(end, lost) {
      if (!hasAnswered) at = (at + 1) % targets.length;
      hasAnswered = false;
      const connection = await dial(targets[at]!, end, lost);
      hasAnswered = !end.aborted;
      return connection;
    },
    unanswered: () => unanswered(targets[at] ?? first),
    asksCredentials: typeof login === "function",
  };
}

async function connect(
  { client: given, target, scheduler, replaced }: ResolvedOptions,
  context: TransportContext,
  dialler: Dialler,
  refusals: Refusals,
  signal: AbortSignal,
): Promise<BrokerConnection> {
  warnOfTwoLogins(target.login, replaced, context);
  const broker = new BrokerConnection(context, given === undefined ? dialler : undefined, refusals);
  if (given === undefined) await broker.open(signal);
  else await broker.adopt(given, signal);
  for (const { message, cure } of schedulerFaults(broker, scheduler)) {
    context.emit({ type: "warning", code: "noScheduler", message: `${message}; ${cure}` });
  }
  return broker;
}

function partsOf(
  connection: BrokerConnection,
  context: TransportContext,
  nativeMessages: Open["nativeMessages"],
  closed: AbortSignal,
): Open {
  const senders = new Map<string, Publisher>();
  const topics = new Topics(connection, context.clock);
  const limits = new DeliveryLimits(connection, context);
  const copyTargets = new CopyTargets(connection, context, limits);
  const window = new PublishWindow<AmqpOutgoing>({
    closed,
    limits: BATCH_LIMITS,
    unitOf: () => "the whole queue",
    send(queue, batch, ended) {
      if (!senders.has(queue)) {
        dropIdle(senders);
        senders.set(queue, new Publisher(queue, connection, context.clock, topics));
      }
      return senders.get(queue)!.send(batch, ended);
    },
    obstacleOf: (queue) => closed.aborted ? undefined : senders.get(queue)?.obstacle,
    outcomeOf,
  });
  return {
    connection,
    context,
    window,
    senders,
    topics,
    nativeMessages,
    countCorrector: new CountCorrector(),
    suspectDetector: new SuspectDetector(),
    limits,
    copyTargets,
    filters: new Filters(context, copyTargets),
  };
}

/** A client that answers to ever new queues would gather links without end. */
function dropIdle(senders: Map<string, Publisher>): void {
  if (senders.size < MAX_IDLE_SENDERS) return;
  for (const [queue, sender] of senders) {
    if (!sender.idle) continue;
    sender.close();
    senders.delete(queue);
    return;
  }
}

function adminOf(scheduler: boolean): DriverAdmin<Open> {
  return {
    async *peek({ connection, context: { clock } }, queue, { after, max = 100 }) {
      refuseCursor(queue, after);
      const missing = await isMissing(connection, clock, `peek at '${queue}'`, queue).catch(
        (error) => {
          // Without the management nothing tells whether the queue exists.
          if (error.code !== "unsupported") throw error;
        },
      );
      if (!missing) yield* browse(connection, clock, queue, max);
    },
    queues: ({ connection, context }, signal) => listQueues(connection, context.clock, signal),
    diagnose: ({ connection, context }, given) =>
      diagnose(connection, context.clock, scheduler, given),
    size: ({ connection, context }, queue, gaps) => sizeOf(connection, context.clock, queue, gaps),
  };
}

/**
 * Makes a transport from a URL, for the `bq` command. It takes the same URL as {@linkcode artemis}.
 *
 * @param url The URL.
 * @returns The transport, not yet connected.
 * @throws {BabelQueueError} `invalid_option`. The message never contains a password.
 * @internal Exported for the packages of this library.
 *
 * @example A transport for a tool
 * ```ts
 * import { transportFromUrl } from "@bq/artemis";
 * import assert from "node:assert/strict";
 *
 * const transport = transportFromUrl("artemis://localhost:5672");
 * assert.equal(transport.name, "artemis");
 * await transport.close();
 * ```
 */
export function transportFromUrl(url: string): ArtemisTransport {
  return artemis(optionsOfUrl(url, {}).url);
}
