/**
 * The `memory()` factory, with the code that publishes to, counts and browses in-memory queues.
 * `subscription.ts` receives and settles.
 *
 * No call does I/O, so a loop of awaited calls would starve timers and signals. Most calls thus
 * await `eventLoop.ifOverdue()`, which yields if the event loop has been blocked for a while.
 *
 * @module
 */

import { memoryCompanion } from "../../features/companion/companion.ts";
import {
  type Capabilities,
  defineTransport,
  type Driver,
  type DriverAdmin,
  EventLoopYield,
  type HeaderCarrier,
  NO_HEADERS,
  type Outgoing,
  outgoingHeaders,
  type Peeked,
  type PeekOptions,
  type PublishOutcome,
  type QueueSize,
  type Transport,
} from "../kit/mod.ts";
import { isOpenAlready } from "../kit/rules.ts";
import { withLimitsOf } from "./imitation.ts";
import { type MemoryOptions, resolveOptions } from "./options.ts";
import { peekMessages } from "./peek.ts";
import { memoryPolicy } from "./policy.ts";
import type { StoredMessage } from "./queue.ts";
import { type MemoryConnection, MemorySource } from "./subscription.ts";

/** The transport that {@linkcode memory} returns. It always supports `peek` and `size`. */
export interface MemoryTransport extends Transport {
  /** Browses ready, delayed and leased messages without removing any. The bodies are copies. */
  peek(queue: string, options?: PeekOptions): AsyncIterable<Peeked>;
  /** Counts the messages of a queue. */
  size(queue: string): Promise<QueueSize>;
}

const CAPABILITIES: Capabilities = /* @__PURE__ */ Object.freeze({
  headers: true,
  publishDelay: /* @__PURE__ */ Object.freeze({ kind: "native" }),
  order: "queue",
  keys: false,
  nativeCount: false,
  versionGate: false,
  leases: true,
  peek: true,
  size: true,
});

/**
 * Creates a transport that keeps its queues in memory: for tests, local development, and messaging
 * within one process. All messages are lost when the process exits.
 *
 * @param options The lease duration, the store, and a transport to imitate.
 * @returns A transport for use by a single {@linkcode BabelQueue}.
 * @throws {BabelQueueError} `invalid_option` for an invalid option.
 *
 * @example Publish and handle without a broker
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import assert from "node:assert/strict";
 *
 * const bq = new BabelQueue(memory());
 * const seen: unknown[] = [];
 * bq.handle("urn:babel:orders:created", (data) => {
 *   seen.push(data);
 * });
 * await bq.publish("urn:babel:orders:created", { order_id: 1042 });
 * await bq.consume({ waitMs: 0 });
 * await bq.close();
 * assert.deepEqual(seen, [{ order_id: 1042 }]);
 * ```
 */
export function memory(options: MemoryOptions = {}): MemoryTransport {
  const { leaseMs, store, like } = resolveOptions(options);
  const driver: Driver<MemoryConnection, StoredMessage> = {
    name: "memory",
    capabilities: CAPABILITIES,
    policy: memoryPolicy(),
    forCompanion: { ownCompanion: () => Promise.resolve(store.companion ??= memoryCompanion()) },
    open: ({ clock }) => ({
      store,
      leaseMs,
      retryDelay: like?.policy.retryDelay,
      clock,
      eventLoop: new EventLoopYield(clock),
    }),
    publish,
    listen: (connection, book) => new MemorySource(connection, book),
    admin: ADMIN_OPERATIONS,
    close: ({ eventLoop }) => eventLoop.close(),
  };
  const transport = defineTransport(like ? withLimitsOf(driver, like) : driver) as MemoryTransport;
  const { open } = transport;
  transport.open = (context, options) => open(context, options).catch(rethrowWithStoreHint);
  return transport;
}

/**
 * Adds a hint to the error that a client gets if another client has already opened the transport.
 * Calling `memory()` twice is not enough, because each transport would have its own queues.
 */
function rethrowWithStoreHint(error: Error): never {
  if (isOpenAlready(error)) {
    error.message +=
      "; to share queues, give each client its own memory() with the same MemoryStore";
  }
  throw error;
}

async function publish(
  { store, clock, eventLoop }: MemoryConnection,
  queue: string,
  messages: readonly Outgoing[],
): Promise<readonly PublishOutcome[]> {
  const targetQueue = store.queue(queue);
  const nowMs = clock.elapsed();
  const enqueuedAtMs = clock.now();
  for (const message of messages) {
    const { body, delayMs = 0, from, verbatim, timer } = message;
    const content = {
      // Copy the body, so that consumers are unaffected if the caller changes its bytes later.
      body: new Uint8Array(body),
      headers: copyAndFreezeHeaders(outgoingHeaders(message)),
      enqueuedAtMs,
      // `beside` is the attempt count stored outside the body. Only an exact copy inherits it.
      beside: verbatim ? from?.counting.beside : undefined,
    };
    if (timer?.toHead && delayMs === 0) targetQueue.putAtHead(content, nowMs);
    else targetQueue.put(content, nowMs, delayMs);
  }
  await eventLoop.ifOverdue();
  return messages.map(() => ({ status: "confirmed" }));
}

function copyAndFreezeHeaders(headers: HeaderCarrier | undefined): HeaderCarrier {
  if (headers === undefined) return NO_HEADERS;
  return Object.freeze(Object.assign(Object.create(null), headers));
}

const ADMIN_OPERATIONS: DriverAdmin<MemoryConnection> = {
  async *peek({ store, clock, eventLoop }, queue, options) {
    await eventLoop.ifOverdue();
    let yieldedCount = 0;
    for (const message of peekMessages(queue, store.find(queue), clock.elapsed(), options)) {
      yield message;
      yieldedCount++;
      if (yieldedCount % 1_000 === 0) await eventLoop.ifOverdue();
    }
  },

  queues: ({ store }) => store.names(),

  async remove({ store, clock, eventLoop }, queue, messages) {
    const targetQueue = store.find(queue);
    const nowMs = clock.elapsed();
    // The `id` that `peek` reports is the message's sequence number in the queue.
    const wasRemoved = messages.map(({ id }) => targetQueue?.drop(Number(id), nowMs) ?? false);
    store.tidy(queue);
    await eventLoop.ifOverdue();
    return wasRemoved;
  },

  async size({ store, clock, eventLoop }, queue) {
    await eventLoop.ifOverdue();
    return store.find(queue)?.size(clock.elapsed()) ?? { ready: 0, delayed: 0, inFlight: 0 };
  },
};
