/**
 * The dead-letter queue as a redrive uses it: connection, snapshot and writes, each with a timeout.
 *
 * @module
 */

import { consumingSide } from "../../internal/compat/transport.ts";
import { type Clock, systemClock, systemRandom } from "../../core/clock.ts";
import { BabelQueueError, ConnectionError } from "../../core/errors.ts";
import { asError } from "../../core/thrown.ts";
import type { BabelQueue } from "../../runtime/babel_queue.ts";
import { EventHub } from "../../runtime/api/events.ts";
import { EventLoopYield } from "../../internal/util/event_loop_yield.ts";
import { isOpenAlready } from "../../transports/kit/rules.ts";
import { promiseOf, withTimeout } from "../../internal/util/time_outs.ts";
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

/** Longest wait for the next message of a snapshot, in milliseconds. */
const RECEIVE_TIMEOUT_MS = 60_000;
/** Longest wait for any answer, in milliseconds. A Kafka group may first wait for a dead member. */
const CALL_TIMEOUT_MS = 90_000;
/** Without a snapshot, a queue that delivers nothing for so many milliseconds counts as empty. */
const QUIET_MS = 3_000;
/** A batch of a peek ends at so many bytes, so that large messages do not fill the memory. */
export const MAX_BATCH_BYTES = 4_194_304;

/** A message that was not received: it stays in its place on the queue until it is removed. */
export class InPlace implements Delivery {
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

/** Returns true when the transport can look at its messages for free, and remove single ones. */
export function removesInPlace({ capabilities, remove }: Transport): boolean {
  const { peek, peekReceives, size } = capabilities;
  return remove !== undefined && peek && size && !peekReceives;
}

/** Returns true when a message waits to be received. */
export function isReady({ state }: Peeked): boolean {
  return state === "ready";
}

/** One run's access to a dead-letter queue. */
export class Source {
  readonly queue: string;
  readonly transport: Transport;
  readonly clock: Clock;
  /** Deliveries that the broker has taken back. */
  readonly lost: WeakSet<Delivery> = new WeakSet();
  readonly #client: BabelQueue | undefined;
  readonly #stop: AbortSignal;
  #subscribing: Promise<Subscription> | undefined;
  #subscription: Subscription | undefined;
  #endTurn: (() => Promise<void>) | undefined;
  #ownsTransport = false;

  /** @param stop Ends receiving and the waits before it; writes and settles continue. */
  constructor(on: BabelQueue | Transport, queue: string, stop: AbortSignal) {
    this.#client = (on as Partial<BabelQueue> | null)?.internals && on as BabelQueue;
    this.transport = this.#client?.transport ?? on as Transport;
    if (typeof this.transport?.subscribe !== "function") {
      const message =
        `Cannot redrive '${queue}': the first argument is neither a client nor a transport`;
      throw new BabelQueueError("invalid_option", message);
    }
    this.queue = queue;
    this.clock = this.#client?.internals.clock ?? systemClock;
    this.#stop = stop;
  }

  /** True when the order of the queue has a meaning. It is known once the first batch has been received. */
  get isOrdered(): boolean {
    return this.transport.capabilities.order !== "none" || this.#subscription?.ordered === true;
  }

  /** Connects, unless the transport is open. */
  async connect(): Promise<void> {
    const client = this.#client;
    if (client) return await this.#wait("connect", (signal) => client.connect({ signal }));
    const hub = new EventHub();
    const context: TransportContext = {
      clock: this.clock,
      random: systemRandom,
      bytes: (length) => crypto.getRandomValues(new Uint8Array(length)),
      emit: (event) => event.type === "warning" && hub.emit({ level: "warn", ...event }),
    };
    try {
      await this.#wait("connect", (signal) => this.transport.open(context, { signal }));
      this.#ownsTransport = true;
    } catch (error) {
      if (!isOpenAlready(error)) throw error;
    }
  }

