/**
 * The `ctx` object that handlers and plugins receive with each message.
 *
 * `HandlerContext` is the public interface. `MessageContext` implements it, and adds members for
 * the worker and for _built-in_ plugins, such as idempotency, jobs and `gdpr` (field encryption).
 *
 * - A _run_ is one pass of a delivery through its plugins and handler (`delivery/run.ts`).
 * - A _slot_ is one unit of a worker's `concurrency`. Each run occupies one.
 * - A _mark_ is the record in an idempotency store that says that a message was handled.
 * - A _replay_ is a message that an operator has sent again, with its side effects turned off.
 * - A _key function_ is a user's callback, such as `concurrency.key`, that groups messages.
 *
 * @module
 */

import type { Envelope, JsonObject } from "../../core/envelope.ts";
import { bypassExternalEffects, isReplay, recordHeaders } from "../../core/headers.ts";
import type { BodyLimits } from "../../core/limits.ts";
import { mayHoldLongNumbers } from "../../core/numbers.ts";
import type { BabelQueueEvent } from "./events.ts";
import { keyOfDelivery } from "./keys.ts";
import type { MessageDefinition } from "./message.ts";
import type { PublishOptions } from "./publish_options.ts";
import type { KeyCheck } from "../../internal/util/clear_keys.ts";
import { tickIn } from "../../internal/util/tick_meta.ts";
import { callAsPromise } from "../../internal/util/timeouts.ts";
import { activeContext, ROOT_CONTEXT, within } from "../../internal/util/trace_context.ts";
import type { Delivery } from "../../transports/kit/transport.ts";
import type { TextEncryption } from "./text_encryption.ts";

/**
 * The context that a handler gets with each message: its metadata, an abort signal and `publish`.
 *
 * Its fields are getters, so a copy such as `{ ...ctx, log }` loses them. To add fields of your
 * own, write `Object.assign(ctx, { log })`.
 */
export interface HandlerContext {
  /** The URN of the message, which selects the handler. */
  readonly urn: string;
  /** The queue that the message was received from. */
  readonly queue: string;
  /** The message's `meta.id`, or "" if it has none. An idempotent handler deduplicates on it. */
  readonly messageId: string;
  /** The message's trace id, or a newly generated id if it has none. */
  readonly traceId: string;
  /** True when the message has no trace id of its own, so `traceId` was generated. */
  readonly traceIdIsNew: boolean;
  /**
   * The number of this attempt, starting at 1. A `DeferError` does not increase it, except on SQS
   * and Service Bus, which count every delivery.
   */
  // This count is 1-based, and separate from `envelope.attempts` in the body. Contract: G41a.
  readonly attempt: number;
  /**
   * The maximum number of attempts for this message: the handler's option, or else the client's. A
   * worker always sets it. `attempt` can exceed it if the broker counts deferrals, so test for the
   * last attempt with `ctx.attempt >= ctx.maxAttempts!`.
   */
  readonly maxAttempts?: number | undefined;
  /** The envelope as received. Its `attempts` is the number in the body, not the broker's count. */
  readonly envelope: Envelope;
  /**
   * The payload after any changes by outer plugins, and before the schema is applied. The original
   * stays in `envelope.data`.
   */
  readonly data: unknown;
  /**
   * The headers of the message, except the broker's copies of envelope fields. The object is frozen
   * and has no prototype.
   */
  readonly headers: Readonly<Record<string, string>>;
  /**
   * The key that the message was published with, if the broker has keys. It is a string, or bytes
   * if it is not valid UTF-8. If `concurrency.key` is set, that function's result replaces it.
   */
  readonly key?: string | Uint8Array | undefined;
  /** Identifies the schedule and its due time (a _tick_), if a schedule published this message. */
  readonly schedule?: {
    /** The name under which the schedule was declared. */
    readonly name: string;
    /** The time of the tick, in Unix milliseconds. Its handler may start later. */
    readonly atMs: number;
  } | undefined;
  /**
   * True when the message was sent again by `bq dlq redrive --bypass`, or by `redrive` with
   * `bypass`. `ctx.effect` then skips its function. A retry or a plain redrive does not set it.
   *
   * It comes from a header that any publisher can write, unless a `replayGuard` requires a
   * signature.
   */
  // Any non-empty value of the replay header counts, even "0" or "false". Contract: C199.
  readonly replay: boolean;
  /**
   * Aborted when the lease is lost, when the handler times out, and at the shutdown deadline. The
   * first request to stop does not abort it, so that the handler can finish.
   *
   * Throw when it aborts: call `signal.throwIfAborted()` between steps, and after catching errors.
   * If a handler reads it and returns after the abort, `idempotent` dead-letters the retry.
   */
  readonly signal: AbortSignal;
  /**
   * Publishes a message that continues this one's trace. It does not copy this message's headers.
   * It still sends after `signal` has aborted.
   *
   * @returns `meta.id` of the new message.
   */
  publish<Input = object>(
    message: string | MessageDefinition<Input, unknown>,
    data: NoInfer<Input>,
    options?: PublishOptions,
  ): Promise<string>;
  /**
   * Runs a side effect, such as sending an email, unless the message is a replay.
   *
   * @returns The result of `run`, or undefined when it was skipped.
   */
  // The contract requires that a replay skip side effects. Contract: C200.
  effect<T>(run: () => T | Promise<T>): Promise<T | undefined>;
}

