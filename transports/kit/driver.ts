/**
 * The interfaces between the shell and a driver. A driver holds only what its broker does, and
 * `defineTransport` makes a transport of it.
 *
 * @module
 */

import type {
  Delivery,
  DiagnoseOptions,
  Finding,
  Outgoing,
  Peeked,
  PeekOptions,
  PublishOutcome,
  QueueSize,
  Settlement,
  SettleResult,
  SubscribeOptions,
  Transport,
  TransportContext,
} from "./transport.ts";

/**
 * The operations of one broker. `defineTransport` calls them only while the transport is open, and
 * only with names and delays that it has checked.
 *
 * @typeParam Connection The result of `open`, which every other method gets.
 * @typeParam Handle The value that the driver needs to settle one delivery, such as a tag or a
 *   receipt.
 */
export interface Driver<Connection, Handle>
  extends Pick<Transport, "name" | "capabilities" | "policy" | "forCompanion"> {
  /**
   * The name as it is written in a sentence, for instance `Service Bus`.
   *
   * @default {name}
   */
  readonly title?: string;
  /**
   * Throws for a queue name that the broker does not accept. `defineTransport` already rejects the
   * empty name.
   */
  checkName?(queue: string): void;
  /**
   * Connects and checks the connection. On failure it must release everything that it created,
   * because it may be called again.
   */
  open(context: TransportContext, options: OpenOptions<Handle>): Connection | Promise<Connection>;
  /**
   * Publishes as {@linkcode Transport.publish} does, usually through a `PublishWindow`. The driver applies the
   * `delayMs` of each message. It copies a body that it keeps after the call, because the bytes belong to the caller.
   */
  publish(
    connection: Connection,
    queue: string,
    messages: readonly Outgoing[],
    signal: AbortSignal | undefined,
  ): Promise<readonly PublishOutcome[]>;
  /**
   * Creates the source of one subscription. On failure it must release everything that it created.
   * Its waits must end when `book.ended` aborts.
   */
  listen(connection: Connection, book: Book<Handle>): Source<Handle> | Promise<Source<Handle>>;
  /** The methods for tools. The transport has only those that you provide here. */
  readonly admin?: DriverAdmin<Connection>;
  /** Disconnects, once, after the subscriptions have closed. When `signal` aborts, it destroys what is left. */
  close(connection: Connection, signal: AbortSignal): void | Promise<void>;
}

/** The options that {@linkcode Driver.open} gets. */
export interface OpenOptions<Handle> {
  /** Ends this attempt: the caller has given up, or the transport closes. */
  readonly signal: AbortSignal;
  /** Aborted when the transport closes, after its subscriptions and before {@linkcode Driver.close}. */
  readonly closed: AbortSignal;
  /** The books of the subscriptions, always current. */
  readonly books: ReadonlySet<Book<Handle>>;
}

/** The optional methods of a {@linkcode Transport}, as a driver writes them. */
export interface DriverAdmin<Connection> {
  /**
   * Counts the messages of a queue. The result has `unknown` and `missing` only with `gaps`. For
   * `cheap`, see `SizeOptions`.
   */
  size?(connection: Connection, queue: string, gaps?: boolean, cheap?: boolean): Promise<QueueSize>;
  /** Reads waiting messages without removing any. */
  peek?(connection: Connection, queue: string, options: PeekOptions): AsyncIterable<Peeked>;
  /** Lists the queues. With `cheap`, the list may be a minute old. */
  queues?(
    connection: Connection,
    signal: AbortSignal | undefined,
    cheap?: boolean,
  ): AsyncIterable<string> | Iterable<string>;
  /** Removes ready messages that `peek` returned. */
  remove?(
    connection: Connection,
    queue: string,
    messages: readonly Peeked[],
  ): Promise<readonly boolean[]>;
  /** Checks the broker's setup. */
  diagnose?(connection: Connection, options: DiagnoseOptions): Promise<readonly Finding[]>;
}

/** A delivery in a {@linkcode Book}. */
export interface BookEntry<Handle> {
  /** The delivery that the worker has. */
  readonly delivery: Delivery;
  /** The value that the driver needs to settle it. */
  readonly handle: Handle;
}

