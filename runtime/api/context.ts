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
 * A plugin may _derive_ a context for the inner plugins and the handler, as by `with`. That copies
 * `#parts` shallowly, and `ContextParts` says what this means for each part.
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
import { tickIn } from "../../internal/util/tick_meta.ts";
import { callAsPromise } from "../../internal/util/timeouts.ts";
import { activeContext, ROOT_CONTEXT, within } from "../../internal/util/trace_context.ts";
import type { Delivery } from "../../transports/kit/transport.ts";
import type { TextEncryption } from "./text_encryption.ts";
import type {
  BeforeMark,
  ContextParts,
  LastWrite,
  OutputCheck,
  WaitingJobs,
} from "./context_parts.ts";
import { createBatchCleaner, type ErrorRedactor } from "./error_redaction.ts";
import type { HandlerContext } from "./handler_context.ts";

export type * from "./context_parts.ts";
export type { ErrorRedactor } from "./error_redaction.ts";
export type { Handler, HandlerContext } from "./handler_context.ts";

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
    // A handler that reads the signal may return early after an abort, which `idempotent` must know.
    // The library itself therefore uses `signalOf`.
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
    this.#parts.checkOutput = earlier === undefined ? check : inSequence(earlier, check);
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

  /** See {@linkcode createBatchCleaner}. */
  static cleanerOfAll(
    contexts: readonly MessageContext[],
    knownErrors: readonly unknown[],
  ): (ctx: MessageContext, error: unknown) => unknown {
    const redactorsOf = (ctx: MessageContext): ErrorRedactor[] => ctx.#parts.errorRedactors;
    return createBatchCleaner(contexts, redactorsOf, knownErrors);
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

function inSequence(first: OutputCheck, second: OutputCheck): OutputCheck {
  return (output) => first(output)?.then(() => second(output)) ?? second(output);
}
