/**
 * Tracing for programs that publish and handle envelopes without a client. `publish` and
 * `wrapHandler` are the functions that the BabelQueue contract lists for this. The `otel` plugin
 * also uses this file's other helpers.
 *
 * @module
 */

import { isBlank } from "../core/blank.ts";
import { EnvelopeCodec } from "../core/codec.ts";
import { SCHEMA_VERSION } from "../core/contract.ts";
import type { Envelope } from "../core/envelope.ts";
import { checkedQueue } from "../core/make.ts";
import { MAX_MESSAGE_LENGTH, MAX_NAME_LENGTH, truncateText } from "../core/shorten.ts";
import { asError, codeOf, messageOf, orUndefined, stackOf, typeNameOf } from "../core/thrown.ts";
import { type Span, type Tracer, withoutSpan, withSpan } from "./api.ts";
import { parseUuidDigits, uuidOf } from "./ids.ts";
import { hasValidIds, injectTraceparent } from "./traceparent.ts";
import { activeContext, within } from "../internal/util/trace_context.ts";
import { chooseParentContext } from "./parent.ts";
import { Conventions, factsOfMeta, type ShapeOptions } from "./conventions.ts";

/** Options of {@linkcode publish}. */
export interface PublishSpanOptions extends Omit<ShapeOptions, "consumerGroup"> {
  /** The headers to send. `traceparent` is written into this object before `send` runs. */
  readonly headers?: Record<string, string>;
  /** The queue that the message is sent to. */
  readonly queue?: string;
  /**
   * The `trace_id` to use if the span has no valid trace id. With contract `"1.9"`, a value that is
   * not a UUID is used even if the span has one.
   */
  readonly traceId?: string;
}

/**
 * Wraps an envelope handler so that each call runs in a consumer span.
 *
 * @param tracer Starts the span.
 * @param handler The handler to wrap.
 * @param headers The message's headers, or a function that returns them for each call.
 * @param names The contract version, the system and the consumer group.
 * @returns The wrapped handler.
 */
// The contract specifies the consumer span, and lists this function. Contract: C239, C252.
export function wrapHandler<R>(
  tracer: Tracer,
  handler: (envelope: Envelope) => R | Promise<R>,
  headers: Readonly<Record<string, string>> | (() => Readonly<Record<string, string>>) = {},
  names: ShapeOptions = {},
): (envelope: Envelope) => Promise<R> {
  const conventions = new Conventions(names);
  return async (envelope) => {
    const headerMap = typeof headers === "function" ? headers() : headers;
    const { trace_id } = envelope;
    const attempts = envelope.attempts ?? 0;
    const traceId = typeof trace_id === "string" && !isBlank(trace_id) ? trace_id : "";
    const { name, options } = conventions.span("process", {
      ...factsOfMeta(envelope.meta),
      urn: EnvelopeCodec.urn(envelope),
      id: envelope.meta?.id ?? "",
      traceId: trace_id ?? "",
      attempts,
      allAttempts: attempts,
    });
    // The parent must come from the message, and not from the code that calls the handler.
    const base = withoutSpan(activeContext());
    const parent = await chooseParentContext(headerMap, traceId, { tracer, name, options, base });
    const span = tracer.startSpan(name, options, parent);
    return await runAndEndSpan(
      conventions,
      span,
      () => within(withSpan(parent, span), async () => await handler(envelope)),
    );
  };
}

/**
 * Creates an envelope and sends it, all inside a producer span.
 *
 * @param tracer Starts the span.
 * @param urn The message's URN.
 * @param data The payload.
 * @param send Sends the envelope.
 * @param options The headers, the queue, the trace id, the contract version and the system.
 * @returns The result of `send`.
 */
