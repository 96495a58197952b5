/**
 * Defines `BabelQueue`, the client with which applications publish and consume messages.
 *
 * The class is a facade. Its constructor wires these parts together, and most methods delegate:
 *
 * - `Connection` opens the _transport_, the adapter for one broker, on first use.
 * - `Publisher` validates, encodes and sends messages.
 * - `Router` maps each _URN_, the name of a message type, to its handler.
 * - `WorkerPool` starts and stops the workers, one for each queue that is consumed.
 * - `EventHub` delivers events to the application and to plugins.
 * - The optional _companion_ is a Redis or SQL store for features that the broker does not have,
 *   such as schedules and cancelable messages. The client reaches it through a `CompanionLink`.
 *
 * @module
 */

import { BabelQueueError } from "../core/errors.ts";
import type { JsonObject } from "../core/envelope.ts";
import { abortSignal, checkOptions } from "../internal/util/option_checks.ts";
import { closedError } from "../transports/kit/rules.ts";
import { Deadlines } from "../internal/util/deadlines.ts";
import { sleep } from "../internal/util/timeouts.ts";
import type {
  Peeked,
  PeekOptions,
  QueueSize,
  SignalOptions,
  SizeOptions,
  Transport,
} from "../transports/kit/transport.ts";
import type { BatchHandler } from "./api/batch_handler.ts";
import { Connection } from "./connection/connection.ts";
import type { Handler } from "./api/context.ts";
import {
  type CompanionLink,
  type CompanionSlot,
  companionSlot,
  type DeclaredSchedule,
} from "./delivery/companion_link.ts";
import { deadLetterQueueOf } from "./delivery/decide.ts";
import { type BabelQueueEvent, EventHub } from "./api/events.ts";
import {
  assertFair,
  assertKeySource,
  assertPushable,
  obstacleToFairness,
} from "./api/flow_options.ts";
import { addPlugin, type HandlerRunner } from "./delivery/handler.ts";
import type { Health } from "./api/health.ts";
import type { ClientInternals } from "./api/internals.ts";
import { countQueue, type InspectionDeps, peekQueue } from "./inspect.ts";
import { isDefinition, type MessageDefinition, queueOf } from "./api/message.ts";
import {
  type BabelQueueOptions,
  checkRetryOptions,
  type ResolvedOptions,
  resolveOptions,
} from "./api/options.ts";
import { retryDelayMs } from "./api/retry.ts";
import { isBuiltInObserver, type Middleware, type Plugin, toPlugin } from "./api/plugin.ts";
import { watchMiddlewareForMissingNext, watchPublishForMissingNext } from "./api/missing_next.ts";
import { warnIfDataReplaced } from "./api/replaced_data.ts";
import { type AddedPlugins, registerPlugin } from "./api/repeated_plugins.ts";
import type {
  PublishItem,
  PublishOptions,
  PublishRawOptions,
  ScheduleOptions,
  ScheduleRule,
  SendOptions,
} from "./api/publish_options.ts";
import { Publisher } from "./publish/publisher.ts";
import { type HandleBatchOptions, type HandleOptions, Router } from "./api/router.ts";
import {
  type ConsumeOptions,
  type ConsumeResult,
  resolveConsumeOptions,
  resolveRunOptions,
  type RunOptions,
} from "./api/run_options.ts";
import { announceRun } from "./api/stop_signal.ts";
import { type ScheduleTarget, summarizeQueues } from "./api/summary.ts";
import { assertTransport } from "./connection/transport_argument.ts";
import { WorkerPool } from "./worker/worker_pool.ts";

/**
 * A client that publishes and consumes messages over one transport.
 *
 * It owns the transport, so `close` disconnects it. Delivery is at least once, so handlers must be
 * idempotent. Deduplicate on `ctx.messageId`.
 *
 * @example Publish and handle
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import assert from "node:assert/strict";
 *
 * const bq = new BabelQueue(memory(), { queue: "orders" });
 * const handled: unknown[] = [];
 * bq.handle("urn:babel:orders:created", (order, ctx) => {
 *   handled.push([order.order_id, ctx.attempt]);
 * });
 * await bq.publish("urn:babel:orders:created", { order_id: 1042 });
 * const counts = await bq.consume();
 * await bq.close();
 * assert.equal(counts.handled, 1);
 * assert.deepEqual(handled, [[1042, 1]]);
 * ```
 */
