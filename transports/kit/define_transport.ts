/**
 * Builds a `Transport` from a _driver_, which implements only what is specific to its broker. This
 * file adds what every broker shares: opening and closing, checks of queue names and delays, and a
 * _book_ for each subscription, which tracks its unsettled deliveries.
 *
 * @module
 */

import { Once } from "../../core/once.ts";
import { DeliveryBook } from "./book.ts";
import type { Book, Driver, DriverAdmin } from "./driver.ts";
import { assertQueueName, cannotOpen, notOpen, refuseDelays } from "./rules.ts";
import { SourceSubscription } from "./subscription.ts";
import { combineSignals, raceAbort } from "../../internal/util/timeouts.ts";
import type {
  SignalOptions,
  SubscribeOptions,
  Subscription,
  Transport,
  TransportContext,
} from "./transport.ts";

/**
 * Returns the transport's connection, or throws `closed` if the transport is not open.
 *
 * @param doing The action, for error messages, such as `count 'orders'`.
 * @param queue If given, the call also throws if the broker does not accept this queue name.
 */
export type UseConnection<Connection> = (doing: string, queue?: string) => Connection;

/**
 * Creates a transport from a driver. The transport opens once and cannot be reopened, rejects the
 * names and delays that the broker does not accept, and tracks the unsettled deliveries of each
 * subscription in a {@linkcode Book}.
 *
 * @param driver The broker-specific operations.
 * @param more Creates the extra methods that only this transport has. They get the connection by
 *   calling `use`.
 * @returns The transport, not yet open.
 */
export function defineTransport<Connection, Handle, More extends object = object>(
  driver: Driver<Connection, Handle>,
  more?: (use: UseConnection<Connection>) => More,
): Transport & More {
  const { name, capabilities, policy, admin = {} } = driver;
  const lifeCycle = new LifeCycle(driver);
  const useConnection: UseConnection<Connection> = (action, queue) =>
    lifeCycle.requireConnection(action, queue);
  const transport: Transport = {
    name,
    capabilities,
    policy,
    forCompanion: { checkName: (queue) => driver.checkName?.(queue), ...driver.forCompanion },
    ...(driver.checkHeaders && { checkHeaders: driver.checkHeaders.bind(driver) }),
    open: (context, options) => lifeCycle.open(context, options),
    publish(queue, messages, options) {
      try {
        const connection = useConnection(`publish to '${queue}'`, queue);
        refuseDelays(queue, messages, capabilities.publishDelay);
        options?.signal?.throwIfAborted();
        return driver.publish(connection, queue, messages, options?.signal);
      } catch (error) {
        return Promise.reject(error);
      }
    },
    subscribe: (queue, options) => lifeCycle.subscribe(queue, options),
    ...wrapAdminMethods(admin, useConnection),
    close: (options) => lifeCycle.close(options),
    [Symbol.asyncDispose](): Promise<void> {
      return this.close();
    },
  };
  return Object.assign(transport, more?.(useConnection));
}

/** Wraps each admin method that the driver has, so that it runs only on an open transport. */
function wrapAdminMethods<Connection>(
  admin: DriverAdmin<Connection>,
  useConnection: UseConnection<Connection>,
): Pick<Transport, keyof DriverAdmin<Connection>> {
  const methods: Pick<Transport, keyof DriverAdmin<Connection>> = {};
  if (admin.size) {
    methods.size = async (queue, options) =>
      await admin.size!(
        useConnection(`count '${queue}'`, queue),
        queue,
        // `gaps` asks which counts the broker cannot provide. `cheap` implies it.
        options?.cheap || options?.gaps,
        options?.cheap,
      );
  }
  if (admin.peek) {
    methods.peek = async function* (queue, options = {}) {
      yield* admin.peek!(useConnection(`peek at '${queue}'`, queue), queue, options);
    };
  }
  if (admin.queues) {
    methods.queues = async function* ({ signal, cheap } = {}) {
      const connection = useConnection("list the queues");
      signal?.throwIfAborted();
      yield* admin.queues!(connection, signal, cheap);
    };
  }
  if (admin.remove) {
    methods.remove = async (queue, messages) =>
      await admin.remove!(useConnection(`remove from '${queue}'`, queue), queue, messages);
  }
  if (admin.diagnose) {
    methods.diagnose = async (options) =>
      await admin.diagnose!(useConnection("check the queues"), options);
  }
  return methods;
}

/**
 * The state of one transport, which moves from `new` through `opening` to `open`. A failed open
 * returns it to `new`. `close` moves it from any state to `closed` immediately, and that is final.
 *
 * `close` does not wait for an `open` or a `subscribe` in progress. Those calls check the state
 * again after the driver returns, and release what they have created.
 */
