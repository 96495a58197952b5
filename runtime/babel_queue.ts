/**
 * Defines `BabelQueue`, the client with which applications publish and consume messages.
 *
 * The class is a facade: it documents the public methods, and most of them delegate.
 *
 * - `client_parts.ts` creates the parts that do the work, such as the publisher and the workers.
 * - `registration.ts` adds handlers and plugins to those parts.
 * - `lifecycle.ts` closes them, and reports their health.
 * - `inspect.ts` browses and counts the messages of a queue.
 * - `client_internals.ts` gives features such as the outbox access beyond the public methods.
 *
 * @module
 */

import type { JsonObject } from "../core/envelope.ts";
import { BabelQueueError } from "../core/errors.ts";
import { abortSignal, checkOptions } from "../internal/util/option_checks.ts";
import type {
  Peeked,
  PeekOptions,
  QueueSize,
  SignalOptions,
  SizeOptions,
  Transport,
} from "../transports/kit/transport.ts";
import type { BatchHandler } from "./api/batch_handler.ts";
import type { Handler } from "./api/context.ts";
import type { BabelQueueEvent } from "./api/events.ts";
import { assertFair, assertKeySource, assertShareable } from "./api/flow_options.ts";
import type { Health } from "./api/health.ts";
import type { ClientInternals } from "./api/internals.ts";
import { type MessageDefinition, queueOf } from "./api/message.ts";
import { type BabelQueueOptions, resolveOptions } from "./api/options.ts";
import type { Middleware, Plugin } from "./api/plugin.ts";
import type {
  PublishItem,
  PublishOptions,
  PublishRawOptions,
  ScheduleOptions,
  ScheduleRule,
  SendOptions,
} from "./api/publish_options.ts";
import type { HandleBatchOptions, HandleOptions } from "./api/router.ts";
import {
  type ConsumeOptions,
  type ConsumeResult,
  resolveConsumeOptions,
  resolveRunOptions,
  type RunOptions,
} from "./api/run_options.ts";
import { announceRun } from "./api/stop_signal.ts";
import { createInternals } from "./client_internals.ts";
import { type ClientParts, createClientParts } from "./client_parts.ts";
import { assertTransport } from "./connection/transport_argument.ts";
import type { ClientLink, DeclaredSchedule } from "./delivery/companion_link.ts";
import { countQueue, peekQueue } from "./inspect.ts";
import { Lifecycle } from "./lifecycle.ts";
import { Registration } from "./registration.ts";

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
  readonly #parts: ClientParts;
  readonly #lifecycle: Lifecycle;
  readonly #registration: Registration;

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
    const resolved = resolveOptions(options);
    assertKeySource(resolved, transport);
    assertFair(resolved, transport, Boolean(resolved.companion));
    assertShareable(resolved, Boolean(resolved.companion));
    this.transport = transport;
    this.#parts = createClientParts(transport, resolved);
    this.#lifecycle = new Lifecycle(this.#parts);
    this.#registration = new Registration(this.#parts, this.#lifecycle);
    this.internals = createInternals(this.#parts, this.#registration);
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
    await this.#parts.connection.connect(signal);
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
    return this.#parts.publisher.publish(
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
    return this.#parts.publisher.publishMany(items as readonly PublishItem<unknown>[], options);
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
    return this.#parts.publisher.publishRaw(queue, body, options);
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
    this.#parts.schedules.set(name, { name, urn, queue: queue ?? this.#parts.options.queue });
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
    this.#parts.schedules.delete(name);
    return await (await this.#requireCompanion("unschedule")).scheduler.unschedule(name);
  }

  /** Returns the companion link. Throws if the client is closed or has no companion. */
  #requireCompanion(action: string): Promise<ClientLink> {
    this.#parts.connection.throwIfClosed();
    if (this.#parts.companion !== undefined) return this.#parts.companion.ready;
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
    this.#registration.addHandler(message, handler as Handler<unknown>, options, false);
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
    this.#registration.addHandler(message, handler as BatchHandler<unknown>, options, true);
    return this;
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
    this.#registration.addPlugin(plugin, this.internals);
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
    const { pool, options: defaults } = this.#parts;
    const [checkedOptions, workerOptions] = resolveRunOptions(options, defaults, this.transport);
    // A signal from `shutdownSignal()` keeps track of the clients that it will stop.
    announceRun(checkedOptions.signal, this);
    const workers = pool.start(workerOptions);
    await pool.run(workers, checkedOptions.signal, checkedOptions.forceSignal);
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
    const { pool, options: defaults } = this.#parts;
    const [checkedOptions, workerOptions] = resolveConsumeOptions(
      options,
      defaults,
      this.transport,
    );
    announceRun(checkedOptions.signal, this);
    const [worker] = pool.start([workerOptions]);
    await pool.run([worker!], checkedOptions.signal);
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
  peek(
    queue: string = this.#parts.options.queue,
    options: PeekOptions = {},
  ): AsyncIterable<Peeked> {
    return peekQueue(this.#parts, queue, options);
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
  size(queue: string = this.#parts.options.queue, options?: SizeOptions): Promise<QueueSize> {
    return countQueue(this.#parts, queue, options);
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
    this.#parts.pool.gates.set("pause", queue);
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
    this.#parts.pool.gates.set("resume", queue);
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
    await this.#parts.pool.stop();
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
    return this.#lifecycle.close();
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
    return this.#lifecycle.health();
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
    return this.#parts.hub.read();
  }
}
