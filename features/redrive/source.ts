/**
 * Gives a _run_ (one redrive or operator command) access to the queue that it reads, usually a
 * dead-letter queue. Every broker call that the run waits for has a timeout.
 *
 * A run must end even if messages keep arriving, including those that it republishes itself. So
 * `receiveBatches` receives from a _snapshot_: a subscription that delivers only the messages that were in
 * the queue when it began. If the transport has no snapshots, the queue's initial length bounds the
 * run. `peekDeliveries` peeks instead of subscribing, and stops at `max` or else at that length.
 *
 * @module
 */

import { type Clock, systemClock, systemRandom } from "../../core/clock.ts";
import { BabelQueueError, ConnectionError } from "../../core/errors.ts";
import { asError } from "../../core/thrown.ts";
import type { BabelQueue } from "../../runtime/babel_queue.ts";
import { EventHub } from "../../runtime/api/events.ts";
import { EventLoopYield } from "../../internal/util/event_loop_yield.ts";
import { isOpenAlready } from "../../transports/kit/rules.ts";
import { callAsPromise, withTimeout } from "../../internal/util/timeouts.ts";
import type {
  Counting,
  Delivery,
  Outgoing,
  Peeked,
  PublishOutcome,
  QueueSize,
  SettleResult,
  Subscription,
  Transport,
  TransportContext,
} from "../../transports/kit/transport.ts";

/** Maximum wait for the next message of a snapshot. */
const RECEIVE_TIMEOUT_MS = 60_000;
/** Timeout of any broker call. A Kafka group may first have to wait for a dead member. */
const CALL_TIMEOUT_MS = 90_000;
/** Without a snapshot, a queue that delivers nothing for this long counts as empty. */
const IDLE_TIMEOUT_MS = 3_000;
/** A peeked batch ends at this size, so that large messages do not exhaust memory. */
export const MAX_BATCH_BYTES = 4_194_304;

/** A peeked message presented as a delivery. It has no lease, and acknowledging it removes it. */
export class PeekedDelivery implements Delivery {
  readonly queue: string;
  readonly body: Uint8Array;
  readonly headers: Readonly<Record<string, string>>;
  readonly key: string | Uint8Array | null;
  readonly schemaVersion: unknown;
  readonly counting: Counting = {};
  readonly original: Peeked["original"];
  readonly peeked: Peeked;

  constructor(queue: string, peeked: Peeked) {
    this.queue = queue;
    this.body = peeked.body;
    this.headers = peeked.headers;
    this.key = peeked.key ?? null;
    this.schemaVersion = peeked.schemaVersion;
    this.original = peeked.original;
    this.peeked = peeked;
  }
}

/** Returns true if the transport can peek without side effects and remove individual messages. */
export function removesInPlace({ capabilities, remove }: Transport): boolean {
  const { peek, peekReceives, size } = capabilities;
  return remove !== undefined && peek && size && !peekReceives;
}

/** Returns true if a peeked message is waiting to be received. */
export function isReady({ state }: Peeked): boolean {
  return state === "ready";
}

/** One run's access to a queue. `close` releases its subscription, lock and own connection. */
export class Source {
  readonly queue: string;
  readonly transport: Transport;
  readonly clock: Clock;
  /** The client's rule for naming dead-letter queues. A bare transport has none. */
  readonly deadLetterQueueOf: ((queue: string) => string) | undefined;
  /** Deliveries that the broker has taken back. */
  readonly lost: WeakSet<Delivery> = new WeakSet();
  readonly #client: BabelQueue | undefined;
  readonly #stop: AbortSignal;
  /** The latest subscribe call. It may resolve after the run has stopped waiting for it. */
  #subscribeCall: Promise<Subscription> | undefined;
  #subscription: Subscription | undefined;
  #releaseLock: (() => Promise<void>) | undefined;
  #ownsTransport = false;

  /** @param stop Aborts receiving and the steps before it, but not publishes or settlements. */
  constructor(clientOrTransport: BabelQueue | Transport, queue: string, stop: AbortSignal) {
    this.#client = (clientOrTransport as Partial<BabelQueue> | null)?.internals &&
      clientOrTransport as BabelQueue;
    this.transport = this.#client?.transport ?? clientOrTransport as Transport;
    if (typeof this.transport?.subscribe !== "function") {
      const message =
        `Cannot redrive '${queue}': the first argument is neither a client nor a transport`;
      throw new BabelQueueError("invalid_option", message);
    }
    this.queue = queue;
    this.clock = this.#client?.internals.clock ?? systemClock;
    this.deadLetterQueueOf = this.#client?.internals.deadLetterQueueOf;
    this.#stop = stop;
  }

  /** True if the queue's order matters. Reliable only after the first batch has been received. */
  get isOrdered(): boolean {
    return this.transport.capabilities.order !== "none" || this.#subscription?.ordered === true;
  }