class LifeCycle<Connection, Handle> {
  readonly #driver: Driver<Connection, Handle>;
  /** The broker's name in error messages. */
  readonly #title: string;
  readonly #subscriptions: Set<Subscription> = new Set();
  readonly #books: Set<Book<Handle>> = new Set();
  /** Books for which the driver's `listen` has not returned yet. */
  readonly #booksAwaitingSource: Set<DeliveryBook<Handle>> = new Set();
  /** Aborted during `close`, after the subscriptions have closed and before the driver closes. */
  readonly #closedController: AbortController = new AbortController();
  /** Aborted when the signal of any `close` call aborts. */
  readonly #closeDeadline: AbortController = new AbortController();
  readonly #emittedWarnings: Once = new Once();
  #state: "new" | "opening" | "open" | "closed" = "new";
  /** Set by a successful `open`. */
  #session: { readonly connection: Connection; readonly context: TransportContext } | undefined;
  #shutdownPromise: Promise<void> | undefined;

  constructor(driver: Driver<Connection, Handle>) {
    this.#driver = driver;
    this.#title = driver.title ?? driver.name;
  }

  get #isClosed(): boolean {
    return this.#state === "closed";
  }

  /** Implements {@linkcode UseConnection}. */
  requireConnection(action: string, queue?: string): Connection {
    if (this.#state !== "open") throw notOpen(action, this.#title, this.#isClosed);
    if (queue !== undefined) {
      assertQueueName(queue);
      this.#driver.checkName?.(queue);
    }
    return this.#session!.connection;
  }

  async open(context: TransportContext, options?: SignalOptions): Promise<void> {
    if (this.#state !== "new") throw cannotOpen(this.#title, this.#isClosed);
    options?.signal?.throwIfAborted();
    this.#state = "opening";
    const closed = this.#closedController.signal;
    const { signal, end: removeListeners } = combineSignals([options?.signal, closed]);
    // While the broker is down, `open` is retried, and each attempt would repeat the same warnings
    // about settings. Emit each of them only once.
    const emit: TransportContext["emit"] = (event) => {
      const isSettingWarning = event.type === "warning" && event.code === "setting";
      if (!isSettingWarning || this.#emittedWarnings.first(event.message)) context.emit(event);
    };
    // The context may be a class instance, whose getters and methods the spread does not copy.
    const driverContext: TransportContext = {
      ...context,
      clock: context.clock,
      random: () => context.random(),
      bytes: (length) => context.bytes(length),
      emit,
    };
    let connection: Connection;
    try {
      connection = await this.#driver.open(driverContext, { signal, closed, books: this.#books });
    } catch (error) {
      if (this.#isClosed) throw cannotOpen(this.#title, true);
      this.#state = "new";
      throw error;
    } finally {
      removeListeners();
    }
    if (this.#isClosed) {
      await this.#driver.close(connection, closed);
      throw cannotOpen(this.#title, true);
    }
    this.#session = { connection, context };
    this.#state = "open";
  }

  async subscribe(queue: string, options: SubscribeOptions): Promise<Subscription> {
    const action = `subscribe to '${queue}'`;
    const connection = this.requireConnection(action, queue);
    const { clock } = this.#session!.context;
    const book = new DeliveryBook<Handle>(queue, options, clock);
    let subscription: Subscription | undefined;
    const onClose = (): void => {
      this.#books.delete(book);
      if (subscription !== undefined) this.#subscriptions.delete(subscription);
    };
    this.#books.add(book);
    this.#booksAwaitingSource.add(book);
    try {
      const source = await this.#driver.listen(connection, book);
      subscription = new SourceSubscription({ source, book, clock, title: this.#title, onClose });
    } catch (error) {
      book.end();
      onClose();
      throw this.#isClosed ? notOpen(action, this.#title, true) : error;
    } finally {
      this.#booksAwaitingSource.delete(book);
    }
    if (this.#isClosed) {
      // The transport closed during `listen`. The aborted signal skips any wait for the broker.
      await subscription.close({ signal: AbortSignal.abort() });
      throw notOpen(action, this.#title, true);
    }
    this.#subscriptions.add(subscription);
    return subscription;
  }

  async close({ signal }: SignalOptions = {}): Promise<void> {
    if (signal?.aborted) this.#closeDeadline.abort();
    this.#shutdownPromise ??= this.#shutDown();
    // All calls share one shutdown, so a later call's signal also cuts the first call's wait short.
    await raceAbort(this.#shutdownPromise, signal, () => this.#closeDeadline.abort());
    await this.#shutdownPromise;
  }

  async #shutDown(): Promise<void> {
    const { signal } = this.#closeDeadline;
    this.#state = "closed";
    for (const book of this.#booksAwaitingSource) book.end();
    // Close the subscriptions first, because their last settlements and writes need the connection.
    // At the deadline, close the remaining ones again with the aborted signal, to end their waits.
    const subscriptionCloses = [...this.#subscriptions].map((subscription) => subscription.close());
    if (subscriptionCloses.length > 0) {
      await raceAbort(
        Promise.all(subscriptionCloses),
        signal,
        () => Promise.all([...this.#subscriptions].map((pending) => pending.close({ signal }))),
      );
    }
    this.#closedController.abort(new Error("the transport is closed"));
    if (this.#session === undefined) return;
    const disconnected = Promise.resolve(this.#driver.close(this.#session.connection, signal));
    await raceAbort(disconnected, signal, () => {});
  }
}