  /** Waits until no other operator works on the queue, where the broker needs that. `close` ends the turn. */
  async takeTurn(): Promise<void> {
    const { forLooks } = this.transport;
    if (forLooks?.takeTurn === undefined) return;
    let taking: Promise<() => Promise<void>> | undefined;
    try {
      this.#endTurn = await this.#wait(
        "wait for other operators",
        (signal) => taking = forLooks.takeTurn!(this.queue, signal),
      );
    } catch (error) {
      // A turn that comes after the run has ended must not block others.
      taking?.then((end) => end()).catch(() => {});
      throw error;
    }
  }

  /** Reports a warning through the client, or else on the console. */
  warn(message: string): void {
    const hub = this.#client?.internals ?? new EventHub();
    hub.emit({ type: "warning", level: "warn", code: "transport", message });
  }

  /** Counts the queue. */
  size(): Promise<QueueSize> {
    return this.#wait("count", () => this.transport.size!(this.queue));
  }

  /** Yields batches of `max` messages in all, whatever their state, without a write. */
  async *peek(size: number, max: number, after?: string): AsyncGenerator<readonly Peeked[]> {
    const options = {
      max: Math.min(max, Number.MAX_SAFE_INTEGER),
      ...(after !== undefined && { after }),
    };
    const messages = this.transport.peek!(this.queue, options)[Symbol.asyncIterator]();
    const eventLoop = new EventLoopYield(this.clock);
    let ended = false;
    const nextBatch = async (): Promise<Peeked[]> => {
      const batch: Peeked[] = [];
      for (let bytes = 0; !ended && batch.length < size && bytes < MAX_BATCH_BYTES;) {
        const { done, value } = await messages.next();
        if (done) ended = true;
        else {
          batch.push(value);
          bytes += value.body.length;
        }
      }
      return batch;
    };
    try {
      while (!ended) {
        yield await this.#wait("peek", nextBatch);
        await eventLoop.ifOverdue();
      }
    } finally {
      eventLoop.close();
      // After a timeout this call hangs too, and the timeout is the error to report.
      const returned = promiseOf(async () => await messages.return?.()).catch(() => {});
      // The messages must be back on their queue before the next step looks for them.
      if (this.transport.capabilities.peekReceives) {
        await this.#call("requeue the messages", () => returned).catch(() => {});
      }
    }
  }

  /** Yields batches of the messages that wait now, `max` in all, and leaves them where they are. */
  async *inPlace(size: number, max: number): AsyncGenerator<readonly Delivery[]> {
    // The length ends the run before the messages that fail again meanwhile. Contract: C185.
    let left = max < Infinity ? max : (await this.size()).ready;
    if (left === 0) return;
    for await (const batch of this.peek(size, Infinity)) {
      const waiting = batch.filter(isReady).slice(0, left);
      if (waiting.length > 0) yield waiting.map((peeked) => new InPlace(this.queue, peeked));
      if ((left -= waiting.length) === 0) return;
    }
  }