export class BabelQueue implements AsyncDisposable {
  /** The adapter for the broker, as it was passed to the constructor. */
  readonly transport: Transport;
  /** Used by other parts of this library, such as the outbox. Applications do not need it. */
  readonly internals: ClientInternals;
  readonly #options: ResolvedOptions;
  readonly #hub: EventHub;
  readonly #connection: Connection;
  /** Runs the timeouts of all publishes on a single timer. */
  readonly #deadlines: Deadlines;
  readonly #publisher: Publisher;
  readonly #router: Router = new Router();
  /** The schedules that this client has declared, by name. */
  readonly #schedules: Map<string, ScheduleTarget> = new Map();
  readonly #inspection: InspectionDeps;
  /** Records the plugins that should be added only once, in order to warn about duplicates. */
  readonly #addedPlugins: AddedPlugins = new Map();
  /** The plugins and settings that every handler runs with. `use` adds to it. */
  readonly #handlerRunner: HandlerRunner;
  readonly #pool: WorkerPool;
  /** Holds the companion link, which loads asynchronously. Undefined without a companion. */
  readonly #companion: CompanionSlot | undefined;
  /** Set by the first call of `close`. `#isClosed` becomes true at the end of that shutdown. */
  #closePromise: Promise<void> | undefined;
  #isClosed = false;

