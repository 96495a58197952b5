/**
 * Defines `redis()`, which assembles the transport from its connection, publisher, subscriptions
 * and admin operations, and passes them to `defineTransport` as a `Driver`.
 *
 * A _layout_ decides which keys hold a queue and builds the commands for them. There are two:
 * `legacy` (plain lists) and `zset` (Laravel's). The transport works on the configured layout. It
 * uses the other one only to warn about messages that are stranded there, and to move them.
 *
 * @module
 */

import {
  assertQueueName,
  BabelQueueError,
  defineTransport,
  type Driver,
  type DriverAdmin,
  type Outgoing,
  type Peeked,
  type PeekOptions,
  type PublishFunction,
  type QueueSize,
  type SizeOptions,
  type Transport,
  type TransportContext,
  urlAndOptions,
} from "@bq/core/transport";
import { countMessages, requeueUnexpiring, ServerChecks, snapshotSize } from "./admin/admin.ts";
import { assertOneSlot } from "./clients/slots.ts";
import { Browser } from "./admin/browser.ts";
import { adaptClient, isClient, type RedisClientLike } from "./clients/adapt.ts";
import { BunClients } from "./clients/bun_redis.ts";
import { connect } from "./connecting/connect.ts";
import type { BrokerConnection } from "./connection.ts";
import { diagnose } from "./admin/diagnose.ts";
import { connectionError } from "./errors.ts";
import { PollBackOff } from "./receiving/idle_wait.ts";
import type { Layout } from "./layouts/layout.ts";
import { legacyLayout } from "./layouts/legacy.ts";
import { zsetKeys, zsetLayout } from "./layouts/zset.ts";
import { QueueListCache } from "./admin/kept_lists.ts";
import { type RedisOptions, type ResolvedOptions, resolveOptions } from "./options.ts";
import { type LayoutMove, moveMessages, requeueDue } from "./admin/other_layout.ts";
import { ownCompanion } from "./companion/companion.ts";
import { ownQueuesOf } from "./companion/own_queues.ts";
import { companionSupport } from "./policy.ts";
import { refuseUrlParts } from "./connecting/url_parts.ts";
import { createPublisher } from "./publisher.ts";
import { refuseBinaryWithHeaders } from "./publishing/binary_headers.ts";
import type { Lease } from "./receiving/settler.ts";
import { RedisSource } from "./subscription.ts";
import { toolSupport } from "./admin/tool_support.ts";
import { withOptionsOfUrl } from "./connecting/url_keys.ts";

/** The transport that {@linkcode redis} returns. */
export interface RedisTransport extends Transport {
  /**
   * Lists ready, delayed and in-flight messages, in that order, without removing them. In the zset
   * layout, the `attempts` of an in-flight message includes the current delivery.
   *
   * A cursor keeps its position when other messages leave the queue. If its own message and the
   * next have both left, the listing restarts at the first message in that state. The cursor of an
   * in-flight message is only an index.
   */
  peek(queue: string, options?: PeekOptions): AsyncIterable<Peeked>;
  /** Counts a queue's messages atomically. It also works on a dead-letter queue. */
  size(queue: string, options?: SizeOptions): Promise<QueueSize>;
  /**
   * Requeues in-flight messages that have no lease, or one that never expires. Consumers with
   * `retryAfterMs: null` leave such messages behind, as do some other SDKs on the legacy layout.
   * Stop all of the queue's consumers first, or the messages that they are handling will run twice.
   *
   * @param queue The queue's name.
   * @returns The number of such messages that were found.
   */
  // Contract: R70, R79.
  requeueUnexpiring(queue: string): Promise<number>;
  /**
   * Moves a queue's ready messages from the other layout to the end of the queue in this layout,
   * keeping their order. Workers may keep running. A crash can duplicate up to 100 messages. Moving
   * to the zset layout drops the headers.
   *
   * Call it on a connected transport that has the new layout, after you have switched the
   * publishers and stopped the old workers. The Redis user needs access to the keys of both
   * layouts. The companion's timers need no move if the queue prefix is `queues:` or empty, because
   * both layouts then share them.
   *
   * @param queue The queue's name. Its dead-letter queue needs a separate call.
   * @returns How many messages were moved, and how many are `left`. Call again until none are left.
   */
  moveFromOtherLayout(queue: string): Promise<LayoutMove>;
}

