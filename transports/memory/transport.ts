/**
 * The transport in memory: it opens, publishes, counts and closes.
 *
 * @module
 */

import {
  BabelQueueError,
  type Capabilities,
  EventLoopYield,
  type HeaderCarrier,
  NO_HEADERS,
  type Outgoing,
  outgoingHeaders,
  type Peeked,
  type PeekOptions,
  type PublishOutcome,
  type QueueSize,
  type SettlementPolicy,
  type SignalOptions,
  type SubscribeOptions,
  type Subscription,
  type Transport,
  type TransportContext,
  withDeprecatedCalls,
} from "../kit/mod.ts";
import { type MemoryOptions, resolveOptions } from "./options.ts";
import { peekAt } from "./peek.ts";
import { memoryPolicy } from "./policy.ts";
import type { MemoryStore } from "./store.ts";
import { MemorySubscription } from "./subscription.ts";

/** The transport made by {@linkcode memory}: it can always look at and count its queues. */
export interface MemoryTransport extends Transport {
  /** Looks at waiting, delayed and leased messages without removing any; the bodies are copies. */
  peek(queue: string, options?: PeekOptions): AsyncIterable<Peeked>;
  /** Counts a queue. */
  size(queue: string): Promise<QueueSize>;
}

const CAPABILITIES: Capabilities = Object.freeze({
  headers: true,
  publishDelay: Object.freeze({ kind: "native" }),
  order: "queue",
  keys: false,
  nativeCount: false,
  versionGate: false,
  leases: true,
  peek: true,
  size: true,
});

/**
 * A transport that keeps its queues in this process: for tests, for local work, and for hand-overs
 * within one process. Everything is gone with the process.
 *
 * @param options The lease and the store.
 * @returns The transport, for one {@linkcode BabelQueue}.
 * @throws {BabelQueueError} `invalid_option`, naming option, value and bound.
 *
 * @example Publish and handle without a broker
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import assert from "node:assert/strict";
 *
 * const bq = new BabelQueue(memory(), { deadLetter: true });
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
  return withDeprecatedCalls(new InMemory(resolveOptions(options)));
}

function frozenCopy(headers: HeaderCarrier | undefined): HeaderCarrier {
  if (headers === undefined) return NO_HEADERS;
  return Object.freeze(Object.assign(Object.create(null), headers));
}

class InMemory implements MemoryTransport {
  readonly name: string = "memory";
  readonly capabilities: Capabilities = CAPABILITIES;
  readonly policy: SettlementPolicy = memoryPolicy();
  readonly #leaseMs: number;
  readonly #store: MemoryStore;
  readonly #subscriptions: Set<MemorySubscription> = new Set();
  #context: TransportContext | undefined;
  #yield: EventLoopYield | undefined;
  #closed = false;

  constructor({ leaseMs, store }: Required<MemoryOptions>) {
    this.#leaseMs = leaseMs;
    this.#store = store;
  }

  // deno-lint-ignore require-await
  async open(context: TransportContext, options?: SignalOptions): Promise<void> {
    options?.signal?.throwIfAborted();
    if (this.#closed || this.#context !== undefined) {
      throw new BabelQueueError(
        this.#closed ? "closed" : "invalid_option",
        `Cannot open the memory transport: it is ${
          this.#closed ? "closed" : "open already; share its queues through a MemoryStore"
        }`,
      );
    }
    this.#context = context;
    this.#yield = new EventLoopYield(context.clock);
  }

  async publish(
    queue: string,
    messages: readonly Outgoing[],
    options?: SignalOptions,
  ): Promise<readonly PublishOutcome[]> {
    const { clock } = this.#open(`publish to '${queue}'`);
    options?.signal?.throwIfAborted();
    const target = this.#store.queue(queue);
    const nowMs = clock.elapsed();
    const enqueuedAtMs = clock.now();
    for (const message of messages) {
      const { body, delayMs, from, verbatim } = message;
      target.put(
        {
          // A copy: what the caller does with its bytes later must not reach a consumer.
          body: new Uint8Array(body),
          headers: frozenCopy(outgoingHeaders(message)),
          enqueuedAtMs,
          beside: verbatim ? from?.counting.beside : undefined,
        },
        nowMs,
        delayMs ?? 0,
      );
    }
    await this.#yield?.ifOverdue();
    return messages.map(() => ({ status: "confirmed" }));
  }

  // deno-lint-ignore require-await
  async subscribe(queue: string, options: SubscribeOptions): Promise<Subscription> {
    const context = this.#open(`subscribe to '${queue}'`);
    const subscription = new MemorySubscription({
      store: this.#store,
      name: queue,
      leaseMs: this.#leaseMs,
      context,
      eventLoopYield: this.#yield!,
      options,
      onClose: (closed) => this.#subscriptions.delete(closed),
    });
    this.#subscriptions.add(subscription);
    return subscription;
  }

  async *peek(queue: string, options: PeekOptions = {}): AsyncIterable<Peeked> {
    const { clock } = this.#open(`peek at '${queue}'`);
    await this.#yield?.ifOverdue();
    let count = 0;
    for (const message of peekAt(queue, this.#store.find(queue), clock.elapsed(), options)) {
      yield message;
      if (++count % 1_000 === 0) await this.#yield?.ifOverdue();
    }
  }

  async *queues({ signal }: SignalOptions = {}): AsyncIterable<string> {
    this.#open("list the queues");
    signal?.throwIfAborted();
    yield* this.#store.names();
  }

  async remove(queue: string, messages: readonly Peeked[]): Promise<readonly boolean[]> {
    const { clock } = this.#open(`remove from '${queue}'`);
    const stored = this.#store.find(queue);
    const nowMs = clock.elapsed();
    const removed = messages.map(({ id }) => stored?.drop(Number(id), nowMs) ?? false);
    this.#store.tidy(queue);
    await this.#yield?.ifOverdue();
    return removed;
  }

  async size(queue: string): Promise<QueueSize> {
    const { clock } = this.#open(`count '${queue}'`);
    await this.#yield?.ifOverdue();
    return this.#store.find(queue)?.size(clock.elapsed()) ?? { ready: 0, delayed: 0, inFlight: 0 };
  }

  async close(): Promise<void> {
    this.#closed = true;
    this.#context = undefined;
    this.#yield?.close();
    await Promise.all([...this.#subscriptions].map((subscription) => subscription.close()));
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  #open(verb: string): TransportContext {
    if (this.#context !== undefined) return this.#context;
    throw new BabelQueueError(
      "closed",
      `Cannot ${verb}: the memory transport is ${this.#closed ? "closed" : "not open yet"}`,
    );
  }
}