/**
 * Handles one message. Returning acknowledges the message. If the handler throws, the message is
 * retried, dead-lettered or dropped.
 */
export type Handler<Data = JsonObject> = (data: Data, ctx: HandlerContext) => unknown;

/** Redacts one message's personal data from errors. The `gdpr` plugin creates it. */
export interface ErrorRedactor {
  /** Returns the error with the message's personal values removed. */
  (error: unknown): unknown;
  /** Returns the personal values, so that they can be redacted from the error of a whole batch. */
  values(): readonly unknown[];
  /** Returns a batch's errors with its `values` removed. A job's redactor is never in a batch. */
  redactAll?(errors: readonly unknown[], values: readonly unknown[]): unknown[];
  /** Notes that `redactAll` has removed a batch's `values` from an error, to save a search. */
  noteRedacted?(error: unknown, values: readonly unknown[]): void;
  /** Set if whatever a job's handler makes of these values must be encrypted, by this plugin. */
  readonly encryption?: TextEncryption | undefined;
}

/**
 * A hook that stores whatever must be written before the idempotency mark, such as a job's result.
 * `isLast` is true when no user code runs after the mark. If the hook resolves with `later`, the
 * mark is postponed until `later` resolves, and skipped if it resolves to false.
 */
export type BeforeMark = (isLast: boolean) => Promise<{ readonly later: Promise<boolean> } | void>;

/** Rejects if a handler must not get the schema's output. Returns undefined if it has no doubt. */
export type OutputCheck = (output: unknown) => Promise<void> | undefined;

/** The jobs that wait in one worker, and need only a slot. */
export interface WaitingJobs {
  /** The worker's number of slots. */
  readonly concurrency: number;
  /** Returns the jobs among the next `count` messages to start. */
  next(count: number): WaitingJob[];
}

/** A job's id, and the delivery that its run will have as `ctx.delivery`. */
export interface WaitingJob {
  readonly id: string;
  readonly delivery: Delivery;
}

/** What a run writes last, after its handler: an idempotency mark, or a job's outcome. */
export type LastWrite = "mark" | "job";

/** The controls that built-in middleware has over a run's slot. */
export interface Slot extends Pick<MessageContext, "untimed" | "lastWrite" | "turn"> {
  readonly hasUserMiddleware: boolean;
  readonly waiting: WaitingJobs;
  /** Frees the slot before the run finishes. */
  leave(lastWrite: LastWrite): void;
  /** Returns true if no user code wraps the given built-in middleware. */
  isOutermost(middleware: unknown): boolean;
}

