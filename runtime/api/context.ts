/**
 * The context of a handler and of a plugin.
 *
 * @module
 */

import type { Envelope, JsonObject } from "../../core/envelope.ts";
import { bypassExternalEffects, isReplay, recordHeaders } from "../../core/headers.ts";
import type { BodyLimits } from "../../core/limits.ts";
import type { BabelQueueEvent } from "./events.ts";
import { keyOfDelivery } from "./keys.ts";
import type { MessageDefinition } from "./message.ts";
import type { PublishOptions } from "./publish_options.ts";
import { type SaveProgress, showRunToOlderJobs } from "./other_releases.ts";
import { tickIn } from "../../internal/util/tick_meta.ts";
import { promiseOf } from "../../internal/util/time_outs.ts";
import { activeContext, ROOT, within } from "../../internal/util/trace_context.ts";
import type { Delivery } from "../../transports/kit/transport.ts";

/**
 * The context that a handler gets with each message: its metadata, an abort signal and `publish`.
 *
 * Its fields are getters, so a spread or a rest such as `{ ...ctx, log }` loses them. To add your
 * own, write `Object.assign(ctx, { log })`.
 */
export interface HandlerContext {
  /** The URN of the message, which selects the handler. */
  readonly urn: string;
  /** The queue that the message was received from. */
  readonly queue: string;
  /** `meta.id`. An idempotent handler deduplicates on it. It is empty when the message has none. */
  readonly messageId: string;
  /** The trace id; a new one when the message has none. */
  readonly traceId: string;
  /** True when the message has no trace id of its own, so that `traceId` is a new one. */
  readonly traceIdIsNew: boolean;
  /**
   * The number of this attempt, starting at 1. A deferral does not increase it, except on SQS and
   * Service Bus, which count every delivery.
   */
  // Contract: G41a.
  readonly attempt: number;
  /**
   * The limit of attempts for this message: that of its handler, or else that of the client. A
   * worker always sets it. `attempt` can exceed it where the broker counts deferrals, so test for
   * the last attempt with `ctx.attempt >= ctx.maxAttempts!`.
   */
  readonly maxAttempts?: number | undefined;
  /**
   * The envelope as it was received. Its `attempts` is the number in the body, not the broker's
   * count.
   */
  readonly envelope: Envelope;
  /** The payload after the outer plugins and before the schema. `envelope.data` stays unchanged. */
  readonly data: unknown;
  /**
   * The headers of the message, except the broker's copies of envelope fields. The object is frozen
   * and has no prototype.
   */
  readonly headers: Readonly<Record<string, string>>;
  /**
   * The key that the message was published with, if the broker has keys. It is a string, or bytes
   * if it is not valid UTF-8. If `concurrency.key` is set, it is the key that this function
   * returned.
   */
  readonly key?: string | Uint8Array | undefined;
  /** The schedule's name and the tick's time, if the message is the tick of a schedule. */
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
  // Contract: C199.
  readonly replay: boolean;
  /**
   * Aborted when the lease is lost, when the handler times out, and at the shutdown deadline. The
   * first request to stop does not abort it, so that the handler can finish.
   *
   * At an abort, throw: call `signal.throwIfAborted()` between steps, and after catching errors.
   * `idempotent` takes a return for a success, so the work that was skipped would not run again.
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
  // Contract: C200.
  effect<T>(run: () => T | Promise<T>): Promise<T | undefined>;
}

/**
 * Handles one message. Returning acknowledges the message. If the handler throws, the message is
 * retried, dead-lettered or dropped.
 */
export type Handler<Data = JsonObject> = (data: Data, ctx: HandlerContext) => unknown;

/** Removes the personal data of one message from errors. */
export interface ErrorCleaner {
  /** Returns the error without the values of its message, and without `more`. */
  (error: unknown, more?: readonly unknown[]): unknown;
  /** Returns the personal values of its message. */
  values(): readonly unknown[];
}

/**
 * Stores what must come before an idempotency mark. `isLast` is true when no code of the user follows that mark. If it
 * gives `later`, the mark is put off until that resolves, and left out at false.
 */
export type BeforeMark = (isLast: boolean) => Promise<{ readonly later: Promise<boolean> } | void>;

/** The handler slot of a run, as a middleware of this library sees it. */
export interface Slot extends Pick<MessageContext, "untimed" | "lastWrite" | "turn"> {
  readonly hasUserMiddleware: boolean;
  leave(): void;
  /** Returns true when no code of the user is around a middleware. */
  isOutermost(middleware: unknown): boolean;
}

/** The parts that a {@linkcode MessageContext} is made from. */
export interface ContextParts {
  readonly message: Pick<HandlerContext, "urn" | "messageId" | "traceId">;
  /** The delivery as the transport gave it. */
  readonly delivery: Delivery;
  /** Has the key, where a function of the user has computed it. */
  readonly computedKey: { readonly key?: string | undefined } | undefined;
  readonly traceIdIsNew: boolean;
  readonly attempt: number;
  readonly maxAttempts: number;
  readonly headers: Readonly<Record<string, string>>;
  /** Reads the envelope; called once, on first use. */
  readonly readEnvelope: () => Envelope;
  /** The payload. */
  readonly data: unknown;
  /** The handler's option `bigint`. */
  readonly bigint: boolean;
  /** The client's option `limits`. */
  readonly limits: Required<BodyLimits>;
  /** Warns if the decryption of its data changes one of its keys. */
  readonly checkKeys?: ((encrypted: unknown, decrypted: unknown) => void) | undefined;
  /** Emits an event of the client. */
  readonly emit: (event: BabelQueueEvent) => void;
  /** Functions that each error of the delivery passes. All its contexts share the list. */
  readonly errorRedactors: ErrorCleaner[];
  /** Runs a publish or an effect in the trace of this message, where its handler runs outside of it. */
  readonly inTrace?: <T>(run: () => T) => T;
  /** The state of this run. Its signal is made on first use, since most handlers never look. */
  readonly run: {
    readonly reason: Error | undefined;
    signal(): AbortSignal;
    race<T>(work: Promise<T>): Promise<T>;
    cancel(reason: Error): void;
    progressed?(): void;
    beforeMark?: BeforeMark | undefined;
    hasMark?: boolean;
    outermostMiddleware?: object | undefined;
    untimed?<T>(work: Promise<T>): Promise<T>;
    readonly hasRateLimit?: boolean;
    readonly rerunCount?: number | undefined;
    rerun?: Error | undefined;
    throwIfRerunRequested?(): void;
    saveProgress?: SaveProgress | undefined;
  };
  /** The definition of the handler, and all plugins of the client. */
  readonly origin?: object | undefined;
  /** True when `Jobs` of release 0.11.0 or older has the handler. */
  readonly hasOlderJobs?: boolean;
  /** The handler slot, for a run that has a middleware of this library. */
  readonly slot?: Slot | undefined;
  /** The client's publish. */
  readonly publish: (
    message: string | MessageDefinition<unknown, unknown>,
    data: unknown,
    options: PublishOptions,
  ) => Promise<string>;
}

/** The {@linkcode HandlerContext} of one delivery. */
export class MessageContext implements HandlerContext {
  /** Not a getter, because programs keep a field of their own under this name. */
  readonly maxAttempts: number;
  #parts: ContextParts;
  #envelope: Envelope | undefined;

