/**
 * The functions of the contract, for programs that publish and handle envelopes by themselves.
 *
 * @module
 */

import { isBlank } from "../core/blank.ts";
import { EnvelopeCodec } from "../core/codec.ts";
import { SCHEMA_VERSION } from "../core/contract.ts";
import type { Envelope } from "../core/envelope.ts";
import { checkedQueue } from "../core/make.ts";
import { MAX_MESSAGE, MAX_NAME, shortened } from "../core/shorten.ts";
import { asError, codeOf, messageOf, orUndefined, stackOf, typeNameOf } from "../core/thrown.ts";
import { type Span, type Tracer, withoutSpan, withSpan } from "./api.ts";
import { digitsOf, uuidOf } from "./ids.ts";
import { injectTraceparent, isValid } from "./traceparent.ts";
import { activeContext, within } from "../internal/util/trace_context.ts";
import { parentOf } from "./parent.ts";
import { Conventions, factsOfMeta, type ShapeOptions } from "./conventions.ts";

/** Options of {@linkcode publish}. */
export interface PublishSpanOptions extends Omit<ShapeOptions, "consumerGroup"> {
  /** Filled in place with `traceparent` before `send` runs. */
  readonly headers?: Record<string, string>;
  /** The queue. */
  readonly queue?: string;
  /** Id of the causal chain, where the span has none of its own. */
  readonly traceId?: string;
}

/**
 * Puts a consumer span around a handler that takes an envelope.
 *
 * @param tracer Starts the span.
 * @param handler The handler.
 * @param headers The message's headers, or how to get them.
 * @param names The contract, the system and the consumer group.
 * @returns The handler inside a span.
 */
// Contract: C239, C252.
export function wrapHandler<R>(
  tracer: Tracer,
  handler: (envelope: Envelope) => R | Promise<R>,
  headers: Readonly<Record<string, string>> | (() => Readonly<Record<string, string>>) = {},
  names: ShapeOptions = {},
): (envelope: Envelope) => Promise<R> {
  const conventions = new Conventions(names);
  return async (envelope) => {
    const delivered = typeof headers === "function" ? headers() : headers;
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
    const base = withoutSpan(activeContext());
    const parent = await parentOf(delivered, traceId, { tracer, name, options, base });
    const span = tracer.startSpan(name, options, parent);
    return await runAndEndSpan(
      conventions,
      span,
      () => within(withSpan(parent, span), async () => await handler(envelope)),
    );
  };
}

/**
 * Creates an envelope inside a producer span and sends it.
 *
 * @param tracer Starts the span.
 * @param urn The URN.
 * @param data The payload.
 * @param send Sends the envelope.
 * @param options Headers, queue, trace, contract and system.
 * @returns The result of `send`.
 */
// Contract: C238, C245, C252.
export async function publish<R>(
  tracer: Tracer,
  urn: string,
  data: object,
  send: (envelope: Envelope) => R | Promise<R>,
  options: PublishSpanOptions = {},
): Promise<R> {
  const active = activeContext();
  const conventions = new Conventions(options);
  const facts = { urn, destination: checkedQueue(options.queue), version: SCHEMA_VERSION };
  const start = conventions.span("send", facts);
  const span = tracer.startSpan(start.name, start.options, active);
  return await runAndEndSpan(conventions, span, async () => {
    const place = span.spanContext();
    const isKept = !isValid(place) || isCustomTraceId(conventions, options.traceId ?? "");
    const traceId = isKept ? options.traceId : uuidOf(place.traceId);
    if (options.headers) injectTraceparent(options.headers, place);
    const envelope = EnvelopeCodec.make(urn, data, {
      ...(options.queue === undefined ? {} : { queue: options.queue }),
      ...(traceId === undefined ? {} : { traceId }),
    });
    const { id } = envelope.meta;
    conventions.addIds(span, { id, traceId: envelope.trace_id });
    const sent = await within(withSpan(active, span), async () => await send(envelope));
    conventions.addIds(span, { confirmedId: id });
    return sent;
  });
}

/** Returns true for a `trace_id` that is the caller's own text, where the contract keeps such ids. Contract: C245. */
export function isCustomTraceId({ table }: Conventions, traceId: string): boolean {
  return table.keepsTextIds && !isBlank(traceId) && digitsOf(traceId) === undefined;
}

/**
 * Tells whether work was put off and has not failed.
 *
 * @param error What it threw.
 * @returns Whether it is a `DeferError`.
 */
export function isDeferred(error: unknown): boolean {
  return codeOf(error) === "deferred";
}

/** Marks a span as failed. */
export function recordFailure(conventions: Conventions, span: Span, error: unknown): void {
  const known = bounded(asError(error));
  span.recordException(known);
  span.setAttribute("error.type", conventions.errorType(error));
  span.setStatus({ code: 2, message: known.message });
}

/** Returns the error, or a short copy of one whose texts could make a collector refuse the whole export. */
function bounded(error: Error): Error {
  const code = codeOf(error);
  const short = {
    name: typeNameOf(error),
    message: shortened(messageOf(error), MAX_MESSAGE),
    stack: stackOf(error, MAX_MESSAGE),
    code: typeof code === "string" ? shortened(code, MAX_NAME) : code,
  };
  const isShort = Object.entries(short).every(([name, value]) =>
    orUndefined(() => Reflect.get(error, name)) === value
  );
  return isShort ? error : Object.assign(new Error(), short);
}

/**
 * Runs a call in a span, records its error and ends the span. A deferral is not an error.
 * Contract: C240.
 *
 * @param conventions The names.
 * @param span The span.
 * @param run The call.
 * @param of A publish. If it stays unsent, the span is not ended, so that it is never exported.
 * @returns The result of the call.
 */
export async function runAndEndSpan<T>(
  conventions: Conventions,
  span: Span,
  run: () => Promise<T>,
  of?: { readonly unsent?: boolean },
): Promise<T> {
  try {
    return await run();
  } catch (error) {
    if (isDeferred(error)) span.setAttribute("messaging.babelqueue.deferred", true);
    else recordFailure(conventions, span, error);
    throw error;
  } finally {
    if (!of?.unsent) span.end();
  }
}