  /** Connects, unless the transport is already open. */
  async connect(): Promise<void> {
    const client = this.#client;
    if (client) {
      return await this.#callUntilStopped("connect", (signal) => client.connect({ signal }));
    }
    const hub = new EventHub();
    const context: TransportContext = {
      clock: this.clock,
      random: systemRandom,
      bytes: (length) => crypto.getRandomValues(new Uint8Array(length)),
      emit: (event) => event.type === "warning" && hub.emit({ level: "warn", ...event }),
    };
    try {
      await this.#callUntilStopped("connect", (signal) => this.transport.open(context, { signal }));
      this.#ownsTransport = true;
    } catch (error) {
      if (!isOpenAlready(error)) throw error;
    }
  }

  /** Waits for the queue's lock against other operators, if the broker needs one. */
  async lock(): Promise<void> {
    const { forLooks } = this.transport;
    if (forLooks?.takeTurn === undefined) return;
    let lockRequest: Promise<() => Promise<void>> | undefined;
    try {
      this.#releaseLock = await this.#callUntilStopped(
        "lock the queue against other operators",
        (signal) => lockRequest = forLooks.takeTurn!(this.queue, signal),
      );
    } catch (error) {
      // The lock may still be granted after the wait has failed. Release it if that happens.
      lockRequest?.then((release) => release()).catch(() => {});
      throw error;
    }
  }

  /** Emits a warning on the client, or to the console if there is no client. */
  warn(message: string): void {
    const hub = this.#client?.internals ?? new EventHub();
    hub.emit({ type: "warning", level: "warn", code: "transport", message });
  }

  size(): Promise<QueueSize> {
    return this.#callUntilStopped("count", () => this.transport.size!(this.queue));
  }

  /** Peeks at up to `max` messages in any state, starting after the cursor `after`. */
  async *peek(batchSize: number, max: number, after?: string): AsyncGenerator<readonly Peeked[]> {
    const options = {
      max: Math.min(max, Number.MAX_SAFE_INTEGER),
      ...(after !== undefined && { after }),
    };
    const iterator = this.transport.peek!(this.queue, options)[Symbol.asyncIterator]();
    const eventLoop = new EventLoopYield(this.clock);
    let isExhausted = false;
    const nextBatch = async (): Promise<Peeked[]> => {
      const batch: Peeked[] = [];
      for (let bytes = 0; !isExhausted && batch.length < batchSize && bytes < MAX_BATCH_BYTES;) {
        const { done, value } = await iterator.next();
        if (done) isExhausted = true;
        else {
          batch.push(value);
          bytes += value.body.length;
        }
      }
      return batch;
    };
    try {
      while (!isExhausted) {
        yield await this.#callUntilStopped("peek", nextBatch);
        await eventLoop.ifOverdue();
      }
    } finally {
      eventLoop.close();
      // After a timeout, `iterator.return` hangs too. Ignore its outcome, to report the timeout.
      const closing = callAsPromise(async () => await iterator.return?.()).catch(() => {});
      // Some transports peek by receiving. Let them requeue the messages before the run continues.
      if (this.transport.capabilities.peekReceives) {
        await this.#call("requeue the messages", () => closing).catch(() => {});
      }
    }
  }

  /** Yields up to `max` of the messages that are ready now, in batches, without receiving them. */
  async *peekDeliveries(batchSize: number, max: number): AsyncGenerator<readonly Delivery[]> {
    // Stop at the current length, so that a redriven message that fails again is not seen twice.
    // Contract: C185.
    let remaining = max < Infinity ? max : (await this.size()).ready;
    if (remaining === 0) return;
    for await (const batch of this.peek(batchSize, Infinity)) {
      const ready = batch.filter(isReady).slice(0, remaining);
      if (ready.length > 0) yield ready.map((peeked) => new PeekedDelivery(this.queue, peeked));
      remaining -= ready.length;
      if (remaining === 0) return;
    }
  }

  /**
   * Receives up to `max` of the messages that are ready now, in batches. A message that the run
   * republishes to this queue is not received a second time. Contract: C185.
   *
   * @param mayExceedMax If true, continues past `max` on an ordered queue, starting a new batch, so
   *   that the caller can republish the remaining messages and keep their order.
   * @param demand Limits the size of the next batch, unless it returns 0 or less.
   */
  async *receiveBatches(
    batchSize: number,
    max: number,
    mayExceedMax: boolean,
    demand: () => number,
  ): AsyncGenerator<readonly Delivery[]> {
    // A subscription from an earlier call has used up its snapshot, so it cannot be reused.
    const previous = this.#subscription;
    if (previous) await this.#call("close", (signal) => previous.close({ signal }));
    // `Infinity` means that a snapshot bounds the run, so no count is needed.
    let readyCount = Infinity;
    let waitMs = RECEIVE_TIMEOUT_MS;
    try {
      await this.#subscribe(Math.min(batchSize, max), true);
    } catch (error) {
      const isUnsupported = error instanceof BabelQueueError && error.code === "unsupported";
      if (!isUnsupported || !this.transport.capabilities.peek) throw error;
      // Without a snapshot, count the messages first, in order to stop before the republished ones.
      readyCount = 0;
      for await (const batch of this.peek(batchSize, mayExceedMax ? Infinity : max)) {
        readyCount += batch.filter(isReady).length;
      }
      waitMs = IDLE_TIMEOUT_MS;
      await this.#subscribe(Math.min(batchSize, max), false);
    }
    const limit = mayExceedMax && this.isOrdered ? readyCount : Math.min(readyCount, max);
    for (let receivedCount = 0; receivedCount < limit && !this.#stop.aborted;) {
      const startMs = this.clock.elapsed();
      const count = Math.min(batchSize, limit - receivedCount, demand() > 0 ? demand() : batchSize);
      const batch = await this.#call("receive", () => this.#subscription!.receive(count, waitMs));
      if (batch.length === 0) {
        if (this.clock.elapsed() - startMs >= RECEIVE_TIMEOUT_MS) {
          throw timeoutError("receive the remaining messages", RECEIVE_TIMEOUT_MS);
        }
        if (readyCount === Infinity || this.#stop.aborted) return;
        return this.warn(
          `stopped reading '${this.queue}' after ${receivedCount} of ${limit} messages, because ` +
            `no more arrived within ${IDLE_TIMEOUT_MS} ms. Another consumer may have the ` +
            "remaining messages. If not, run the operation again to read them",
        );
      }
      receivedCount += batch.length;
      yield batch;
    }
  }

  /** Publishes messages. If the call fails as a whole, every outcome is `uncertain`. */
  publish(queue: string, messages: readonly Outgoing[]): Promise<readonly PublishOutcome[]> {
    return this.#call(
      `publish to '${queue}'`,
      (signal) => this.transport.publish(queue, messages, { signal }),
    ).catch((error) => messages.map(() => ({ status: "uncertain", error: asError(error) })));
  }

  /**
   * Acknowledges (`ack`) or requeues (`return`) deliveries, and returns the result or error of
   * each. `PeekedDelivery` messages never left the queue, so requeueing them gives an empty array.
   */
  async settle(
    deliveries: readonly Delivery[],
    kind: "ack" | "return",
  ): Promise<(SettleResult | Error)[]> {
    if (deliveries.length === 0) return [];
    if (deliveries[0] instanceof PeekedDelivery) {
      return kind === "ack" ? await this.#remove(deliveries as readonly PeekedDelivery[]) : [];
    }
    const entries = deliveries.map((delivery) => ({ delivery, settlement: { kind } }));
    return await this.#call(
      "settle",
      () => Promise.all(this.#subscription!.settle(entries).map((result) => result.catch(asError))),
    ).catch((error) => deliveries.map(() => asError(error)));
  }

  /** Closes the subscription and releases the lock. Closes the transport if `connect` opened it. */
  async close(): Promise<void> {
    // A subscribe call that resolves after the run has ended must not leave a subscription open.
    if (!this.#subscription) this.#subscribeCall?.then((late) => late.close()).catch(() => {});
    await this.#call("close", async (signal) => {
      try {
        await this.#subscription?.close({ signal });
      } finally {
        await this.#releaseLock?.();
        if (this.#ownsTransport) await this.transport.close({ signal });
      }
    });
  }

  /** Removes peeked messages. One that is already gone counts as `expired`, like a lost lease. */
  #remove(messages: readonly PeekedDelivery[]): Promise<(SettleResult | Error)[]> {
    const peeked = messages.map((message) => message.peeked);
    return this.#call("remove", () => this.transport.remove!(this.queue, peeked)).then(
      (removed) => removed.map((wasRemoved) => wasRemoved ? "settled" : "expired"),
      (error) => messages.map(() => asError(error)),
    );
  }

  async #subscribe(prefetch: number, snapshot: boolean): Promise<void> {
    const lost = (delivery: Delivery): void => void this.lost.add(delivery);
    const options = { prefetch, snapshot, receiving: this.#stop, lost };
    this.#subscription = await this.#callUntilStopped(
      "subscribe",
      () => this.#subscribeCall = this.transport.subscribe(this.queue, options),
    );
  }

  /** Like `#call`, but also rejects with the stop signal's reason when that aborts. */
  #callUntilStopped<T>(action: string, call: (signal: AbortSignal) => Promise<T>): Promise<T> {
    this.#stop.throwIfAborted();
    return this.#call(action, call, this.#stop);
  }

  /** Calls the broker with a timeout. `action` completes the error message "Cannot …". */
  #call<T>(
    action: string,
    call: (signal: AbortSignal) => Promise<T>,
    stop?: AbortSignal,
  ): Promise<T> {
    const abortError = (): unknown =>
      stop?.aborted ? stop.reason : timeoutError(action, CALL_TIMEOUT_MS);
    return withTimeout(CALL_TIMEOUT_MS, this.clock, stop, call, abortError);
  }
}

function timeoutError(action: string, ms: number): ConnectionError {
  return new ConnectionError(`Cannot ${action}: no response within ${ms} ms`);
}