  /**
   * Creates a client that publishes and consumes messages. It connects on first use.
   *
   * By default a failed message is tried three times, over about 30 s, and then becomes a dead
   * letter. A message can arrive twice, so make handlers safe to repeat.
   *
   * @param transport The adapter for the broker. The client owns it, and `close` disconnects it.
   * @param options Overrides for the default options.
   * @throws {BabelQueueError} `invalid_option` for an invalid option.
   */
  constructor(transport: Transport, options: BabelQueueOptions = {}) {
    assertTransport(transport);
    this.#options = resolveOptions(options);
    assertKeySource(this.#options, transport);
    assertFair(this.#options, transport, Boolean(this.#options.companion));
    const { clock, random, onEvent, queue, limits, maxAttempts, stallAfterMs } = this.#options;
    this.transport = transport;
    this.#hub = new EventHub(onEvent, clock);
    this.#deadlines = new Deadlines(clock);
    this.#connection = new Connection(transport, clock, random, this.#hub);
    const connection = this.#connection;
    const emit = (event: BabelQueueEvent): void => this.#hub.emit(event);
    const companion = this.#options.companion
      ? companionSlot(this.#options.companion, {
        transport,
        clock,
        closing: connection.closing,
        storesCauses: this.#options.deadLetterStack,
        emit,
        connect: (signal) => connection.ready(signal),
      })
      : undefined;
    this.#companion = companion;
    this.#inspection = { transport, connection, clock, companion };
    this.#publisher = new Publisher({
      ...this.#inspection,
      deadlines: this.#deadlines,
      router: this.#router,
      queue,
      limits,
      hub: this.#hub,
    });
    this.#handlerRunner = {
      maxAttempts: this.#options.maxAttempts,
      plugins: [],
      layers: [],
      checks: [],
      replayChecks: [],
      subscriptions: [],
      publish: this.#publisher.publish.bind(this.#publisher),
      emit,
      limits,
      copyFor: (name) => transport.forCompanion?.copyFor?.(name),
    };
    const sourceOf = (name: string): string | undefined => transport.forCompanion?.sourceOf?.(name);
    this.internals = {
      clock,
      limits,
      maxAttempts,
      retryDelayMs: (attempt, { retry = {} }) =>
        retryDelayMs({ ...this.#options.retry, ...checkRetryOptions(retry) }, attempt, 1),
      stallAfterMs,
      queue,
      companion: companion?.ready,
      companionNow: () => companion?.link,
      handleInside: (outerMiddleware, message, handler, handleOptions) =>
        this.#addHandler(message, handler, handleOptions, false, outerMiddleware),
      beforeEnd: (listener) => void (this.#handlerRunner.beforeEnd = listener),
      plugins: () => this.#handlerRunner.plugins,
      definedQueues: () => this.#router.queuesOfDefinitions,
      summary: () => ({
        ...summarizeQueues(this.#router.routes, this.#schedules.values(), queue, sourceOf),
        hasListener: this.#hub.hasListener,
        shutdownTimeoutMs: this.#options.shutdownTimeoutMs,
      }),
      random,
      connected: () => connection.up,
      backOff: (ms, signal) => connection.backOff(ms, signal),
      deadLetterQueueOf: (name) => deadLetterQueueOf(name, transport.policy, this.#options),
      emit,
      assertPushable: () => assertPushable(this.#options),
      consumeFrom: (source, consumeOptions) => this.#pool.consumeFrom(source, consumeOptions),
      endIfWaiting: (name) => this.#pool.endIfWaiting(name),
      sendEncoded: this.#publisher.sendEncoded.bind(this.#publisher),
      publishInto: (write, message, data, publishOptions, createdAtMs) =>
        this.#publisher.publish(message, data, publishOptions, write, createdAtMs),
    };
    this.#pool = new WorkerPool({
      // With a companion, workers subscribe through its link, for features such as fair queues.
      transport: companion === undefined ? transport : {
        policy: transport.policy,
        subscribe: async (name, subscribeOptions) =>
          await (await companion.ready).subscribe(name, subscribeOptions),
      },
      companion,
      options: this.#options,
      clock,
      hub: this.#hub,
      router: this.#router,
      connection,
      warned: new Set(),
      staysInPlace: (name) => transport.forCompanion?.staysInPlace?.(name) === true,
      sourceOf,
      countWaiting: async (name) => (await countQueue(this.#inspection, name)).ready,
      supportsFairOption: (name) => obstacleToFairness(transport, name) === undefined,
      runner: this.#handlerRunner,
    }, transport.name);
  }

  /**
   * Opens and checks the connection. Publishes and workers connect automatically, so call this only
   * to detect a failure early. It retries for 30 s, or until the signal is aborted.
   *
   * @param options `signal` aborts the wait.
   * @throws {ConnectionError} the error of the last attempt. A fatal error is thrown immediately.
   *
   * @example Fail at startup if the broker is down
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory());
   * await bq.connect({ signal: AbortSignal.timeout(5_000) });
   * assert.equal(bq.health().connected, true);
   * await bq.close();
   * ```
   */
  async connect(options: SignalOptions = {}): Promise<void> {
    const { signal } = checkOptions(options, { signal: abortSignal });
    await this.#connection.connect(signal);
  }

  /**
   * Publishes one message and waits for the broker's confirmation. It connects on first use.
   *
   * The data is copied, so you can change your object right after the call.
   *
   * @param message The URN, or a definition whose schema the data must satisfy.
   * @param data The payload, a JSON object. A `bigint` is written as an integer.
   * @param options The queue, key, delay, headers, trace and deadline.
   * @returns The message's `meta.id`.
   * @throws {InvalidPayloadError} when the data does not satisfy the schema.
   * @throws {PublishUncertainError} when the message was sent but not confirmed, so the broker may
   *   have it.
   * @throws {BabelQueueError} `invalid_data`, `invalid_envelope`, `invalid_option`, `unsupported`
   *   (a delay that the transport does not support), `publish_failed`, `connection` or `closed`. In
   *   these cases the broker does not have the message.
   *
   * @example Publish with a delay, to another queue
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory());
   * const id = await bq.publish("urn:babel:mail:send", { to: "a@example.com" }, {
   *   queue: "mail",
   *   delayMs: 60_000,
   *   headers: { "x-tenant": "7" },
   * });
   * await bq.close();
   * assert.match(id, /^[0-9a-f-]{36}$/);
   * ```
   */
  publish<Input = object>(
    message: string | MessageDefinition<Input, unknown>,
    data: NoInfer<Input>,
    options?: PublishOptions,
  ): Promise<string> {
    return this.#publisher.publish(
      message as MessageDefinition<unknown, unknown>,
      data,
      options,
    );
  }

  /**
   * Publishes several messages, keeping their order within each queue. If one of them is invalid,
   * none is sent.
   *
   * @param items The messages.
   * @param options Timeout and signal for the whole call.
   * @returns The `meta.id` of each message.
   * @throws {PublishManyError} when some messages were not confirmed. Its `results` has the result
   *   of each message.
   * @throws {BabelQueueError} the same errors as `publish`, for the first invalid message. The
   *   error includes the message's index, as in `items[3]`.
   *
   * @example Send an email to each user
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory());
   * const users = ["ada@example.com", "bob@example.com"];
   * const ids = await bq.publishMany(
   *   users.map((to) => ({ message: "urn:babel:mail:send", data: { to } })),
   * );
   * assert.equal(ids.length, 2);
   * await bq.close();
   * ```
   */
  publishMany<Input = object>(
    items: readonly PublishItem<Input>[],
    options?: SendOptions,
  ): Promise<string[]> {
    return this.#publisher.publishMany(items as readonly PublishItem<unknown>[], options);
  }

  /**
   * Publishes bytes unchanged, without an envelope. Use it for bridges, tools and tests.
   *
   * @param queue The queue to publish to.
   * @param body The message body.
   * @param options The key, delay, headers and deadline.
   * @throws {BabelQueueError} the same errors as `publish`.
   */
  publishRaw(queue: string, body: Uint8Array, options?: PublishRawOptions): Promise<void> {
    return this.#publisher.publishRaw(queue, body, options);
  }

  /**
   * Cancels a delayed message that was published with `cancelable: true`.
   *
   * @param messageId `meta.id` of the message, as returned by `publish`.
   * @param options `signal` aborts the wait.
   * @returns True if the message was cancelled, and so will never be delivered. False if it is
   *   being sent or was already sent to the broker, or was not published as cancelable.
   * @throws {BabelQueueError} `unsupported` without the option `companion`; `connection` when the
   *   companion is down.
   *
   * @example Cancel a reminder
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory(), { companion: true });
   * const id = await bq.publish("urn:babel:carts:remind", { cart_id: 7 }, {
   *   delayMs: 3_600_000,
   *   cancelable: true,
   * });
   * assert.equal(await bq.cancel(id), true);
   * await bq.close();
   * ```
   */
  async cancel(messageId: string, options: SignalOptions = {}): Promise<boolean> {
    const { signal } = checkOptions(options, { signal: abortSignal });
    return await (await this.#requireCompanion("cancel")).cancel(messageId, signal);
  }

  /**
   * Publishes a message on a recurring schedule. Declare the schedule whenever an instance starts.
   * Each due time (a _tick_) is published once, and after downtime one message is published for all
   * missed ticks. It requires the client option `companion`.
   *
   * @param name The schedule's name in the companion. The latest declaration of a name wins.
   * @param rule `{ everyMs }`, or a `Cron` from the `croner` library.
   * @param message The URN, or a message definition.
   * @param data The payload of each tick.
   * @param options The queue, key, headers, meta and `overlap`.
   * @throws {BabelQueueError} the same errors as `publish`, and `unsupported` without the option
   *   `companion`.
   *
   * @example Every five minutes, and every night
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import { Cron } from "croner";
   *
   * const bq = new BabelQueue(memory(), { companion: true });
   * await bq.schedule("sync", { everyMs: 300_000 }, "urn:babel:stock:sync", {});
   * const nightly = new Cron("0 3 * * *", { timezone: "Europe/Berlin" });
   * await bq.schedule("report", nightly, "urn:babel:reports:build", { format: "pdf" });
   * await bq.close();
   * ```
   */
  async schedule<Input = object>(
    name: string,
    rule: ScheduleRule,
    message: string | MessageDefinition<Input, unknown>,
    data: NoInfer<Input>,
    options: ScheduleOptions = {},
  ): Promise<void> {
    const queue = options?.queue ?? queueOf(message);
    const optionsWithQueue = queue === undefined ? options : { ...options, queue };
    const schedule = { name, rule, message, data, options: optionsWithQueue } as DeclaredSchedule;
    await (await this.#requireCompanion("schedule")).scheduler.schedule(schedule, this.internals);
    const urn = typeof message === "string" ? message : message.urn;
    this.#schedules.set(name, { name, urn, queue: queue ?? this.#options.queue });
  }

  /**
   * Removes a schedule for all instances, until one of them declares it again.
   *
   * @param name The name that was passed to `schedule`.
   * @returns False if there was no such schedule.
   * @throws {BabelQueueError} the same errors as `cancel`.
   *
   * @example Remove a schedule
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory(), { companion: true });
   * await bq.schedule("sync", { everyMs: 300_000 }, "urn:babel:stock:sync", {});
   * assert.equal(await bq.unschedule("sync"), true);
   * await bq.close();
   * ```
   */
  async unschedule(name: string): Promise<boolean> {
    this.#schedules.delete(name);
    return await (await this.#requireCompanion("unschedule")).scheduler.unschedule(name);
  }

  /** Returns the companion link. Throws if the client is closed or has no companion. */
  #requireCompanion(action: string): Promise<CompanionLink> {
    this.#connection.throwIfClosed();
    if (this.#companion !== undefined) return this.#companion.ready;
    const errorMessage = `Cannot ${action} a message without the option 'companion'`;
    throw new BabelQueueError("unsupported", errorMessage);
  }

  /**
   * Registers the handler for a URN. If the handler returns, the message is acknowledged. If it
   * throws, the message is retried, and after the last attempt it is dead-lettered or dropped.
   *
   * If another producer omitted `data`, a handler that was registered with a plain URN receives
   * null, unless the client option `strict` is on.
   *
   * @param message The URN, or a definition whose schema gives the data's type.
   * @param handler Called with the message's data and context.
   * @param options The queue, attempts, retries, timeout and exact integers.
   * @returns This client.
   * @throws {BabelQueueError} `duplicate_handler`, `invalid_option`, or `closed` after `close()`.
   *
   * @example Five attempts, of ten seconds each
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory());
   * const sent: string[] = [];
   * bq.handle<{ to: string }>("urn:babel:mail:send", ({ to }) => {
   *   sent.push(to);
   * }, { maxAttempts: 5, timeoutMs: 10_000 });
   * await bq.publish("urn:babel:mail:send", { to: "ada@example.com" });
   * await bq.consume();
   * assert.deepEqual(sent, ["ada@example.com"]);
   * await bq.close();
   * ```
   */
  // The handler receives null if the message has no `data`. Contract: C48a.
  //
  // There is one signature with `NoInfer` rather than overloads, so that a wrongly typed handler
  // gets a single compiler error, which names the member at fault. `handler` is a union of:
  //
  // 1. A handler of the message's data, which is the usual case.
  // 2. A handler of `JsonObject`, so that a generic wrapper gets the data type of a plain URN.
  // 3. Any function, if the message or its schema has the type `any`. No other type passes the
  //    test for `untyped`.
  //
  // Only one of them may remain callable, or `bun check` leaves the handler's parameters untyped.
  // `{ call: never }` matches nothing. With a plain `never` in its place, a generic definition
  // would get both signatures.
  handle<Input = JsonObject, Output = Input, Message = unknown>(
    message: Message & (string | MessageDefinition<Input, Output>),
    handler:
      | NoInfer<Handler<Output>>
      | (Message extends string ? [JsonObject] extends [Output] ? never : Handler<JsonObject>
        : { call: never })
      | (Message extends { schema: { untyped: true } } ? CallableFunction : never),
    options: HandleOptions = {},
  ): this {
    this.#addHandler(message, handler as Handler<unknown>, options, false);
    return this;
  }

  /**
   * Registers a handler that receives several messages of one URN in a single call, which counts
   * once towards `concurrency`. Each message has its own attempts and lease, and passes through the
   * plugins on its own. `item.fail(error)` fails one message, and throwing fails them all.
   *
   * @param message The URN, or a definition whose schema gives the data's type.
   * @param handler Called with the items, in the order in which they arrived.
   * @param options `maxSize`, `maxWaitMs`, and the options of `handle`.
   * @returns This client.
   * @throws {BabelQueueError} the same errors as `handle`.
   *
   * @example Store up to 100 rows at a time
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory());
   * const rows: string[] = [];
   * bq.handleBatch<{ path: string }>("urn:babel:pages:viewed", (items) => {
   *   rows.push(...items.map((item) => item.data.path));
   * }, { maxSize: 100, maxWaitMs: 50 });
   * await bq.publish("urn:babel:pages:viewed", { path: "/" });
   * await bq.publish("urn:babel:pages:viewed", { path: "/cart" });
   * await bq.consume();
   * assert.deepEqual(rows, ["/", "/cart"]);
   * await bq.close();
   * ```
   */
  handleBatch<Input = JsonObject, Output = Input, Message = unknown>(
    message: Message & (string | MessageDefinition<Input, Output>),
    handler:
      | NoInfer<BatchHandler<Output>>
      | (Message extends string ? [JsonObject] extends [Output] ? never : BatchHandler<JsonObject>
        : { call: never })
      | (Message extends { schema: { untyped: true } } ? CallableFunction : never),
    options: HandleBatchOptions = {},
  ): this {
    this.#addHandler(message, handler as BatchHandler<unknown>, options, true);
    return this;
  }

  /** Registers a handler, and warns if its retry delay gets capped or its queue is not consumed. */
  #addHandler(...args: Parameters<Router["add"]>): void {
    if (this.#closePromise) throw closedError("add a handler", "the client is closed");
    const [handled, , options] = args;
    const definition = isDefinition(handled) ? handled : undefined;
    // The router refuses a message that is neither a URN nor a definition.
    const handledUrn = definition?.urn ?? handled as string;
    this.#pool.assertCanAdd({ urn: handledUrn, definition, queue: options?.queue });
    const { urn, retry: { baseMs = 0, maxMs: handlerMaxMs } = {} } = this.#router.add(...args);
    const { maxMs: clientMaxMs } = this.#options.retry;
    if (handlerMaxMs === undefined && clientMaxMs > 0 && baseMs > clientMaxMs) {
      const message = `the handler for '${urn}' has a retry.baseMs of ${baseMs}, but the ` +
        `client's retry.maxMs caps its delays at ${clientMaxMs} ms. To allow longer delays, ` +
        "give the handler its own retry.maxMs (0 means no cap)";
      this.#hub.emit({ level: "warn", type: "warning", code: "delayCut", message });
    }
    // If the options or the definition name a queue, a `run` that is already in progress might not
    // be consuming that queue.
    if ((options.queue ?? queueOf(handled)) !== undefined) this.#pool.warnOfUnreadQueues();
  }

  /**
   * Adds a plugin that wraps every publish, every handler, or both. The plugin that was added first
   * is outermost. A plugin applies to publishes and handlers that start after this call.
   *
   * @param plugin A plugin, or a middleware function, which wraps only handlers.
   * @returns This client.
   * @throws {BabelQueueError} `invalid_option` when the argument is neither.
   *
   * @example Log each message
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory());
   * const log: string[] = [];
   * bq.use(async (ctx, next) => {
   *   await next();
   *   log.push(`handled ${ctx.urn}`);
   * });
   * bq.handle("urn:babel:mail:send", () => {});
   * await bq.publish("urn:babel:mail:send", { to: "ada@example.com" });
   * await bq.consume();
   * assert.deepEqual(log, ["handled urn:babel:mail:send"]);
   * await bq.close();
   * ```
   */
  use(plugin: Plugin | Middleware): this {
    const { emit } = this.internals;
    let normalized = toPlugin(plugin);
    if (typeof plugin === "function") {
      // `watchMiddlewareForMissingNext` reports a forgotten `next()`, and `warnIfDataReplaced` a value passed to it.
      // The former inspects the parameters of the user's function, so it must be the inner wrapper.
      normalized = toPlugin(
        warnIfDataReplaced(
          watchMiddlewareForMissingNext(normalized, plugin),
          plugin.name,
          emit,
        ),
      );
    }
    normalized.attach?.({ transport: this.transport.name, emit });
    // Adding a built-in plugin twice can do harm, as when `gdpr` encrypts a field twice. A repeated
    // plugin therefore gets an extra plugin in front of it, which detects the harm.
    const duplicateWatcher = registerPlugin(normalized, this.#addedPlugins, emit);
    if (duplicateWatcher !== undefined) this.use(duplicateWatcher);
    addPlugin(this.#handlerRunner, normalized, this.internals);
    if (normalized.event) {
      this.#hub.observe((event) => normalized.event!(event), isBuiltInObserver(normalized.event));
    }
    this.#publisher.use(watchPublishForMissingNext(normalized));
    return this;
  }

  /**
   * Consumes messages until `signal`, `stop()` or `close()` stops the worker.
   *
   * @param options The queues, concurrency and signals.
   * @throws {BabelQueueError} `invalid_option`, `closed`, or when this client is already
   *   consuming one of the queues.
   * @throws {ConnectionError} when the transport has a fatal error.
   *
   * @example Ten messages at a time, until a signal
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   *
   * const bq = new BabelQueue(memory(), { queue: "mail" });
   * bq.handle("urn:babel:mail:send", ({ to }) => console.log(`Mail to ${to}`));
   * await bq.publish("urn:babel:mail:send", { to: "ada@example.com" });
   * // A service calls `runWorker` of "@bq/core/process" instead.
   * await bq.run({ concurrency: 10, signal: AbortSignal.timeout(100) });
   * await bq.close();
   * ```
   */
  async run(options: RunOptions = {}): Promise<void> {
    const [checkedOptions, workerOptions] = resolveRunOptions(
      options,
      this.#options,
      this.transport,
    );
    // A signal from `shutdownSignal()` keeps track of the clients that it will stop.
    announceRun(checkedOptions.signal, this);
    const workers = this.#pool.start(workerOptions);
    await this.#pool.run(workers, checkedOptions.signal, checkedOptions.forceSignal);
  }

  /**
   * Handles messages until a receive returns nothing, or until `maxMessages` have been received.
   * It also returns on a `pause`, and when a dependency has failed or the circuit has been open for
   * 30 s.
   *
   * Before it returns, it requeues the retries that are waiting in the worker.
   *
   * @param options The queue and limits.
   * @returns The number of messages with each outcome.
   * @throws the same errors as `run`.
   *
   * @example Handle the waiting messages, then return
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory());
   * bq.handle("urn:babel:mail:send", () => {});
   * await bq.publish("urn:babel:mail:send", { to: "ada@example.com" });
   * const { handled } = await bq.consume({ maxMessages: 100 });
   * assert.equal(handled, 1);
   * await bq.close();
   * ```
   */
  async consume(options: ConsumeOptions = {}): Promise<ConsumeResult> {
    const [checkedOptions, workerOptions] = resolveConsumeOptions(
      options,
      this.#options,
      this.transport,
    );
    announceRun(checkedOptions.signal, this);
    const [worker] = this.#pool.start([workerOptions]);
    await this.#pool.run([worker!], checkedOptions.signal);
    return { ...worker!.counts };
  }

  /**
   * Browses the messages of a queue without removing any. It connects on first use. Delayed
   * messages in the companion come last.
   *
   * @param queue The queue, which can be a dead-letter queue.
   * @param options The maximum number of messages.
   * @returns The messages. The iterator connects, and throws errors, on its first `next()`.
   * @throws {BabelQueueError} `unsupported` if the transport does not support it.
   * @throws {ConnectionError} when the broker does not answer within 30 s.
   *
   * @example Print the first ten messages
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   *
   * const bq = new BabelQueue(memory(), { queue: "orders" });
   * await bq.publish("urn:babel:orders:created", { order_id: 1042 });
   * for await (const { body } of bq.peek("orders", { max: 10 })) {
   *   console.log(new TextDecoder().decode(body));
   * }
   * await bq.close();
   * ```
   */
  peek(queue: string = this.#options.queue, options: PeekOptions = {}): AsyncIterable<Peeked> {
    return peekQueue(this.#inspection, queue, options);
  }

  /**
   * Counts the messages in a queue. It connects on first use.
   *
   * @param queue The queue, which can be a dead-letter queue.
   * @param options `gaps` also lists the counts that the broker cannot provide.
   * @returns The numbers of ready, delayed and in-flight messages.
   * @throws {BabelQueueError} `unsupported` if the transport does not support it.
   * @throws {ConnectionError} when the broker does not answer within 30 s.
   *
   * @example Count the waiting messages
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory(), { queue: "orders" });
   * await bq.publish("urn:babel:orders:created", { order_id: 1042 });
   * const { ready } = await bq.size("orders");
   * assert.equal(ready, 1);
   * await bq.close();
   * ```
   */
  size(queue: string = this.#options.queue, options?: SizeOptions): Promise<QueueSize> {
    return countQueue(this.#inspection, queue, options);
  }

  /**
   * Pauses one queue, or all queues, in this client until `resume`. The pause also applies to a
   * later `run`. Running handlers finish, and no new one starts. Prefetched messages are requeued,
   * without using an attempt if the broker allows that.
   *
   * @example Leave the messages in their queue
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory(), { queue: "mail" });
   * bq.handle("urn:babel:mail:send", () => {});
   * await bq.publish("urn:babel:mail:send", { to: "ada@example.com" });
   * bq.pause("mail");
   * assert.equal((await bq.consume()).handled, 0);
   * await bq.close();
   * ```
   */
  pause(queue?: string): void {
    this.#pool.gates.set("pause", queue);
  }

  /**
   * Resumes one queue, or all queues. It lifts a pause from `pause` if there is one. Otherwise it
   * lifts a pause from a `RateLimitError`, and failing that, it closes an open circuit.
   *
   * @example Continue after a pause
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory(), { queue: "mail" });
   * bq.handle("urn:babel:mail:send", () => {});
   * await bq.publish("urn:babel:mail:send", { to: "ada@example.com" });
   * bq.pause("mail");
   * bq.resume("mail");
   * assert.equal((await bq.consume()).handled, 1);
   * await bq.close();
   * ```
   */
  resume(queue?: string): void {
    this.#pool.gates.set("resume", queue);
  }

  /**
   * Stops receiving and drains the running handlers, within `shutdownTimeoutMs` of the first
   * request to stop. The connection stays open, so you can call `run` again.
   *
   * @example Stop the worker, and still publish
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   *
   * const bq = new BabelQueue(memory());
   * bq.handle("urn:babel:mail:send", () => {});
   * const running = bq.run();
   * await bq.stop();
   * await running;
   * await bq.publish("urn:babel:mail:send", { to: "ada@example.com" });
   * await bq.close();
   * ```
   */
  async stop(): Promise<void> {
    await this.#pool.stop();
  }

  /**
   * Stops the workers and disconnects, within `shutdownTimeoutMs` of the first request to stop.
   * If the signal of `run` or a `stop()` came first, only the remaining time is available. Further
   * calls wait for the first one. Publishes in progress get up to five seconds to finish.
   *
   * After a forced shutdown, or while the broker is known to be down, those publishes fail
   * immediately.
   *
   * @example A graceful shutdown
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory(), { shutdownTimeoutMs: 20_000 });
   * bq.handle("urn:babel:mail:send", () => {});
   * const running = bq.run();
   * await bq.close(); // waits for the handlers that run
   * await running;
   * assert.equal(bq.health().state, "closed");
   * ```
   */
  close(): Promise<void> {
    this.#closePromise ??= this.#close();
    return this.#closePromise;
  }

  /** Closes the client at the end of an `await using` block. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /**
   * Reports the client's health, for liveness and readiness probes.
   *
   * @returns The state of the client, of its connection and of each queue.
   *
   * @example Answer a readiness probe
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   * import assert from "node:assert/strict";
   *
   * const bq = new BabelQueue(memory());
   * await bq.connect();
   * const { ok, reasons } = bq.health();
   * const response = Response.json({ reasons }, { status: ok ? 200 : 503 });
   * assert.equal(response.status, 200);
   * await bq.close();
   * ```
   */
  health(): Health {
    const { state: poolState, queues } = this.#pool.health();
    const state = this.#isClosed ? "closed" : this.#closePromise ? "stopping" : poolState;
    // A reason that does not apply is `[]`, which `flat` removes.
    const shutdownReason = state === "closed" || state === "stopping"
      ? `the client is ${state}`
      : [];
    const reasons = [
      shutdownReason,
      this.#connection.downReason ?? [],
      this.#companion?.link?.stuckReason ?? [],
      this.#pool.notReadyReasons,
    ].flat();
    return {
      ok: reasons.length === 0,
      reasons,
      alive: !this.#isClosed && !this.#pool.failed,
      state,
      connected: this.#connection.up,
      ...(this.#companion && { companion: { error: this.#companion.link?.error ?? null } }),
      queues,
    };
  }

  /**
   * Subscribes to the client's events, such as retries, dead letters and warnings.
   *
   * The iterator buffers the newest 10,000 events.
   *
   * @returns An iterator over all future events. It finishes when the client is closed.
   *
   * @example Log warnings and errors
   * ```ts
   * import { BabelQueue, memory } from "@bq/core";
   *
   * const bq = new BabelQueue(memory());
   * async function logEvents(): Promise<void> {
   *   for await (const event of bq.events()) {
   *     if (event.level === "warn" || event.level === "error") console.error(event);
   *   }
   * }
   * const logging = logEvents();
   * await bq.close();
   * await logging;
   * ```
   */
  events(): AsyncIterableIterator<BabelQueueEvent> {
    return this.#hub.read();
  }

  /**
   * Stops the workers, waits for publishes in progress, and then closes the connection and the
   * companion concurrently. All steps share one deadline, `endsAtMs`.
   */
  async #close(): Promise<void> {
    const { clock } = this.#options;
    // Only a `forceSignal` that aborts from now on cuts short the wait for publishes. If an earlier
    // forced stop is still in progress, the deadlines below already account for it.
    const forceSignal = this.#pool.forceSignal?.aborted ? undefined : this.#pool.forceSignal;
    const { endsAtMs, handlersUntilMs } = await this.#pool.close();
    const pendingPublishes = this.#publisher.finish(handlersUntilMs - clock.elapsed(), forceSignal);
    if (pendingPublishes) await pendingPublishes;
    const closeAbort = new AbortController();
    const remainingMs = Math.max(0, endsAtMs - clock.elapsed());
    const connectionClosed = this.#connection.close(closeAbort.signal, remainingMs);
    // A companion link that failed to load has nothing to close.
    const companionClosed = this.#companion?.ready.then(
      (link) => link.close(closeAbort.signal),
      () => {},
    );
    const bothClosed = companionClosed
      ? connectionClosed.finally(() => companionClosed)
      : connectionClosed;
    // Resolves to true if both close before the time is up.
    const closedInTime = await sleep(clock, remainingMs, bothClosed);
    closeAbort.abort();
    this.#publisher.close();
    this.#deadlines.close();
    this.#isClosed = true;
    if (!closedInTime) this.#hub.emit({ level: "error", type: "shutdownTimedOut", unfinished: 0 });
    this.#hub.close();
    // `sleep` swallows a rejection, so await the promise again to pass its error to the caller.
    if (closedInTime) await bothClosed;
  }
}
