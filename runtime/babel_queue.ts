/**
 * The client: publishing, handling, and the life of both.
 *
 * @module
 */

import { withDeprecatedHealth } from "../internal/compat/health.ts";
import { warningOfData } from "../internal/compat/middleware.ts";
import { consumingSide } from "../internal/compat/transport.ts";
import type { Transport as DeprecatedTransport } from "../internal/compat/transport_types.ts";
import { BabelQueueError } from "../core/errors.ts";
import type { JsonObject } from "../core/envelope.ts";
import { abortSignal, checkOptions } from "../internal/util/option_checks.ts";
import { closedError } from "../transports/kit/rules.ts";
import { Deadlines } from "../internal/util/deadlines.ts";
import { sleep } from "../internal/util/time_outs.ts";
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
import { assertFair, assertKeys, assertPushable, obstacleToFairness } from "./api/flow_options.ts";
import { addPlugin, type HandlerRunner } from "./delivery/handler.ts";
import type { ReportedHealth } from "./api/health.ts";
import type { ClientInternals } from "./api/internals.ts";
import { type Inspection, peekAt, sizeOf } from "./inspect.ts";
import { type MessageDefinition, queueOf } from "./api/message.ts";
import { type BabelQueueOptions, type ResolvedOptions, resolveOptions } from "./api/options.ts";
import {
  attachPlugin,
  isOwnObserver,
  type Middleware,
  type Plugin,
  pluginOf,
} from "./api/plugin.ts";
import { watchMiddleware, watchPublish } from "./api/missing_next.ts";
import { type AddedPlugins, watcherFor } from "./api/repeated_plugins.ts";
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
  type RunOptions,
  workerOfConsume,
  workersOfRun,
} from "./api/run_options.ts";
import { announceRun } from "./api/stop_signal.ts";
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
 * const bq = new BabelQueue(memory(), { queue: "orders", deadLetter: true });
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
  /** The transport. */
  readonly transport: Transport;
  /** For the tools of this library, such as the outbox. Applications do not need it. */
  readonly internals: ClientInternals;
  readonly #options: ResolvedOptions;
  readonly #hub: EventHub;
  readonly #connection: Connection;
  readonly #deadlines: Deadlines;
  readonly #publisher: Publisher;
  readonly #router: Router = new Router();
  readonly #inspection: Inspection;
  readonly #plugins: AddedPlugins = new Map();
  readonly #runner: HandlerRunner;
  readonly #pool: WorkerPool;
  readonly #companion: CompanionSlot | undefined;
  #closing: Promise<void> | undefined;
  #closed = false;

  /**
   * Creates a client that publishes and consumes messages. It connects on first use.
   *
   * In a worker, set `retry` and `deadLetter`: by default a failed message is retried at once, and
   * most brokers drop it after the last attempt. A message can arrive twice, so make handlers safe
   * to repeat.
   *
   * @param transport The transport of the broker. The client owns it, and `close` disconnects it.
   * @param options The options that differ from the defaults.
   * @throws {BabelQueueError} `invalid_option` for an invalid option.
   */
  constructor(transport: Transport, options?: BabelQueueOptions);
  /** Creates a client on a transport of the deprecated type `Transport` from `@bq/core`. */
  constructor(transport: DeprecatedTransport, options?: BabelQueueOptions);
  constructor(transport: unknown, options: BabelQueueOptions = {}) {
    assertTransport(transport);
    this.#options = resolveOptions(options);
    assertKeys(this.#options, transport);
    assertFair(this.#options, transport, Boolean(this.#options.companion));
    const { clock, random, onEvent, queue, limits, maxAttempts, stallAfterMs } = this.#options;
    this.transport = transport;
    const deadLetterSet = options.deadLetter !== undefined ||
      this.#options.deadLetterQueue !== undefined || options.onUnknownUrn === "dead_letter";
    this.#hub = new EventHub(onEvent, clock);
    this.#deadlines = new Deadlines(clock);
    this.#connection = new Connection(transport, clock, random, this.#hub);
    const [connection, deadlines] = [this.#connection, this.#deadlines];
    const emit = (event: BabelQueueEvent): void => this.#hub.emit(event);
    const consuming = consumingSide(transport);
    const companion = this.#companion = this.#options.companion
      ? companionSlot(this.#options.companion, {
        transport,
        consuming,
        clock,
        closing: connection.closing,
        storesCauses: this.#options.deadLetterStack,
        emit,
        connect: (signal) => connection.ready(signal),
      })
      : undefined;
    this.#inspection = { transport, connection, clock, companion };
    this.#publisher = new Publisher({ ...this.#inspection, deadlines, queue, hub: this.#hub });
    this.#runner = {
      maxAttempts: this.#options.maxAttempts,
      plugins: [],
      layers: [],
      checks: [],
      replayChecks: [],
      subscriptions: [],
      publish: this.#publisher.publish.bind(this.#publisher),
      emit,
      limits,
    };
    this.internals = {
      clock,
      limits,
      maxAttempts,
      stallAfterMs,
      queue,
      companion: companion?.ready,
      companionNow: () => companion?.link,
      handleInside: (around, message, handler, given) =>
        this.#addHandler(message, handler, given, false, around),
      beforeEnd: (listener) => void (this.#runner.beforeEnd = listener),
      definedQueues: () => this.#router.queuesOfDefinitions,
      random,
      connected: () => connection.up,
      backOff: (ms, signal) => connection.backOff(ms, signal),
      deadLetterQueueOf: (name) => deadLetterQueueOf(name, transport.policy, this.#options),
      emit,
      assertPushable: () => assertPushable(this.#options),
      consumeFrom: (source, given) => this.#pool.consumeFrom(source, given),
      endIfWaiting: (name) => this.#pool.endIfWaiting(name),
      sendEncoded: this.#publisher.sendEncoded.bind(this.#publisher),
      publishInto: (write, message, data, given, createdAtMs) =>
        this.#publisher.publish(message, data, given, write, createdAtMs),
    };
    this.#pool = new WorkerPool({
      transport: companion === undefined ? consuming : {
        policy: consuming.policy,
        subscribe: async (name, given) => await (await companion.ready).subscribe(name, given),
      },
      companion,
      options: this.#options,
      clock,
      hub: this.#hub,
      router: this.#router,
      connection,
      warned: new Set(),
      staysInPlace: (name) => transport.forCompanion?.staysInPlace?.(name) === true,
      sourceOf: (name) => transport.forCompanion?.sourceOf?.(name),
      countWaiting: async (name) => (await sizeOf(this.#inspection, name)).ready,
      supportsFairOption: (name) => obstacleToFairness(transport, name) === undefined,
      runner: this.#runner,
    }, deadLetterSet);
  }

  /**
   * Opens and checks the connection. Publishes and workers connect automatically, so call this only
   * to detect a failure early. It retries for 30 s, or until the signal is aborted.
   *
   * @param options `signal` ends the wait.
   * @throws {ConnectionError} the error of the last try. A fatal error is thrown immediately.
   *
   * @example Fail at the start if the broker is down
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
   * Publishes one message and waits for the broker's confirmation; connects on first use.
   *
   * @param message The URN, or a definition whose schema the data must satisfy.
   * @param data The payload, a JSON object; a `bigint` is written as an integer.
   * @param options Queue, key, delay, headers, trace, deadline.
   * @returns `meta.id` of the message.
   * @throws {InvalidPayloadError} when the data does not satisfy the schema.
   * @throws {PublishUncertainError} when it was sent and not confirmed: the broker may have it.
   * @throws {BabelQueueError} `invalid_data`, `invalid_envelope`, `invalid_option`, `unsupported`
   *   (a delay that the transport does not support), `publish_failed`, `connection`, `closed`: the
   *   broker does not have it.
   *
   * @example Later, on another queue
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
   * @returns `meta.id` of each.
   * @throws {PublishManyError} when some were not confirmed; `results` has the result of each
   *   message.
   * @throws {BabelQueueError} as `publish`, for the first message that is not valid; the error
   *   includes its index, as in `items[3]`.
   *
   * @example A mail for each user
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
   * @param queue Queue to publish to.
   * @param body The bytes.
   * @param options Key, delay, headers, deadline.
   * @throws {BabelQueueError} as `publish`.
   */
  publishRaw(queue: string, body: Uint8Array, options?: PublishRawOptions): Promise<void> {
    return this.#publisher.publishRaw(queue, body, options);
  }

  /**
   * Cancels a delayed message that was published with `cancelable: true`.
   *
   * @param messageId `meta.id` of the message, as returned by `publish`.
   * @param options `signal` ends the wait.
   * @returns True if the message was cancelled, and so will never be delivered. False if it is
   *   being sent or was already sent to the broker, or was not published as cancelable.
   * @throws {BabelQueueError} `unsupported` without the option `companion`; `connection` when the
   *   companion is down.
   *
   * @example Take back a reminder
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
    return await (await this.#link("cancel")).cancel(messageId, signal);
  }

  /**
   * Publishes a message at each tick of a rule. Declare it at the start of every instance: each
   * tick is published once, and after downtime one message is published for all missed ticks. It
   * needs the client's option `companion`.
   *
   * @param name The name of the schedule in the companion. The latest declaration of a name wins.
   * @param rule `{ everyMs }`, or a `Cron` of the library `croner`.
   * @param message The URN, or a definition.
   * @param data The payload of each tick.
   * @param options Queue, key, headers, meta and `overlap`.
   * @throws {BabelQueueError} as `publish`; `unsupported` without the option `companion`.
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
    const given = queue === undefined ? options : { ...options, queue };
    const declared = { name, rule, message, data, options: given } as DeclaredSchedule;
    await (await this.#link("schedule")).scheduler.schedule(declared, this.internals);
  }

  /**
   * Removes a schedule for all instances, until one of them declares it again.
   *
   * @param name As given to `schedule`.
   * @returns False when there was no such schedule.
   * @throws {BabelQueueError} as `cancel`.
   *
   * @example End a schedule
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
    return await (await this.#link("unschedule")).scheduler.unschedule(name);
  }

  #link(verb: string): Promise<CompanionLink> {
    this.#connection.throwIfClosed();
    if (this.#companion !== undefined) return this.#companion.ready;
    const text = `Cannot ${verb} a message without the option 'companion'`;
    throw new BabelQueueError("unsupported", text);
  }

  /**
   * Registers the handler of a URN. Returning acknowledges the message; throwing retries it, and
   * dead-letters or drops it at the last attempt.
   *
   * If another producer left out `data`, the handler of a plain URN gets null, unless the client's
   * option `strict` is on.
   *
   * @param message The URN, or a definition whose schema gives the data's type.
   * @param handler Gets the data and the context.
   * @param options Queue, attempts, retries, timeout, exact integers.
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
  // Contract: C48a.
  // One signature, and `NoInfer`: a wrong handler then gets one error, which names the member.
  // The first condition tells a generic wrapper the data of a plain URN. Only `any` meets the last:
  // a message or a schema without a type takes every handler. Only one member may remain callable, or
  // `bun check` gives the parameters no type. Nothing matches `{ call: never }`; with `never` in its
  // place, a generic definition would get both signatures.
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
   * Registers a handler that gets several messages of a URN in one call, which uses one handler
   * slot. Each message has its own attempts, lease and plugins. `item.fail(error)` fails one of
   * them, and throwing fails all.
   *
   * @param message The URN, or a definition whose schema gives the data's type.
   * @param handler Gets the items, in the order in which they arrived.
   * @param options `maxSize`, `maxWaitMs`, and those of `handle`.
   * @returns This client.
   * @throws {BabelQueueError} as `handle`.
   *
   * @example Store up to 100 rows at once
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

  #addHandler(...route: Parameters<Router["add"]>): void {
    if (this.#closing) throw closedError("add a handler", "the client is closed");
    const { urn, retry: { baseMs = 0, maxMs: ownMaxMs } = {} } = this.#router.add(...route);
    const { maxMs } = this.#options.retry;
    if (ownMaxMs === undefined && maxMs > 0 && baseMs > maxMs) {
      const message = `the retry.baseMs of '${urn}', ${baseMs}, is cut to the client's ` +
        `retry.maxMs of ${maxMs}; give the handler its own, or 'maxMs: 0' for no cap`;
      this.#hub.emit({ level: "warn", type: "warning", code: "delayCut", message });
    }
    if ((route[2].queue ?? queueOf(route[0])) !== undefined) this.#pool.warnOfUnread();
  }

  /**
   * Adds a plugin around every publish, every handler, or both; the first one is outermost. It
   * applies to publishes and handlers that start after this call.
   *
   * @param plugin A plugin; a function wraps only handlers.
   * @returns This client.
   * @throws {BabelQueueError} `invalid_option` when it is neither.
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
  use(plugin: Plugin | Middleware | Omit<Plugin, "attach">): this {
    const { emit } = this.internals;
    let added = pluginOf(plugin);
    if (typeof plugin === "function") {
      // The outer wrapper hides the function's parameters, so the watch goes inside it.
      added = pluginOf(warningOfData(watchMiddleware(added, plugin, emit), plugin.name, emit));
    }
    attachPlugin(added, { transport: this.transport.name, emit });
    const watcher = watcherFor(added, this.#plugins, emit);
    if (watcher !== undefined) this.use(watcher);
    // A message that is already running keeps the plugins that it started with.
    addPlugin(this.#runner, added, this.internals);
    if (added.event) this.#hub.observe((event) => added.event!(event), isOwnObserver(added.event));
    this.#publisher.use(watchPublish(added, emit));
    return this;
  }

  /**
   * Consumes messages until `signal`, `stop()` or `close()` stops the worker.
   *
   * @param options Queues, concurrency, signals.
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
   * // In a service, pass `shutdownSignal()` of "@bq/core/process".
   * await bq.run({ concurrency: 10, signal: AbortSignal.timeout(100) });
   * await bq.close();
   * ```
   */
  async run(options: RunOptions = {}): Promise<void> {
    const [given, wanted] = workersOfRun(options, this.#options, this.transport);
    announceRun(given.signal, this);
    const workers = this.#pool.start(wanted);
    await this.#pool.run(workers, given.signal, given.forceSignal);
  }

  /**
   * Handles messages until the first empty receive, or until it has received `maxMessages`.
   * It also ends at a `pause`, and when a dependency has failed or the circuit has been open for 30 s.
   *
   * @param options Queue, limits.
   * @returns The counts of the outcomes.
   * @throws as `run`.
   *
   * @example Handle what waits, and end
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
    const [given, wanted] = workerOfConsume(options, this.#options, this.transport);
    announceRun(given.signal, this);
    const [worker] = this.#pool.start([wanted]);
    await this.#pool.run([worker!], given.signal);
    return { ...worker!.counts };
  }

  /**
   * Browses the messages of a queue without removing any; connects on first use. Delayed messages
   * in the companion come last.
   *
   * @param queue The queue; it can be a dead-letter queue.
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
    return peekAt(this.#inspection, queue, options);
  }

  /**
   * Counts the messages of a queue; connects on first use.
   *
   * @param queue The queue; it can be a dead-letter queue.
   * @param options `gaps` also lists the counts that the broker cannot provide. A number, such as
   *   the index from `Array.map`, is ignored.
   * @returns The numbers of ready, delayed and in-flight messages.
   * @throws {BabelQueueError} `unsupported` if the transport does not support it.
   * @throws {ConnectionError} when the broker does not answer within 30 s.
   *
   * @example Count what waits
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
  size(queue: string = this.#options.queue, options?: SizeOptions | number): Promise<QueueSize> {
    return sizeOf(this.#inspection, queue, typeof options === "number" ? undefined : options);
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
   * Resumes one queue, or all queues. It ends a pause from `pause` if there is one; otherwise a
   * pause from a `RateLimitError`; otherwise it closes an open circuit.
   *
   * @example Go on after a pause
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
   * After the signal of `run` or a `stop()`, it has only the remaining time. Further calls wait for
   * the first. Publishes that were already called get up to five seconds to finish.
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
    this.#closing ??= this.#close();
    return this.#closing;
  }

  /** Calls `close`. */
  [Symbol.asyncDispose](): Promise<void> {
    return this.close();
  }

  /**
   * Returns the current health of the client.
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
  health(): ReportedHealth {
    const { state: work, queues } = this.#pool.health();
    const state = this.#closed ? "closed" : this.#closing ? "stopping" : work;
    const ends = state === "closed" || state === "stopping" ? `the client is ${state}` : [];
    const reasons = [ends, this.#connection.trouble ?? [], this.#pool.troubles].flat();
    return {
      ok: reasons.length === 0,
      reasons,
      alive: !this.#closed && !this.#pool.failed,
      state,
      connected: this.#connection.up,
      ...(this.#companion && { companion: { error: this.#companion.link?.error ?? null } }),
      queues: queues.map(withDeprecatedHealth),
    };
  }

  /**
   * Returns an iterator over all future events. It ends when the client is closed.
   *
   * @returns The iterator.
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

  async #close(): Promise<void> {
    const { clock } = this.#options;
    // An earlier abort is part of the plan, for as long as that shutdown lasts.
    const force = this.#pool.forceSignal?.aborted ? undefined : this.#pool.forceSignal;
    const { endsAtMs, handlersUntilMs } = await this.#pool.close();
    const finishing = this.#publisher.finish(handlersUntilMs - clock.elapsed(), force);
    if (finishing) await finishing;
    const abort = new AbortController();
    const leftMs = Math.max(0, endsAtMs - clock.elapsed());
    const disconnecting = this.#connection.close(abort.signal, leftMs);
    const leaving = this.#companion?.ready.then((link) => link.close(abort.signal), () => {});
    const closing = leaving ? disconnecting.finally(() => leaving) : disconnecting;
    const inTime = await sleep(clock, leftMs, closing);
    abort.abort();
    this.#publisher.close();
    this.#deadlines.close();
    this.#closed = true;
    if (!inTime) this.#hub.emit({ level: "error", type: "shutdownTimedOut", unfinished: 0 });
    this.#hub.close();
    if (inTime) await closing;
  }
}
