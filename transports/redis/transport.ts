/**
 * The driver of Redis: it ties connection, layout, publisher and subscriptions together.
 *
 * @module
 */

import {
  assertQueueName,
  BabelQueueError,
  defineTransport,
  type Driver,
  type DriverAdmin,
  optionsOfUrl,
  type Peeked,
  type PeekOptions,
  type PublishFunction,
  type QueueSize,
  type SizeOptions,
  type Transport,
  type TransportContext,
  urlAndOptions,
} from "@bq/core/transport";
import { requeueUnexpiring, ServerChecks, sizeOf, snapshotSize } from "./admin/admin.ts";
import { assertOneSlot } from "./clients/slots.ts";
import { Browser } from "./admin/browser.ts";
import { adapted, isClient, type RedisClientLike } from "./clients/adapt.ts";
import { connect } from "./connecting/connect.ts";
import type { BrokerConnection } from "./connection.ts";
import { diagnose } from "./admin/diagnose.ts";
import { connectionError } from "./errors.ts";
import { PollBackOff } from "./receiving/idle_wait.ts";
import type { Layout } from "./layouts/layout.ts";
import { legacyLayout } from "./layouts/legacy.ts";
import { zsetKeys, zsetLayout } from "./layouts/zset.ts";
import { KeptLists } from "./admin/kept_lists.ts";
import { type RedisOptions, type ResolvedOptions, resolveOptions } from "./options.ts";
import { type LayoutMove, moveMessages } from "./admin/other_layout.ts";
import { ownCompanion } from "./companion/companion.ts";
import { companionSupport } from "./policy.ts";
import { refuseUrlParts } from "./connecting/url_parts.ts";
import { publisherOf } from "./publisher.ts";
import type { Lease } from "./receiving/settler.ts";
import { RedisSource } from "./subscription.ts";
import { toolSupport } from "./admin/tool_support.ts";
import { withOptionsOfUrl } from "./connecting/url_keys.ts";

/** The transport that {@linkcode redis} makes. */
export interface RedisTransport extends Transport {
  /**
   * Lists ready, delayed and in-flight messages, in this order, and removes none. In the zset
   * layout the `attempts` of an in-flight message include the current delivery.
   */
  peek(queue: string, options?: PeekOptions): AsyncIterable<Peeked>;
  /** Counts the messages of a queue, at one point in time. It also works on a dead-letter queue. */
  size(queue: string, options?: SizeOptions | number): Promise<QueueSize>;
  /**
   * Requeues in-flight messages that have no deadline. Consumers with `retryAfterMs: null` leave
   * such messages, and so do some other SDKs on the legacy layout. Stop every consumer of the queue
   * first, or their messages are handled twice.
   *
   * @param queue Name of the queue.
   * @returns The number of messages without a deadline.
   */
  // Contract: R70, R79.
  requeueUnexpiring(queue: string): Promise<number>;
  /**
   * Moves the ready messages of a queue from the other layout to the end of the queue in this
   * layout, in order. Workers may keep running. A crash can duplicate up to 100 messages. A move to
   * the zset layout drops the headers.
   *
   * @param queue Name of the queue. A dead-letter queue needs a call of its own.
   * @returns The counts. Call it again while messages are `left`.
   */
  moveFromOtherLayout(queue: string): Promise<LayoutMove>;
}

/**
 * Makes a transport on Redis or Valkey.
 *
 * The query of the URL also takes `layout`,
 * `processing_suffix`, `min_replicas`, and `cluster=1` when the host is a node of a cluster.
 *
 * @param options A URL, your own client, or {@linkcode RedisOptions}.
 * @param more More options, when `options` is a URL or a client. They override a query.
 * @returns The transport for {@linkcode BabelQueue}.
 * @throws {BabelQueueError} `invalid_option` for an invalid option; also for a client that cannot
 *   return bytes.
 *
 * @example A worker on the queue of a Laravel application
 * ```ts ignore
 * import { BabelQueue } from "@bq/core";
 * import { redis } from "@bq/redis";
 *
 * const bq = new BabelQueue(redis("redis://localhost:6379/0?laravel=1"), {
 *   queue: "orders",
 *   deadLetter: true,
 *   onUnknownUrn: "release", // leaves Laravel's own jobs to Laravel
 *   unknownUrnReleaseDelayMs: 5_000,
 * });
 * bq.handle("urn:babel:orders:created", (order) => console.log(order.order_id));
 * await bq.run({ concurrency: 10 });
 * ```
 */