  /**
   * Yields batches of the messages that wait now, `max` in all. Contract: C185.
   *
   * @param whole True goes on behind `max` on an ordered queue, with a new batch.
   * @param wanted Returns the number of messages after which the next batch should end, if it is above 0.
   */
  async *batches(
    size: number,
    max: number,
    whole: boolean,
    wanted: () => number,
  ): AsyncGenerator<readonly Delivery[]> {
    // The subscription of an earlier pass has reached the end of its snapshot.
    const earlier = this.#subscription;
    if (earlier) await this.#call("close", (signal) => earlier.close({ signal }));
    let waiting = Infinity;
    let waitMs = RECEIVE_TIMEOUT_MS;
    try {
      await this.#subscribe(Math.min(size, max), true);
    } catch (error) {
      const unsupported = error instanceof BabelQueueError && error.code === "unsupported";
      if (!unsupported || !this.transport.capabilities.peek) throw error;
      // Without a snapshot the length of the queue ends the run before the restored messages.
      waiting = 0;
      for await (const batch of this.peek(size, whole ? Infinity : max)) {
        waiting += batch.filter(isReady).length;
      }
      waitMs = QUIET_MS;
      await this.#subscribe(Math.min(size, max), false);
    }
    const end = whole && this.isOrdered ? waiting : Math.min(waiting, max);
    for (let taken = 0; taken < end && !this.#stop.aborted;) {
      const startMs = this.clock.elapsed();
      const count = Math.min(size, end - taken, wanted() > 0 ? wanted() : size);
      const batch = await this.#call("receive", () => this.#subscription!.receive(count, waitMs));
      if (batch.length === 0) {
        if (this.clock.elapsed() - startMs >= RECEIVE_TIMEOUT_MS) {
          throw timeOut("receive the remaining messages", RECEIVE_TIMEOUT_MS);
        }
        if (waiting === Infinity || this.#stop.aborted) return;
        return this.warn(
          `this run ends after ${taken} of ${end} messages of '${this.queue}', because none arrived for ${QUIET_MS} ms; ` +
            "unless another receiver has the rest, run it again",
        );
      }
      taken += batch.length;
      yield batch;
    }
  }

  /** Publishes messages; it reports a rejection as the outcome of each. */
  publish(queue: string, messages: readonly Outgoing[]): Promise<readonly PublishOutcome[]> {
    return this.#call(
      `publish to '${queue}'`,
      (signal) => this.transport.publish(queue, messages, { signal }),
    ).catch((error) => messages.map(() => ({ status: "uncertain", error: asError(error) })));
  }

  /** Settles deliveries; it returns the result or the error of each. */
  async settle(
    deliveries: readonly Delivery[],
    kind: "ack" | "return",
  ): Promise<(SettleResult | Error)[]> {
    if (deliveries.length === 0) return [];
    if (deliveries[0] instanceof InPlace) {
      return kind === "ack" ? await this.#remove(deliveries as readonly InPlace[]) : [];
    }
    const entries = deliveries.map((delivery) => ({ delivery, settlement: { kind } }));
    return await this.#call(
      "settle",
      () => Promise.all(this.#subscription!.settle(entries).map((one) => one.catch(asError))),
    ).catch((error) => deliveries.map(() => asError(error)));
  }

  /** Closes the subscription, and the transport if `connect` opened it. */
  async close(): Promise<void> {
    // A subscription that arrives after the run has ended must not stay open.
    if (!this.#subscription) this.#subscribing?.then((late) => late.close()).catch(() => {});
    await this.#call("close", async (signal) => {
      try {
        await this.#subscription?.close({ signal });
      } finally {
        await this.#endTurn?.();
        if (this.#ownsTransport) await this.transport.close({ signal });
      }
    });
  }

  #remove(messages: readonly InPlace[]): Promise<(SettleResult | Error)[]> {
    const peeked = messages.map((message) => message.peeked);
    return this.#call("remove", () => this.transport.remove!(this.queue, peeked)).then(
      (removed) => removed.map((was) => was ? "settled" : "expired"),
      (error) => messages.map(() => asError(error)),
    );
  }

  async #subscribe(prefetch: number, snapshot: boolean): Promise<void> {
    const lost = (delivery: Delivery): void => void this.lost.add(delivery);
    const options = { prefetch, snapshot, receiving: this.#stop, lost };
    this.#subscription = await this.#wait(
      "subscribe",
      () => this.#subscribing = consumingSide(this.transport).subscribe(this.queue, options),
    );
  }

  /** Makes a call that a stop interrupts; it then rejects with the reason of the signal. */
  #wait<T>(doing: string, call: (signal: AbortSignal) => Promise<T>): Promise<T> {
    this.#stop.throwIfAborted();
    return this.#call(doing, call, this.#stop);
  }

  #call<T>(
    doing: string,
    call: (signal: AbortSignal) => Promise<T>,
    stop?: AbortSignal,
  ): Promise<T> {
    const late = (): unknown => stop?.aborted ? stop.reason : timeOut(doing, CALL_TIMEOUT_MS);
    return withTimeout(CALL_TIMEOUT_MS, this.clock, stop, call, late);
  }
}

function timeOut(doing: string, ms: number): ConnectionError {
  return new ConnectionError(`Cannot ${doing}: no answer within ${ms} ms`);
}
