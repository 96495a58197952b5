/**
 * Chooses the parent of a handler's span, and asks the user's sampler where no sender has decided.
 *
 * @module
 */

import { orUndefined } from "../core/thrown.ts";
import type { Context } from "../internal/util/trace_context.ts";
import { type SpanContext, type SpanOptions, type Tracer, withRemoteSpan } from "./api.ts";
import { spanIdOf, traceIdOf } from "./ids.ts";
import { producerSpanOf } from "./traceparent.ts";

/** A span that is about to start. */
export interface NewSpan {
  readonly tracer: Tracer;
  readonly name: string;
  readonly options: SpanOptions;
  /** Its context, without a span. */
  readonly base: Context;
}

/** The sampler of the JavaScript SDK. The API has no way to reach it. */
interface Sampler {
  shouldSample(context: Context, traceId: string, ...span: unknown[]): { decision: number };
}

const SAMPLED = 1;
const RECORD_AND_SAMPLED = 2;

/**
 * Makes up the span that sent a message without a `traceparent`. Contract: C249, C250.
 *
 * @param traceId The message's `trace_id`; empty when it has none.
 * @returns A span in the trace of that id; `null` without one.
 */
export async function standInProducerSpanOf(traceId: string): Promise<SpanContext | null> {
  if (traceId === "") return null;
  return {
    traceId: await traceIdOf(traceId),
    spanId: await spanIdOf(traceId),
    traceFlags: SAMPLED,
    isRemote: true,
  };
}

/**
 * Returns the context in which a handler's span starts. Contract: C249, C250.
 *
 * @param headers The message's headers.
 * @param traceId The message's `trace_id`; empty when it has none.
 * @param span The handler's span.
 */
export async function parentOf(
  headers: Readonly<Record<string, string>>,
  traceId: string,
  span: NewSpan,
): Promise<Context> {
  const sent = producerSpanOf(headers);
  if (sent !== null) return withRemoteSpan(span.base, sent);
  const unknown = await standInProducerSpanOf(traceId);
  if (unknown === null) return span.base;
  const traceFlags = samplesRoot(span, unknown.traceId) ? SAMPLED : 0;
  return withRemoteSpan(span.base, { ...unknown, traceFlags });
}

/** A sampler follows a parent's flag, so a made-up parent gets the decision for a root span. */
function samplesRoot({ tracer, name, options, base }: NewSpan, traceId: string): boolean {
  // With the real trace id, a ratio decides as it does in every other service of the trace.
  const decision = orUndefined(() => {
    const proxy = tracer as { _getTracer?(): unknown };
    const { _sampler } = (proxy._getTracer?.() ?? tracer) as { _sampler?: Sampler };
    return _sampler?.shouldSample(base, traceId, name, options.kind, options.attributes, [])
      .decision;
  });
  if (decision !== undefined) return decision === RECORD_AND_SAMPLED;
  // Any other tracer is asked with a root span, which is not exported because it never ends.
  return (tracer.startSpan(name, options, base).spanContext().traceFlags & SAMPLED) !== 0;
}
