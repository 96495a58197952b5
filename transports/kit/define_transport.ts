/**
 * The shell of a transport: the life cycle and the refusals that are the same on every broker.
 *
 * @module
 */

import { Once } from "../../core/once.ts";
import { withDeprecatedCalls } from "../../internal/compat/transport.ts";
import { DeliveryBook } from "./book.ts";
import type { Book, Driver, DriverAdmin } from "./driver.ts";
import { assertQueueName, cannotOpen, notOpen, refuseDelays } from "./rules.ts";
import { ShellSubscription } from "./subscription.ts";
import { firstOf } from "../../internal/util/time_outs.ts";
import type {
  SignalOptions,
  SubscribeOptions,
  Subscription,
  Transport,
  TransportContext,
} from "./transport.ts";

/**
 * Returns the connection of a transport that is open, and throws `closed` otherwise.
 *
 * @param doing The action that needs it, for instance `count 'orders'`.
 * @param queue A name to check.
 */
export type UseConnection<Connection> = (doing: string, queue?: string) => Connection;

/**
 * Creates a transport from a driver. The transport opens once and cannot be reopened, rejects the
 * names and delays that the broker does not accept, and tracks the unsettled deliveries of each
 * subscription in a {@linkcode Book}.
 *
 * @param driver The broker-specific operations.
 * @param more Creates the extra methods that only this transport has.
 * @returns The transport, not yet open.
 */
export function defineTransport<Connection, Handle, More extends object = object>(
  driver: Driver<Connection, Handle>,
  more?: (use: UseConnection<Connection>) => More,
): Transport & More {
  const { name, capabilities, policy, admin = {} } = driver;
  const life = new LifeCycle(driver);
  const use: UseConnection<Connection> = (doing, queue) => life.use(doing, queue);
  const transport: Transport = {
    name,
    capabilities,
    policy,
    forCompanion: { checkName: (queue) => driver.checkName?.(queue), ...driver.forCompanion },
    open: (context, options) => life.open(context, options),
    publish(queue, messages, options) {
      try {
        const connection = use(`publish to '${queue}'`, queue);
        refuseDelays(queue, messages, capabilities.publishDelay);
        options?.signal?.throwIfAborted();
        return driver.publish(connection, queue, messages, options?.signal);
      } catch (error) {
        return Promise.reject(error);
      }
    },
    subscribe: (queue, options) => life.subscribe(queue, options),
    ...adminMembers(admin, use),
    close: (options) => life.close(options),
    [Symbol.asyncDispose](): Promise<void> {
      return this.close();
    },
  };
  return Object.assign(withDeprecatedCalls(transport), more?.(use));
}

function adminMembers<Connection>(
  admin: DriverAdmin<Connection>,
  use: UseConnection<Connection>,
): Pick<Transport, keyof DriverAdmin<Connection>> {
  const members: Pick<Transport, keyof DriverAdmin<Connection>> = {};
  if (admin.size) {
    members.size = async (queue, options) =>
      await admin.size!(
        use(`count '${queue}'`, queue),
        queue,
        options?.cheap || options?.gaps,
        options?.cheap,
      );
  }
  if (admin.peek) {
    members.peek = async function* (queue, options = {}) {
      yield* admin.peek!(use(`peek at '${queue}'`, queue), queue, options);
    };
  }
  if (admin.queues) {
    members.queues = async function* ({ signal, cheap } = {}) {
      const connection = use("list the queues");
      signal?.throwIfAborted();
      yield* admin.queues!(connection, signal, cheap);
    };
  }
  if (admin.remove) {
    members.remove = async (queue, messages) =>
      await admin.remove!(use(`remove from '${queue}'`, queue), queue, messages);
  }
  if (admin.diagnose) {
    members.diagnose = async (options) => await admin.diagnose!(use("check the queues"), options);
  }
  return members;
}

/** The state of one transport, from its first `open` to the end of its `close`. */
class LifeCycle<Connection, Handle> {
  readonly #driver: Driver<Connection, Handle>;
  readonly #title: string;
  readonly #subscriptions: Set<Subscription> = new Set();
  readonly #books: Set<Book<Handle>> = new Set();
  /** The books whose source is being made. */
  readonly #subscribing: Set<DeliveryBook<Handle>> = new Set();
  /** Aborted when the subscriptions have closed. */
  readonly #closed: AbortController = new AbortController();
  /** Aborted by the signal of any call of `close`. */
  readonly #deadline: AbortController = new AbortController();
  readonly #warned: Once = new Once();
  #state: "new" | "opening" | "open" | "closed" = "new";
  #open: { readonly connection: Connection; readonly context: TransportContext } | undefined;
  #closing: Promise<void> | undefined;