  constructor(parts: ContextParts) {
    this.#parts = parts;
    this.maxAttempts = parts.maxAttempts;
    if (parts.hasOlderJobs) showRunToOlderJobs(this, parts.run);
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
    // A retry takes the same headers along, so no handler may change them. Contract: C313.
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
    return this.#parts.run.signal();
  }
  get envelope(): Envelope {
    return this.#envelope ??= this.#parts.readEnvelope();
  }
  get data(): unknown {
    return this.#parts.data;
  }

  /** The delivery as the transport gave it; a handler does not see it. */
  get delivery(): Delivery {
    return this.#parts.delivery;
  }

  /** The handler's option `bigint`, for a plugin that parses JSON. */
  get bigint(): boolean {
    return this.#parts.bigint;
  }

  /** The client's option `limits`, for a plugin that parses JSON. */
  get limits(): Required<BodyLimits> {
    return this.#parts.limits;
  }

  /** Warns if a key function reads a field that a plugin has just decrypted. */
  checkKeys(decrypted: unknown): void {
    this.#parts.checkKeys?.(this.data, decrypted);
  }

  /** Emits an event of the client, for a plugin. */
  emit(event: BabelQueueEvent): void {
    this.#parts.emit(event);
  }

  /** Waits for work, or rejects when `signal` is aborted, for a plugin. */
  untilAborted<T>(work: Promise<T>): Promise<T> {
    return this.#parts.run.race(work);
  }

