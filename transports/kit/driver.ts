/**
 * The interfaces that you implement to support a broker with `defineTransport`.
 *
 * - A `Driver` connects, publishes and disconnects. It contains only what is broker-specific.
 * - A `Source` receives and settles messages. The driver creates one for each subscription.
 * - A `Book` tracks a subscription's unsettled deliveries. `defineTransport` provides it.
 *
 * To _settle_ a delivery is to acknowledge, retry, requeue or dead-letter it.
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
 * only with queue names and delays that it has validated.
 *
 * @typeParam Connection The result of `open`, which is passed to the other methods.
 * @typeParam Handle The value that the driver needs to settle one delivery, such as a tag or a
 *   receipt.
 */
export interface Driver<Connection, Handle>
  extends Pick<Transport, "name" | "capabilities" | "policy" | "forCompanion" | "checkHeaders"> {
  /**
   * The broker's name as it appears in error messages, such as `Service Bus`.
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
   * Connects, and verifies that the connection works. On failure it must release everything that
   * it created, because it may be called again.
   */
  open(context: TransportContext, options: OpenOptions<Handle>): Connection | Promise<Connection>;
  /**
   * Implements {@linkcode Transport.publish}, usually with a `PublishWindow`. The driver must apply
   * each message's `delayMs`. The caller owns the bodies, so copy any that outlive the call.
   */
  publish(
    connection: Connection,
    queue: string,
    messages: readonly Outgoing[],
    signal: AbortSignal | undefined,
  ): Promise<readonly PublishOutcome[]>;
  /**
   * Creates the source for one subscription. On failure it must release everything that it created.
   * It must stop waiting when `book.ended` aborts.
   */
  listen(connection: Connection, book: Book<Handle>): Source<Handle> | Promise<Source<Handle>>;
  /** Optional methods for operators' tools. The transport has only the methods provided here. */
  readonly admin?: DriverAdmin<Connection>;
  /**
   * Disconnects. It is called once, after the subscriptions have closed. When `signal` aborts, it
   * must destroy any remaining resources.
   */
  close(connection: Connection, signal: AbortSignal): void | Promise<void>;
}

/** The options passed to {@linkcode Driver.open}. */
export interface OpenOptions<Handle> {
  /** Aborts this attempt, because the caller has given up or the transport is closing. */
  readonly signal: AbortSignal;
  /** Aborted during close, after the subscriptions and before {@linkcode Driver.close}. */
  readonly closed: AbortSignal;
  /** A live view of the books of all current subscriptions. */
  readonly books: ReadonlySet<Book<Handle>>;
}

/** A driver's side of the optional {@linkcode Transport} methods that inspect or edit queues. */
export interface DriverAdmin<Connection> {
  /**
   * Counts a queue's messages. Only if `gaps` is true, the result also reports which counts are
   * `unknown` and whether the queue is `missing`. If `cheap` is true, use a small, fixed number of
   * requests, however long the queue is.
   */
  size?(connection: Connection, queue: string, gaps?: boolean, cheap?: boolean): Promise<QueueSize>;
  /** Reads waiting messages without removing any. */
  peek?(connection: Connection, queue: string, options: PeekOptions): AsyncIterable<Peeked>;
  /** Lists the queues. If `cheap` is true, the list may be up to a minute old. */
  queues?(
    connection: Connection,
    signal: AbortSignal | undefined,
    cheap?: boolean,
  ): AsyncIterable<string> | Iterable<string>;
  /** Removes ready messages that `peek` returned. Returns false for each that was already gone. */
  remove?(
    connection: Connection,
    queue: string,
    messages: readonly Peeked[],
  ): Promise<readonly boolean[]>;
  /** Checks the broker's setup for settings that can lose or stall messages. */
  diagnose?(connection: Connection, options: DiagnoseOptions): Promise<readonly Finding[]>;
}

/** A delivery in a {@linkcode Book}. */
export interface BookEntry<Handle> {
  /** The delivery that was passed to the worker. */
  readonly delivery: Delivery;
  /** The value that the driver needs to settle the delivery. */
  readonly handle: Handle;
}