/**
 * Creates a transport for Redis or Valkey.
 *
 * In addition to the parameters listed for `RedisOptions.url`, the URL's query accepts `layout`,
 * `processing_suffix`, `min_replicas`, `allow_eviction`, and `cluster=1` if the host is a node of a
 * cluster.
 *
 * An idle worker uses one extra, blocking connection per queue. Network errors are always retried.
 * During an outage or a failover, a publish waits until it times out, and an acknowledgement waits
 * until the message's lease expires. `runWorker` rejects if the password is wrong, or if the user
 * has no permission to receive messages.
 *
 * On a server that has reached `maxmemory`, publishes fail, including jobs and timers. A schedule's
 * next message is stored when there is room again, and a due timer waits as long as its queue has
 * 1,000 or more ready messages. These writes still work, and can exceed `maxmemory`:
 *
 * - Queues: receiving, extending a lease, acknowledgements, retries, dead letters and counting
 *   crashes.
 * - Companion: job records, parent jobs and their parts, due timers, `cancel`, `schedule`,
 *   `unschedule`, pauses and the list of workers.
 * - Other stores: the claims and records of `redisStore`, and the limits of `redisRateLimitStore`.
 *
 * Dead letters, job results and idempotency records outlive their messages. If they fill the
 * server, publishes fail until they expire or you remove them.
 *
 * @param options A URL, your own client, or {@linkcode RedisOptions}.
 * @param more Additional options, if `options` is a URL or a client. They override the URL's query.
 * @returns The transport for {@linkcode BabelQueue}.
 * @throws {BabelQueueError} `invalid_option` if an option is invalid, or if the client cannot
 *   return bytes.
 *
 * @example A worker on the queue of a Laravel application
 * ```ts ignore
 * import { BabelQueue } from "@bq/core";
 * import { redis } from "@bq/redis";
 *
 * const bq = new BabelQueue(redis("redis://localhost:6379/0?laravel=1"), {
 *   queue: "orders",
 *   onUnknownUrn: "release", // leaves Laravel's own jobs to Laravel
 *   unknownUrnReleaseDelayMs: 5_000,
 * });
 * bq.handle("urn:babel:orders:created", (order) => console.log(order.order_id));
 * await bq.run({ concurrency: 10 });
 * ```
 */