/** Tracks the unsettled deliveries and the lifecycle of one subscription. */
export interface Book<Handle> {
  /** The queue. */
  readonly queue: string;
  /** The options of `subscribe`. Use `stopped` and `lose` of the book, not `receiving` and `lost`. */
  readonly options: SubscribeOptions;
  /** Aborted when receiving ends, at the latest when `close` begins. It ends the wait of a receive. */
  readonly stopped: AbortSignal;
  /** Aborted when the subscription must stop waiting for the broker. It cancels every request. */
  readonly ended: AbortSignal;
  /** True while a delivery is unsettled, or its settlement is not confirmed yet. */
  readonly busy: boolean;
  /**
   * Registers a delivery that `receive` is about to return, and returns it. With leases, the
   * delivery needs its `leaseUntilMs`, or the worker never extends it.
   */
  enter(delivery: Delivery, handle: Handle): Delivery;
  /** Returns the handle of a delivery while it is unsettled. */
  handleOf(delivery: Delivery): Handle | undefined;
  /** Returns the handles of all unsettled deliveries, and of those in a `write`. */
  handles(): Handle[];
  /** Reports unsettled deliveries as lost: all of them, or those for which `which` returns true. */
  lose(cause: Error, which?: (handle: Handle) => boolean): void;
  /** Makes `close` wait for work that outlasts the call that began it, and returns that work. */
  track<T>(work: Promise<T>): Promise<T>;
  /**
   * Writes the copy or the dead letter that replaces a delivery. `settle` calls it before it
   * acknowledges the original.
   *
   * A broker that does both in one step needs no `write`. When that step is refused, the driver
   * registers the delivery again and throws a `SettleWriteError`.
   *
   * @param queue The target queue.
   * @param publish Publishes the one message. It must end when its signal aborts: after 20
   *   seconds, or with `ended`.
   * @returns False when the delivery was lost meanwhile, so that it must not be acknowledged.
   * @throws {SettleWriteError} when the write is not confirmed. The delivery is unsettled again,
   *   unless it was lost.
   */
  // Contract: G36.
  write(
    entry: BookEntry<Handle>,
    queue: string,
    publish: (signal: AbortSignal) => Promise<readonly PublishOutcome[]>,
  ): Promise<boolean>;
}

/** The settlements that every {@linkcode Source} carries out. */
export type SourceSettlement = Exclude<Settlement, { kind: "leave" | "deadLetterNatively" }>;

/**
 * Receives from one queue and settles its messages. Its methods are called only for unsettled
 * deliveries.
 */
export interface Source<Handle> {
  /**
   * As in a `Subscription`; it may change at any time.
   *
   * @default {1}
   */
  readonly maxConcurrentReceives?: number;
  /** As in a `Subscription`. */
  readonly receiveBatchSize?: number;
  /** As in a `Subscription`; it may change at any time. */
  readonly lookAhead?: number | undefined;
  /** As in a `Subscription`. */
  readonly cumulative?: boolean | undefined;
  /** As in a `Subscription`. */
  readonly ordered?: boolean | undefined;
  /** As in a `Subscription`. */
  readonly fixedWindow?: boolean | undefined;
  /** As in a `Subscription`. */
  handlerTimeoutOf?(timeoutMs: number): number;
  /** As in a `Subscription`. The first size is `book.options.window`. */
  resize?(window: number): void;
  /** As in a `Subscription`. */
  runsAlone?(entry: BookEntry<Handle>, isAlone?: boolean): Promise<void>;
  /** The size of a snapshot. The transport asks for no more deliveries than these. */
  readonly maxDeliveries?: number | undefined;
  /**
   * Receives 1 to `max` messages and registers them with `book.enter`. Returns `[]` after `waitMs`
   * or when `stopped` aborts.
   */
  receive(max: number, waitMs: number): Promise<readonly Delivery[]>;
  /**
   * Settles a delivery. It is already removed from the book. Where `policy.retryDelay` is `native`,
   * the driver applies the `delayMs` of a retry or a release. Returns `"expired"` when the broker
   * has already requeued the message.
   */
  settle(
    entry: BookEntry<Handle>,
    settlement: SourceSettlement,
  ): SettleResult | Promise<SettleResult>;
  /**
   * Called after all settlements of a batch, in the same tick, so that they can be sent together.
   * It must not throw.
   */
  flush?(): void;
  /**
   * Moves a message to the broker's native dead-letter queue. Without this method, the transport
   * rejects that settlement.
   */
  deadLetterNatively?(
    entry: BookEntry<Handle>,
    settlement: Extract<Settlement, { kind: "deadLetterNatively" }>,
  ): SettleResult | Promise<SettleResult>;
  /**
   * Requeues a message that is unsettled at `close`, the oldest first. If that fails, the broker
   * redelivers it by itself.
   */
  giveBack(handle: Handle): unknown;
  /**
   * Extends a lease, by a length that the driver chooses. It returns the new end in Unix
   * milliseconds, or null when the lease is lost. The delivery's `leaseUntilMs` stays as it was, so
   * keep the new end in the handle.
   */
  extend?(handle: Handle): number | null | Promise<number | null>;
  /**
   * Returns true when a lease has ended, extensions included. The transport then forgets the
   * delivery. A worker never settles such a delivery, so without this method it stays in the book
   * until `close`.
   */
  isExpired?(entry: BookEntry<Handle>): boolean;
  /**
   * Frees the resources of a delivery that ends without a call to the broker, because it is left or
   * has expired.
   */
  forget?(handle: Handle): void;
  /**
   * Called once when receiving stops. It requeues the messages that have arrived but were not
   * passed to the worker.
   */
  stop?(): void | Promise<void>;
  /** Called once at the end, after the unsettled messages were requeued. */
  close?(): void | Promise<void>;
}