export interface ContextParts {
  readonly message: Pick<HandlerContext, "urn" | "messageId" | "traceId">;
  readonly delivery: Delivery;
  /** Set if a user's key function has computed the key, which then replaces the broker's key. */
  readonly computedKey: { readonly key?: string | undefined } | undefined;
  readonly traceIdIsNew: boolean;
  readonly attempt: number;
  readonly maxAttempts: number;
  readonly headers: Readonly<Record<string, string>>;
  /** Reads the envelope; called once, on first use. */
  readonly readEnvelope: () => Envelope;
  readonly data: unknown;
  /** The envelope's `meta`, unless it is known to have only the standard members. */
  readonly extendedMeta?: JsonObject | undefined;
  /** True if a webhook or a serverless function received the message. */
  readonly isPushed?: boolean | undefined;
  /** The handler's option `bigint`. */
  readonly bigint: boolean | undefined;
  /** The client's limits on the size and nesting of a received body. */
  readonly limits: Required<BodyLimits>;
  /** Returns the transport's tag for its consumer group or subscription on a queue, if it has one. */
  readonly copyFor?: ((queue: string) => string | undefined) | undefined;
  /** Throws if a key function returns a different key for the decrypted payload. */
  readonly checkKeys?: KeyCheck | undefined;
  readonly emit: (event: BabelQueueEvent) => void;
  /** Applied to every error of the delivery. All contexts derived from this one share the array. */
  readonly errorRedactors: ErrorRedactor[];
  /** Restores this message's trace for `publish` and `effect`. `keepingTrace` sets it. */
  readonly inTrace?: <T>(fn: () => T) => T;
  /**
   * The members of the class `Run` that plugins use; see their documentation there. The signal is
   * created on first use, because most handlers never read it.
   */
  readonly run: {
    readonly arrivedAtMs: number;
    readonly reason: Error | undefined;
    readonly isCancelled: boolean;
    signal(): AbortSignal;
    race<T>(work: Promise<T>): Promise<T>;
    cancel(reason: Error): void;
    progressed(): void;
    job: object | undefined;
    checkKeys: KeyCheck | undefined;
    hasMark: boolean;
    wasSkippedByMark: boolean;
    isListingParts: boolean;
    isSplitting: boolean;
    hasSharedKey: boolean;
    wasSignalRead: boolean;
    unfinishedTransactions: number;
    readonly permits?: { holdDuring(call: unknown): void } | undefined;
    outermostMiddleware: object | undefined;
    untimed<T>(work: Promise<T>): Promise<T>;
    readonly hasRateLimit: boolean;
    readonly rerunCount: number | undefined;
    rerun: Error | undefined;
    throwIfRerunRequested(): void;
    saveProgress: SaveProgress | undefined;
  };
  /** The message definition that the handler was registered with, and all the client's plugins. */
  readonly origin?: object | undefined;
  /** The run's slot controls. Set if the outermost middleware is built in. */
  readonly slot?: Slot | undefined;
  /** Set for a job. The run would keep it, and with it the payload, until the message is settled. */
  beforeMark?: BeforeMark | undefined;
  /** Set by `gdpr`. Like `beforeMark`, it refers to the payload, and so is not kept in the run. */
  checkOutput?: OutputCheck | undefined;
  readonly publish: (
    message: string | MessageDefinition<unknown, unknown>,
    data: unknown,
    options: PublishOptions,
  ) => Promise<string>;
}

/** Saves a job's progress when the worker abandons its run. `isRequeued` is true at a shutdown. */
export type SaveProgress = (isRequeued: boolean) => Promise<unknown> | undefined;

/** The {@linkcode HandlerContext} of one delivery, with extra members for built-in plugins. */
export class MessageContext implements HandlerContext {
  /** A field rather than a getter, because some applications assign to `ctx.maxAttempts`. */
  readonly maxAttempts: number;
  #parts: ContextParts;
  #envelope: Envelope | undefined;

  constructor(parts: ContextParts) {
    this.#parts = parts;
    this.maxAttempts = parts.maxAttempts;
  }