// The producer span's trace goes into `trace_id` and `traceparent`. Contract: C238, C245, C252.
export async function publish<R>(
  tracer: Tracer,
  urn: string,
  data: object,
  send: (envelope: Envelope) => R | Promise<R>,
  options: PublishSpanOptions = {},
): Promise<R> {
  const callerContext = activeContext();
  const conventions = new Conventions(options);
  const facts = { urn, destination: checkedQueue(options.queue), version: SCHEMA_VERSION };
  const spanSpec = conventions.span("send", facts);
  const span = tracer.startSpan(spanSpec.name, spanSpec.options, callerContext);
  return await runAndEndSpan(conventions, span, async () => {
    const spanContext = span.spanContext();
    const keepsCallerTraceId = !hasValidIds(spanContext) ||
      isCustomTraceId(conventions, options.traceId ?? "");
    const traceId = keepsCallerTraceId ? options.traceId : uuidOf(spanContext.traceId);
    if (options.headers) injectTraceparent(options.headers, spanContext);
    const envelope = EnvelopeCodec.make(urn, data, {
      ...(options.queue === undefined ? {} : { queue: options.queue }),
      ...(traceId === undefined ? {} : { traceId }),
    });
    const { id } = envelope.meta;
    conventions.addIds(span, { id, traceId: envelope.trace_id });
    const result = await within(withSpan(callerContext, span), async () => await send(envelope));
    // Contract 1.8 shows the message id only once the message has been sent.
    conventions.addIds(span, { confirmedId: id });
    return result;
  });
}

/**
 * Returns true if `traceId` is free text such as "order-42", and the contract version keeps such an
 * id instead of replacing it with the span's trace id. Contract: C245.
 */
export function isCustomTraceId({ table }: Conventions, traceId: string): boolean {
  return table.keepsCustomTraceIds && !isBlank(traceId) && parseUuidDigits(traceId) === undefined;
}

/** Returns true for a `DeferError`, which postpones a message and is not a failure. */
export function isDeferred(error: unknown): boolean {
  return codeOf(error) === "deferred";
}

/** Records the error on the span, and sets the span's status to ERROR, whose code is 2. */
export function recordFailure(conventions: Conventions, span: Span, error: unknown): void {
  const truncatedError = truncateError(asError(error));
  span.recordException(truncatedError);
  span.setAttribute("error.type", conventions.errorType(error));
  span.setStatus({ code: 2, message: truncatedError.message });
}

/**
 * Returns the error, or a truncated copy if its message, stack, name or code is too long. A
 * collector could otherwise reject the whole export.
 */
function truncateError(error: Error): Error {
  const code = codeOf(error);
  const truncatedFields = {
    name: typeNameOf(error),
    message: truncateText(messageOf(error), MAX_MESSAGE_LENGTH),
    stack: stackOf(error, MAX_MESSAGE_LENGTH),
    code: typeof code === "string" ? truncateText(code, MAX_NAME_LENGTH) : code,
  };
  const isUnchanged = Object.entries(truncatedFields).every(([name, value]) =>
    orUndefined(() => Reflect.get(error, name)) === value
  );
  return isUnchanged ? error : Object.assign(new Error(), truncatedFields);
}

/**
 * Calls `run` and then ends the span. An error is recorded and rethrown, but a deferral does not
 * count as a failure. Contract: C240.
 *
 * @param shouldDiscard Called after `run`. If it returns true, the span is never ended, so it is
 *   never exported.
 * @param redact Removes personal data from the error that is recorded. The original is rethrown.
 */
export async function runAndEndSpan<T>(
  conventions: Conventions,
  span: Span,
  run: () => Promise<T>,
  shouldDiscard?: () => boolean,
  redact?: (error: unknown) => unknown,
): Promise<T> {
  try {
    return await run();
  } catch (error) {
    if (isDeferred(error)) span.setAttribute("messaging.babelqueue.deferred", true);
    else recordFailure(conventions, span, redact ? redact(error) : error);
    throw error;
  } finally {
    if (!shouldDiscard?.()) span.end();
  }
}