  /**
   * Frees the handler slot of a message that only waits for a last write, for a plugin. The acknowledgement still
   * follows that write. The slot stays in use where code of the user is around the caller.
   *
   * @param from The middleware that calls.
   */
  leaveSlot(from: unknown): void {
    if (this.#parts.slot?.isOutermost(from)) this.#parts.slot.leave();
  }

  /** Returns the write that must come before the idempotency mark of a middleware, if there is one. */
  beforeMark(from: unknown): ReturnType<BeforeMark> | undefined {
    return this.#parts.run.beforeMark?.(this.#parts.slot?.isOutermost(from) === true);
  }

  /** Returns the wait for a turn of the event loop, if handlers have computed for so long that one is due. */
  turn(): Promise<void> | undefined {
    return this.#parts.slot?.turn();
  }

  /** True when a middleware of the user is around the handler, for a plugin. */
  get hasUserMiddleware(): boolean {
    return this.#parts.slot?.hasUserMiddleware === true;
  }

  /**
   * Makes a write of an attempt that has succeeded, for a plugin. While it fails, the worker backs off and repeats it,
   * because a requeue would repeat the handler. It rejects when the worker can keep the message no longer.
   */
  lastWrite<T>(write: () => Promise<T>): Promise<T> {
    return this.#parts.slot?.lastWrite(write) ?? write();
  }

  /** Waits for a store, and does not count that time towards the timeout of the handler. */
  untimed<T>(work: Promise<T>): Promise<T> {
    return this.#parts.slot?.untimed(work) ?? work;
  }

  /** The state of this run, for a plugin. Unlike `signal`, it costs nothing. */
  get "~run"(): ContextParts["run"] {
    return this.#parts.run;
  }

  /** For `gdpr`, as that of a published message. */
  get "~origin"(): object | undefined {
    return this.#parts.origin;
  }

  /** From now on, an error of a schema, the handler or a plugin passes `clean` before anything else sees it. */
  cleanErrors(clean: ErrorCleaner): void {
    this.#parts.errorRedactors.push(clean);
  }

  /** Runs a step of the delivery, and cleans its error. */
  withRedactedErrors<T>(step: () => T): T | Promise<T> {
    if (this.#parts.errorRedactors.length === 0) return step();
    return promiseOf(() => Promise.resolve(step())).catch((thrown) => {
      throw this.redactError(thrown);
    });
  }

  /** Returns an error without the values that plugins have decrypted so far. */
  redactError(thrown: unknown): unknown {
    return this.#parts.errorRedactors.reduce<unknown>((error, clean) => clean(error), thrown);
  }

  /** Returns the function that cleans an error which may quote any of several messages. */
  static cleanerOfAll(contexts: readonly MessageContext[]): (error: unknown) => unknown {
    const errorRedactors = contexts.flatMap((ctx) => ctx.#parts.errorRedactors);
    if (errorRedactors.length === 0) return (error) => error;
    // One pass: after the removal of one value, the rest of a similar one would no longer be found.
    const values = errorRedactors.flatMap((clean) => clean.values());
    const redacted = new Map<unknown, unknown>();
    return (error) => {
      if (!redacted.has(error)) redacted.set(error, errorRedactors[0]!(error, values));
      return redacted.get(error);
    };
  }

  /** Replaces the data in place, because a handler may recognise an item by its context. */
  static replaceData(ctx: MessageContext, data: unknown): void {
    if (ctx.envelope.data === ctx.data) {
      ctx.#envelope = { ...ctx.envelope, data: data as JsonObject };
    }
    ctx.#parts = { ...ctx.#parts, data };
  }

  /** The same context, whose `publish` and `effect` keep the trace that is active now. */
  keepingTrace(): MessageContext {
    const trace = activeContext();
    if (trace === ROOT) return this;
    const inTrace = <T>(run: () => T): T => within(trace, run);
    return new MessageContext({ ...this.#parts, inTrace, readEnvelope: () => this.envelope });
  }

  /** The same context with other data. */
  with(data: unknown): MessageContext {
    return new MessageContext({ ...this.#parts, data, readEnvelope: () => this.envelope });
  }

  /** The same context without the replay marker. */
  withoutReplay(): MessageContext {
    return new MessageContext({ ...this.#parts, headers: recordHeaders(this.#parts.headers) });
  }

  // Both may be taken off the context by destructuring.
  readonly publish: HandlerContext["publish"] = (message, data, options = {}) =>
    this.#inTrace(() =>
      this.#parts.publish(message as MessageDefinition<unknown, unknown>, data, {
        ...options,
        traceId: options.traceId ?? this.#parts.message.traceId,
      })
    );

  readonly effect: HandlerContext["effect"] = (run) =>
    this.#inTrace(() => bypassExternalEffects(this.#parts.headers, run));

  #inTrace<T>(run: () => T): T {
    const { inTrace } = this.#parts;
    return inTrace === undefined ? run() : inTrace(run);
  }
}

/**
 * The delivery that a context is about.
 *
 * @param ctx The context.
 * @returns The delivery, the same object as the subscription's; undefined for a context that is not ours.
 */
export function deliveryOf(ctx: HandlerContext): Delivery | undefined {
  return ctx instanceof MessageContext ? ctx.delivery : undefined;
}