/** Tracks the unsettled deliveries and the lifecycle of one subscription. */
export interface Book<Handle> {
  /** The name of the queue that the subscription receives from. */
  readonly queue: string;
  /** The `subscribe` options. Use the book's `stopped` and `lose`, not `receiving` and `lost`. */
  readonly options: SubscribeOptions;
  /** Aborted when receiving stops, at the latest when `close` begins. Receives must then return. */
  readonly stopped: AbortSignal;
  /** Aborted when the subscription must stop waiting for the broker. Use it to cancel requests. */
  readonly ended: AbortSignal;
  /** True while any delivery is unsettled, or any settlement is still unconfirmed. */
  readonly busy: boolean;
  /**
   * Registers a delivery that `receive` is about to return, and returns it. If the broker has
   * leases, set the delivery's `leaseUntilMs`, or else the worker never extends the lease.
   */
  enter(delivery: Delivery, handle: Handle): Delivery;
  /** Returns a delivery's handle, or undefined if the delivery is no longer unsettled. */
  handleOf(delivery: Delivery): Handle | undefined;
  /** Returns the handles of all deliveries that are unsettled or have a `write` in progress. */
  handles(): Handle[];
  /**
   * Removes unsettled deliveries that can no longer be settled, as when their channel has closed,
   * and reports them to the worker as lost. `which` selects the deliveries; the default is all.
   */
  lose(cause: Error, which?: (handle: Handle) => boolean): void;
  /** Makes `close` wait for background work, and returns the same promise. */
  track<T>(work: Promise<T>): Promise<T>;
  /**
   * Publishes the message that replaces a delivery: a dead letter, or a copy that retries or
   * requeues it. Call it from `settle`, before you acknowledge the original.
   *
   * A broker that does both in one step does not need `write`. If that step is refused, the driver
   * must `enter` the delivery again and throw a `SettleWriteError`.
   *
   * @param queue The target queue.
   * @param publish Publishes the single message. It must return when its signal aborts, which
   *   happens after 20 seconds or when `ended` aborts.
   * @returns False if the delivery was lost in the meantime. It must then not be acknowledged.
   * @throws {SettleWriteError} if the write is not confirmed. The delivery is then unsettled again,
   *   unless it was lost.
   */
  // The write is confirmed before the original is settled. Contract: G36.
  write(
    entry: BookEntry<Handle>,
    queue: string,
    publish: (signal: AbortSignal) => Promise<readonly PublishOutcome[]>,
  ): Promise<boolean>;
}

/** The settlements that every {@linkcode Source} must support. */
export type SourceSettlement = Exclude<Settlement, { kind: "leave" | "deadLetterNatively" }>;

/** Receives and settles one queue's messages. Its methods are given only unsettled deliveries. */
export interface Source<Handle> {
  /**
   * Maximum number of concurrent `receive` calls. It may change at any time.
   *
   * @default {1}
   */
  readonly maxConcurrentReceives?: number;
  /** The number of messages that fills one `receive`. See `Subscription.receiveBatchSize`. */
  readonly receiveBatchSize?: number;
  /**
   * How many deliveries may wait in the worker while an earlier message with their key is running.
   * It may change at any time. See `Subscription.lookAhead`.
   */
  readonly lookAhead?: number | undefined;
  /** True if a requeue also redelivers all later messages. See `Subscription.cumulative`. */
  readonly cumulative?: boolean | undefined;
  /** True if an unsettled message holds back its partition or key. See `Subscription.ordered`. */
  readonly ordered?: boolean | undefined;
  /** True if the worker must not prefetch from this queue. See `Subscription.fixedWindow`. */
  readonly fixedWindow?: boolean | undefined;
  /** Shortens a handler's timeout to fit the broker's. See `Subscription.handlerTimeoutOf`. */
  handlerTimeoutOf?(timeoutMs: number): number;
  /**
   * Sets how many unsettled messages the worker wants, initially `book.options.window`. See
   * `Subscription.resize`.
   */
  resize?(window: number): void;
  /** Called before a message suspected of a crash runs alone. See `Subscription.runsAlone`. */
  runsAlone?(entry: BookEntry<Handle>, isAlone?: boolean): Promise<void>;
  /** For a `snapshot` subscription, the total number of deliveries after which receiving stops. */
  readonly maxDeliveries?: number | undefined;
  /**
   * Receives 1 to `max` messages and registers them with `book.enter`. Returns `[]` after `waitMs`
   * or when `book.stopped` aborts.
   */
  receive(max: number, waitMs: number): Promise<readonly Delivery[]>;
  /**
   * Settles a delivery, which has already been removed from the book. If `policy.retryDelay` is
   * `native`, the driver must apply the `delayMs` of a retry or a release. Returns `"expired"` if
   * the broker has already requeued the message.
   */
  settle(
    entry: BookEntry<Handle>,
    settlement: SourceSettlement,
  ): SettleResult | Promise<SettleResult>;
  /**
   * Called after `settle` has been called for each delivery of a batch, in the same tick, so that
   * the settlements can be sent together. It must not throw.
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
   * Requeues a message that is still unsettled at `close`. Calls go from the oldest message to the
   * newest. A failure is ignored, because the broker then redelivers the message by itself.
   */
  giveBack(handle: Handle): unknown;
  /**
   * Extends a lease by a duration that the driver chooses. Returns the new expiry in Unix
   * milliseconds, or null if the lease is lost. The delivery's `leaseUntilMs` is not updated, so
   * store the new expiry in the handle.
   */
  extend?(handle: Handle): number | null | Promise<number | null>;
  /**
   * Returns true if a lease has expired, taking extensions into account. The transport then forgets
   * the delivery. A worker never settles an expired delivery, so without this method it would stay
   * in the book until `close`.
   */
  isExpired?(entry: BookEntry<Handle>): boolean;
  /**
   * Frees the resources of a delivery that is dropped without a call to the broker, because its
   * settlement is `leave` or its lease has expired.
   */
  forget?(handle: Handle): void;
  /**
   * Called once when receiving stops. It must requeue the messages that have arrived but were not
   * passed to the worker.
   */
  stop?(): void | Promise<void>;
  /** Called once as the last step of closing, after the unsettled messages have been requeued. */
  close?(): void | Promise<void>;
}