  constructor(driver: Driver<Connection, Handle>) {
    this.#driver = driver;
    this.#title = driver.title ?? driver.name;
  }

  get #isClosed(): boolean {
    return this.#state === "closed";
  }

  use(doing: string, queue?: string): Connection {
    if (this.#state !== "open") throw notOpen(doing, this.#title, this.#isClosed);
    if (queue !== undefined) {
      assertQueueName(queue);
      this.#driver.checkName?.(queue);
    }
    return this.#open!.connection;
  }

  async open(context: TransportContext, options?: SignalOptions): Promise<void> {
    if (this.#state !== "new") throw cannotOpen(this.#title, this.#isClosed);
    options?.signal?.throwIfAborted();
    this.#state = "opening";
    const closed = this.#closed.signal;
    const { signal, end } = firstOf([options?.signal, closed]);
    // While the broker is down, each attempt to open finds the same settings.
    const emit: TransportContext["emit"] = (event) => {
      const isOfSetting = event.type === "warning" && event.code === "setting";
      if (!isOfSetting || this.#warned.first(event.message)) context.emit(event);
    };
    const forDriver: TransportContext = {
      ...context,
      clock: context.clock,
      random: () => context.random(),
      bytes: (length) => context.bytes(length),
      emit,
    };
    let connection: Connection;
    try {
      connection = await this.#driver.open(forDriver, { signal, closed, books: this.#books });
    } catch (error) {
      if (this.#isClosed) throw cannotOpen(this.#title, true);
      this.#state = "new";
      throw error;
    } finally {
      end();
    }
    if (this.#isClosed) {
      await this.#driver.close(connection, closed);
      throw cannotOpen(this.#title, true);
    }
    this.#open = { connection, context };
    this.#state = "open";
  }

  async subscribe(queue: string, options: SubscribeOptions): Promise<Subscription> {
    const doing = `subscribe to '${queue}'`;
    const connection = this.use(doing, queue);
    const { clock } = this.#open!.context;
    const book = new DeliveryBook<Handle>(queue, options, clock);
    let subscription: Subscription | undefined;
    const onClose = (): void => {
      this.#books.delete(book);
      if (subscription !== undefined) this.#subscriptions.delete(subscription);
    };
    this.#books.add(book);
    this.#subscribing.add(book);
    try {
      const source = await this.#driver.listen(connection, book);
      subscription = new ShellSubscription({ source, book, clock, title: this.#title, onClose });
    } catch (error) {
      book.end();
      onClose();
      throw this.#isClosed ? notOpen(doing, this.#title, true) : error;
    } finally {
      this.#subscribing.delete(book);
    }
    if (this.#isClosed) {
      await subscription.close({ signal: AbortSignal.abort() });
      throw notOpen(doing, this.#title, true);
    }
    this.#subscriptions.add(subscription);
    return subscription;
  }

  async close({ signal }: SignalOptions = {}): Promise<void> {
    if (signal?.aborted) this.#deadline.abort();
    this.#closing ??= this.#close();
    // The signal of a later call also ends the wait of the first one.
    await firstOf(this.#closing, signal, () => this.#deadline.abort());
    await this.#closing;
  }

  async #close(): Promise<void> {
    const { signal } = this.#deadline;
    this.#state = "closed";
    for (const book of this.#subscribing) book.end();
    // The subscriptions close first, because their last settles and writes need the connection.
    const closing = [...this.#subscriptions].map((one) => one.close());
    if (closing.length > 0) {
      await firstOf(
        Promise.all(closing),
        signal,
        () => Promise.all([...this.#subscriptions].map((one) => one.close({ signal }))),
      );
    }
    this.#closed.abort(new Error("the transport is closed"));
    if (this.#open === undefined) return;
    const disconnected = Promise.resolve(this.#driver.close(this.#open.connection, signal));
    await firstOf(disconnected, signal, () => {});
  }
}