  get urn(): string {
    return this.#parts.message.urn;
  }
  get queue(): string {
    return this.#parts.delivery.queue;
  }
  get messageId(): string {
    return this.#parts.message.messageId;
  }
  get traceId(): string {
    return this.#parts.message.traceId;
  }
  get traceIdIsNew(): boolean {
    return this.#parts.traceIdIsNew;
  }
  get attempt(): number {
    return this.#parts.attempt;
  }
  get headers(): Readonly<Record<string, string>> {
    // A retry is published with these same headers, so handlers must not edit them. Contract: C313.
    return Object.freeze(this.#parts.headers);
  }
  get key(): HandlerContext["key"] {
    const { computedKey, delivery } = this.#parts;
    return computedKey ? computedKey.key : keyOfDelivery(delivery);
  }
  get schedule(): HandlerContext["schedule"] {
    const tick = tickIn(this.envelope.meta);
    return tick && { name: tick.name, atMs: tick.atMs };
  }
  get replay(): boolean {
    return isReplay(this.#parts.headers);
  }
  get signal(): AbortSignal {
    this.#parts.run.wasSignalRead = true;
    return this.#parts.run.signal();
  }
  get envelope(): Envelope {
    return this.#envelope ??= this.#parts.readEnvelope();
  }
  get data(): unknown {
    return this.#parts.data;
  }

  /** The delivery as the transport provided it. It is not part of `HandlerContext`. */
  get delivery(): Delivery {
    return this.#parts.delivery;
  }

  /**
   * How a plugin must parse this message's integers beyond 2^53: as `bigint` if true, and rounded if
   * false. If undefined, an integer stays a number if that prints the same digits.
   */
  get bigint(): boolean | undefined {
    return this.#parts.bigint ?? (mayHoldLongNumbers(this.envelope.meta) ? undefined : true);
  }

  /** The client's option `limits`, for a plugin that parses JSON. */
  get limits(): Required<BodyLimits> {
    return this.#parts.limits;
  }

  /** Throws if a key function reads a field that a plugin has just decrypted. */
  checkKeys(decrypted: unknown, listFields: () => readonly string[]): void {
    this.#parts.checkKeys?.(this.data, decrypted, listFields);
    this.#parts.run.checkKeys?.(this.data, decrypted);
  }

  emit(event: BabelQueueEvent): void {
    this.#parts.emit(event);
  }

  /** Waits for `work`, but rejects as soon as the run is aborted. */
  untilAborted<T>(work: Promise<T>): Promise<T> {
    return this.#parts.run.race(work);
  }

  /**
   * Frees the slot for another message while `middleware` makes its final write. This message is
   * still acknowledged only after that write. Does nothing if user code wraps `middleware`.
   */
  leaveSlot(middleware: unknown, lastWrite: LastWrite = "mark"): void {
    if (this.#parts.slot?.isOutermost(middleware)) this.#parts.slot.leave(lastWrite);
  }

  /** Sets the `BeforeMark` hook of this context, and of those that are derived from it later. */
  "~setBeforeMark"(hook: BeforeMark): void {
    this.#parts.beforeMark = hook;
  }

  /** Calls the `BeforeMark` hook, if any. `middleware` is about to write the mark. */
  beforeMark(middleware: unknown): ReturnType<BeforeMark> | undefined {
    return this.#parts.beforeMark?.(this.#parts.slot?.isOutermost(middleware) === true);
  }

  /** Adds an `OutputCheck` to this context, and to those that are derived from it later. */
  "~addOutputCheck"(check: OutputCheck): void {
    const earlier = this.#parts.checkOutput;
    this.#parts.checkOutput = earlier === undefined
      ? check
      : (output) => earlier(output)?.then(() => check(output)) ?? check(output);
  }

  "~checkOutput"(output: unknown): ReturnType<OutputCheck> {
    return this.#parts.checkOutput?.(output);
  }

  /** Yields to the event loop if handlers have blocked it too long. Otherwise returns undefined. */
  turn(): Promise<void> | undefined {
    return this.#parts.slot?.turn();
  }

  /** The jobs that wait for a slot. All runs of one worker get the same object. */
  get "~waitingJobs"(): WaitingJobs | undefined {
    return this.#parts.slot?.waiting;
  }

  get hasUserMiddleware(): boolean {
    return this.#parts.slot?.hasUserMiddleware === true;
  }

  /**
   * Performs a plugin's write after the handler has succeeded. If the write fails, the worker backs
   * off and retries it, because requeueing the message would run the handler again. It rejects
   * when the worker can no longer keep the message.
   */
  lastWrite<T>(write: () => Promise<T>): Promise<T> {
    return this.#parts.slot?.lastWrite(write) ?? write();
  }

  /** Waits for a call to a store, without counting that time towards the handler's timeout. */
  untimed<T>(work: Promise<T>): Promise<T> {
    return this.#parts.slot?.untimed(work) ?? work;
  }

  /**
   * The run's state, from which a plugin can detect an abort without allocating `signal`. The tilde
   * avoids a clash with fields that users add to the context.
   */
  get "~run"(): ContextParts["run"] {
    return this.#parts.run;
  }

  /** Identifies the consumer group or subscription, on brokers where several can read one queue. */
  get "~copyFor"(): string | undefined {
    return this.#parts.copyFor?.(this.queue);
  }

  /** The envelope's `meta`, or undefined if it has no extension. It is cheaper than `envelope`. */
  get "~extendedMeta"(): JsonObject | undefined {
    return this.#parts.extendedMeta;
  }

  /** True if a webhook or a serverless function received the message. */
  get "~isPushed"(): boolean {
    return this.#parts.isPushed === true;
  }

  /** The handler's message definition and the client's plugins, which `gdpr` reads. */
  get "~origin"(): object | undefined {
    return this.#parts.origin;
  }

  /** The plugin that must encrypt a job's result, because the message has marked values. */
  get "~encryption"(): TextEncryption | undefined {
    return this.#parts.errorRedactors.find(({ encryption }) => encryption)?.encryption;
  }

  /** Registers a redactor for every later error from this delivery's schema, handler or plugins. */
  cleanErrors(redact: ErrorRedactor): void {
    this.#parts.errorRedactors.push(redact);
  }

  /** Runs one step of the delivery, and redacts any error that it throws. */
  withRedactedErrors<T>(step: () => T): T | Promise<T> {
    if (this.#parts.errorRedactors.length === 0) return step();
    return callAsPromise(() => Promise.resolve(step())).catch((thrown) => {
      throw this.redactError(thrown);
    });
  }

  /** Returns an error without the values that plugins have decrypted so far. */
  redactError(thrown: unknown): unknown {
    return this.#parts.errorRedactors.reduce<unknown>((error, redact) => redact(error), thrown);
  }

  /**
   * Returns a function that redacts the error with which one message of a batch fails. That error
   * may quote any of the batch's messages.
   *
   * @param knownErrors The errors so far. They share one search, whose time grows with the batch.
   */
  static cleanerOfAll(
    contexts: readonly MessageContext[],
    knownErrors: readonly unknown[],
  ): (ctx: MessageContext, error: unknown) => unknown {
    const errorRedactors = contexts.flatMap((ctx) => ctx.#parts.errorRedactors);
    const redactAll = errorRedactors[0]?.redactAll;
    if (redactAll === undefined) return (_, error) => error;
    // Redact the values of all messages in one pass. Otherwise, removing one value could break up a
    // similar value, whose remainder would then no longer be found.
    const values = errorRedactors.flatMap((redact) => redact.values());
    const redactedByError = new Map<unknown, unknown>();
    const addErrors = (errors: readonly unknown[]): void =>
      redactAll(errors, values).forEach((copy, index) => redactedByError.set(errors[index], copy));
    addErrors([...new Set(knownErrors)]);
    return (ctx, error) => {
      if (!redactedByError.has(error)) addErrors([error]);
      const redacted = redactedByError.get(error);
      for (const redact of ctx.#parts.errorRedactors) redact.noteRedacted?.(redacted, values);
      return redacted;
    };
  }

  /**
   * Replaces the payload with a fresh copy before a batch item runs again. The context is mutated
   * rather than copied, because a handler may recognise an item by its context's identity.
   */
  static replaceData(ctx: MessageContext, data: unknown): void {
    // Unless a plugin has replaced the payload, the envelope shares it and needs the copy too.
    if (ctx.envelope.data === ctx.data) {
      ctx.#envelope = { ...ctx.envelope, data: data as JsonObject };
    }
    ctx.#parts = { ...ctx.#parts, data };
  }

  /**
   * Returns a context whose `publish` and `effect` run in the trace that is active now. A batch
   * handler needs this, because its single call serves messages from different traces.
   */
  keepingTrace(): MessageContext {
    const trace = activeContext();
    if (trace === ROOT_CONTEXT) return this;
    const inTrace = <T>(fn: () => T): T => within(trace, fn);
    return new MessageContext({ ...this.#parts, inTrace, readEnvelope: () => this.envelope });
  }

  with(data: unknown): MessageContext {
    return new MessageContext({ ...this.#parts, data, readEnvelope: () => this.envelope });
  }

  /** Returns a copy without the replay header, for a replay that a plugin's check has rejected. */
  withoutReplay(): MessageContext {
    return new MessageContext({ ...this.#parts, headers: recordHeaders(this.#parts.headers) });
  }

  // `publish` and `effect` are arrow functions, so that handlers can destructure them.
  readonly publish: HandlerContext["publish"] = (message, data, options = {}) =>
    this.#runInTrace(() =>
      this.#parts.publish(message as MessageDefinition<unknown, unknown>, data, {
        ...options,
        traceId: options.traceId ?? this.#parts.message.traceId,
      })
    );

  readonly effect: HandlerContext["effect"] = (sideEffect) =>
    this.#runInTrace(() => bypassExternalEffects(this.#parts.headers, sideEffect));

  #runInTrace<T>(fn: () => T): T {
    const { inTrace } = this.#parts;
    return inTrace === undefined ? fn() : inTrace(fn);
  }
}

/**
 * Returns true if a worker created `ctx`, as opposed to a test or a tool. Unlike `instanceof`, this
 * also recognizes the context of another copy of the library.
 */
export function isWorkerContext(ctx: HandlerContext): ctx is MessageContext {
  return "~run" in ctx;
}

/** Returns `ctx.signal` for the library's own use, which must not count as the handler's read. */
export function signalOf(ctx: HandlerContext): AbortSignal {
  return isWorkerContext(ctx) ? ctx["~run"].signal() : ctx.signal;
}

/** Returns the transport's delivery, or undefined if no worker created `ctx`. */
export function deliveryOf(ctx: HandlerContext): Delivery | undefined {
  return isWorkerContext(ctx) ? ctx.delivery : undefined;
}