export function redis(
  options?: string | RedisClientLike | RedisOptions,
  more?: Omit<RedisOptions, "url">,
): RedisTransport {
  const mergedOptions = isClient(options)
    ? { ...Object(more), client: options }
    : urlAndOptions(options, more, {});
  refuseUrlParts(mergedOptions, "redis");
  const config = resolveOptions(withOptionsOfUrl(mergedOptions));
  const userClient = config.client === undefined ? undefined : adaptClient(config.client);
  // `legacy` needs random bytes, but their source comes with the context, so `open` assigns it.
  let randomBytes: TransportContext["bytes"];
  const zset = zsetLayout(config);
  const legacy = legacyLayout({ ...config, bytes: (length) => randomBytes(length) });
  const [layout, otherLayout] = config.layout === "zset" ? [zset, legacy] : [legacy, zset];
  // With an empty prefix, both layouts use the same key for the ready list.
  const sharesReadyList = config.prefix === "";
  const otherLayoutDescription = otherLayout === zset
    ? `layout 'zset' and prefix '${config.prefix}'`
    : "layout 'legacy'";
  const isCluster = config.cluster !== undefined || userClient?.cluster === true;
  const missesDefaultWait = config.minReplicas === undefined && userClient !== undefined &&
    !(userClient instanceof BunClients);
  const layoutOf = memoizePerQueue((name) => {
    assertQueueName(name);
    const queueLayout = layout.queue(name);
    if (isCluster) assertOneSlot(name, queueLayout.keys);
    return queueLayout;
  });
  const getPollBackoff = memoizePerQueue(() => new PollBackOff());
  // On a cluster, the companion's keys and a queue's are in different slots.
  const ownQueues = isCluster
    ? undefined
    : ownQueuesOf((publish): boolean => publish === ownPublish, layoutOf);
  const driver: Driver<OpenState, Lease> = {
    name: "redis",
    title: "Redis",
    capabilities: layout.capabilities,
    policy: layout.policy,
    checkName: layoutOf, // Throws if the name is invalid.
    forCompanion: {
      ...companionSupport(config),
      checkName(queue, message) {
        layoutOf(queue);
        if (message === undefined || layout !== legacy) return;
        // The message is about to become a timer, so judge it by how it was published.
        const { timer: _timer, ...published } = message as Outgoing;
        refuseBinaryWithHeaders(queue, published);
      },
      ownCompanion: () => Promise.resolve().then(() => ownCompanion(config, ownQueues)),
    },
    async open(context, signals) {
      randomBytes = (length) => context.bytes(length);
      const connection = await connect(config, userClient, context, signals);
      return {
        connection,
        context,
        publish: createPublisher(
          { ...layout, queue: layoutOf },
          connection,
          context,
          signals.closed,
        ),
        checks: new ServerChecks(connection, context),
        lists: new QueueListCache(connection, config, context.clock),
        browserOf: memoizePerQueue((name) =>
          new Browser(name, connection, layoutOf(name), layout.unpack, context)
        ),
      };
    },
    publish({ publish }, queue, messages, signal) {
      if (layout === legacy) {
        for (const message of messages) refuseBinaryWithHeaders(queue, message);
      }
      return publish(queue, messages, signal);
    },
    // The `book` has the subscription's queue and options, and tracks its unsettled deliveries.
    async listen({ connection, context, checks }, book) {
      const { queue, options: { snapshot } } = book;
      const queueLayout = layoutOf(queue);
      // A snapshot is a tool's one-off read of the queue. Only workers run the startup checks.
      if (!snapshot && missesDefaultWait) void checks.checkReplicas(queueLayout);
      if (!snapshot && !sharesReadyList) {
        void checks.checkLayout(queue, otherLayout.queue(queue), otherLayoutDescription);
      }
      return new RedisSource({
        book,
        layout: layout.queue(queue, snapshot, book.options.maxAttempts),
        connection,
        context,
        leases: layout.capabilities.leases,
        batchSize: config.batchSize,
        poll: getPollBackoff(queue),
        maxDeliveries: snapshot
          ? await withConnectionError(
            `subscribe to '${queue}'`,
            snapshotSize(connection, queueLayout, context.clock),
          )
          : undefined,
        onEmpty: () => void checks.checkPrefix(queue, zsetKeys(queue, config.prefix).ready),
        warnIfMarksForbidden: () => checks.checkCrashKeyAccess(queueLayout),
      });
    },
    admin: createAdmin(config, layoutOf),
    close: ({ connection }) => connection.close(),
  };
  // The callback adds Redis's own members. `requireOpen` returns the state of the open transport.
  const transport = defineTransport(driver, (requireOpen) => ({
    // `peek` reads each message state separately, so it can miss a message that changes state.
    forLooks: { peekReadsInTurn: true as const },
    forTools: toolSupport(config, () => requireOpen("inspect the server")),
    async requeueUnexpiring(queue: string): Promise<number> {
      const action = `requeue '${queue}'`;
      const { connection } = requireOpen(action, queue);
      return await withConnectionError(action, requeueUnexpiring(connection, layoutOf(queue)));
    },
    async moveFromOtherLayout(queue: string): Promise<LayoutMove> {
      const action = `move '${queue}' from the other layout`;
      const openState = requireOpen(action, queue);
      // Like a snapshot, the move reserves messages without incrementing their `attempts`.
      const sourceLayout = otherLayout.queue(queue, /* snapshot */ true);
      return await withConnectionError(
        action,
        sharesReadyList
          ? requeueDue(openState, sourceLayout)
          : moveMessages(openState, queue, sourceLayout, config.layout === "zset"),
      );
    },
  })) as RedisTransport;
  const ownPublish = transport.publish;
  return transport;
}

interface OpenState {
  readonly connection: BrokerConnection;
  readonly context: TransportContext;
  readonly publish: PublishFunction;
  readonly checks: ServerChecks;
  readonly lists: QueueListCache;
  browserOf(queue: string): Browser;
}

function createAdmin(options: ResolvedOptions, layoutOf: Layout["queue"]): DriverAdmin<OpenState> {
  return {
    size: ({ connection }, queue) =>
      withConnectionError(`count '${queue}'`, countMessages(connection, layoutOf(queue))),
    peek: ({ browserOf }, queue, peekOptions) => browserOf(queue).peek(peekOptions),
    remove: ({ browserOf, context }, queue, messages) =>
      browserOf(queue).remove(messages, /* tombstone */ context.bytes(16)),
    async *queues({ lists }, signal, allowCached) {
      try {
        for (const { queue } of await lists.queues("own", signal, allowCached)) yield queue;
      } catch (error) {
        if (error instanceof BabelQueueError || signal?.aborted) throw error;
        throw connectionError("list the queues", error);
      }
    },
    diagnose: ({ connection, context: { clock } }, diagnoseOptions) =>
      diagnose({ connection, options, clock, layoutOf }, diagnoseOptions),
  };
}

/** Converts a rejection of `work` to a `ConnectionError` that names the failed operation. */
function withConnectionError<T>(action: string, work: Promise<T>): Promise<T> {
  return work.catch((error) => Promise.reject(connectionError(action, error)));
}

function memoizePerQueue<T>(create: (queue: string) => T): (queue: string) => T {
  const values = new Map<string, T>();
  return (queue) => {
    if (!values.has(queue)) values.set(queue, create(queue));
    return values.get(queue)!;
  };
}