export function redis(
  options: string | RedisClientLike | RedisOptions = {},
  more?: Omit<RedisOptions, "url"> | number,
): RedisTransport {
  const all = isClient(options)
    ? { ...Object(more), client: options }
    : urlAndOptions(options, more);
  refuseUrlParts(all, "redis");
  const resolved = resolveOptions(withOptionsOfUrl(all));
  const given = resolved.client === undefined ? undefined : adapted(resolved.client);
  let bytes: TransportContext["bytes"];
  const zset = zsetLayout(resolved);
  const legacy = legacyLayout({ ...resolved, bytes: (length) => bytes(length) });
  const [layout, other] = resolved.layout === "zset" ? [zset, legacy] : [legacy, zset];
  // Without a prefix both layouts have the same ready list.
  const sharesList = resolved.prefix === "";
  const otherSettings = other === zset
    ? `layout 'zset' and prefix '${resolved.prefix}'`
    : "layout 'legacy'";
  const clustered = resolved.cluster !== undefined || given?.cluster === true;
  const layoutOf = perQueue((name) => {
    assertQueueName(name);
    const queue = layout.queue(name);
    if (clustered) assertOneSlot(name, queue.keys);
    return queue;
  });
  const pollOf = perQueue(() => new PollBackOff());
  const driver: Driver<Open, Lease> = {
    name: "redis",
    title: "Redis",
    capabilities: layout.capabilities,
    policy: layout.policy,
    checkName: layoutOf,
    forCompanion: {
      ...companionSupport(resolved),
      ownCompanion: () => Promise.resolve(resolved).then(ownCompanion),
    },
    async open(context, signals) {
      bytes = (length) => context.bytes(length);
      const connection = await connect(resolved, given, context, signals);
      return {
        connection,
        context,
        publish: publisherOf({ ...layout, queue: layoutOf }, connection, context, signals.closed),
        checks: new ServerChecks(connection, context),
        lists: new KeptLists(connection, resolved, context.clock),
        browserOf: perQueue((name) => new Browser(name, connection, layoutOf(name), layout.unpack)),
      };
    },
    publish: ({ publish }, queue, messages, signal) => publish(queue, messages, signal),
    async listen({ connection, context, checks }, book) {
      const { queue, options: { snapshot } } = book;
      const keys = layoutOf(queue);
      if (!snapshot) void checks.checkEviction(keys);
      if (!snapshot && resolved.minReplicas === 0) void checks.checkReplicas(keys);
      if (!snapshot && !sharesList) {
        void checks.checkLayout(queue, other.queue(queue), otherSettings);
      }
      return new RedisSource({
        book,
        layout: layout.queue(queue, snapshot, book.options.maxAttempts),
        connection,
        context,
        leases: layout.capabilities.leases,
        batchSize: resolved.batchSize,
        poll: pollOf(queue),
        maxDeliveries: snapshot
          ? await explained(
            `subscribe to '${queue}'`,
            snapshotSize(connection, keys, context.clock),
          )
          : undefined,
        onEmpty: () => void checks.checkPrefix(queue, zsetKeys(queue, resolved.prefix).ready),
        warnIfMarksForbidden: () => checks.checkMarks(keys),
      });
    },
    admin: adminOf(resolved, layoutOf),
    close: ({ connection }) => connection.close(),
  };
  return defineTransport(driver, (use) => ({
    forLooks: { peekReadsInTurn: true as const },
    forTools: toolSupport(resolved, () => use("inspect the server")),
    async requeueUnexpiring(queue: string): Promise<number> {
      const doing = `requeue '${queue}'`;
      const { connection } = use(doing, queue);
      return await explained(doing, requeueUnexpiring(connection, layoutOf(queue)));
    },
    async moveFromOtherLayout(queue: string): Promise<LayoutMove> {
      const doing = `move '${queue}' from the other layout`;
      const open = use(doing, queue);
      if (sharesList) return { moved: 0, left: 0 };
      const from = other.queue(queue, true);
      return await explained(doing, moveMessages(open, queue, from, resolved.layout === "zset"));
    },
  })) as RedisTransport;
}

/** The parts of an open transport. */
interface Open {
  readonly connection: BrokerConnection;
  readonly context: TransportContext;
  readonly publish: PublishFunction;
  readonly checks: ServerChecks;
  readonly lists: KeptLists;
  browserOf(queue: string): Browser;
}

function adminOf(options: ResolvedOptions, layoutOf: Layout["queue"]): DriverAdmin<Open> {
  return {
    size: ({ connection }, queue) =>
      explained(`count '${queue}'`, sizeOf(connection, layoutOf(queue))),
    peek: ({ browserOf }, queue, given) => browserOf(queue).peek(given),
    remove: ({ browserOf, context }, queue, messages) =>
      browserOf(queue).remove(messages, context.bytes(16)),
    async *queues({ lists }, signal, cheap) {
      try {
        for (const { queue } of await lists.queues("own", signal, cheap)) yield queue;
      } catch (error) {
        if (error instanceof BabelQueueError || signal?.aborted) throw error;
        throw connectionError("list the queues", error);
      }
    },
    diagnose: ({ connection, context: { clock } }, given) =>
      diagnose({ connection, options, clock, layoutOf }, given),
  };
}

/** Turns the native error of some work into one that says what could not be done. */
function explained<T>(doing: string, work: Promise<T>): Promise<T> {
  return work.catch((error) => Promise.reject(connectionError(doing, error)));
}

/** Makes one value for each queue, at its first use. */
function perQueue<T>(make: (queue: string) => T): (queue: string) => T {
  const values = new Map<string, T>();
  return (queue) => {
    if (!values.has(queue)) values.set(queue, make(queue));
    return values.get(queue)!;
  };
}

/**
 * Makes a transport from a URL, for the `bq` command. It takes the same URL as {@linkcode redis}.
 *
 * @param url The URL.
 * @returns The transport, not yet connected.
 * @throws {BabelQueueError} `invalid_option`. The message never contains a password.
 * @internal Exported for the packages of this library.
 *
 * @example A transport for a tool
 * ```ts
 * import { transportFromUrl } from "@bq/redis";
 * import assert from "node:assert/strict";
 *
 * const transport = transportFromUrl("redis://localhost:6379/0?layout=zset&prefix=shop:");
 * assert.equal(transport.name, "redis");
 * await transport.close();
 * ```
 */
export function transportFromUrl(url: string): RedisTransport {
  return redis(optionsOfUrl(url, {}).url);
}
