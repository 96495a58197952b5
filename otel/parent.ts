/**
 * Chooses the parent of a handler's span:
 *
 * 1. If the message has a valid `traceparent` header, the parent is the producer span it names.
 * 2. Otherwise the parent is a _stand-in_: a synthetic span whose ids derive from the envelope's
 *    `trace_id`. No producer has passed on a sampling decision, so the user's sampler makes one.
 * 3. Without a `trace_id` either, the span has no parent.
 *
 * @module
 */

import { orUndefined } from "../core/thrown.ts";
import type { Context } from "../internal/util/trace_context.ts";
import { type SpanContext, type SpanOptions, type Tracer, withRemoteSpan } from "./api.ts";
import { spanIdOf, traceIdOf } from "./ids.ts";
import { producerSpanOf } from "./traceparent.ts";

export interface PendingSpan {
  readonly tracer: Tracer;
  readonly name: string;
  readonly options: SpanOptions;
  /** The context to which the parent is added. It has no active span. */
  readonly base: Context;
}

/** The sampler of OpenTelemetry's JavaScript SDK, which the public API does not expose. */
interface Sampler {
  shouldSample(context: Context, traceId: string, ...spanDetails: unknown[]): { decision: number };
}

const SAMPLED_FLAG = 1;
/** The value of the SDK's `SamplingDecision.RECORD_AND_SAMPLED`. */
const RECORD_AND_SAMPLED = 2;

/**
 * Returns the stand-in for the producer's span, or `null` if `traceId` is empty, which means that
 * the message has no `trace_id`. Contract: C249, C250.
 */
export async function standInProducerSpanOf(traceId: string): Promise<SpanContext | null> {
  if (traceId === "") return null;
  return {
    traceId: await traceIdOf(traceId),
    spanId: await spanIdOf(traceId),
    traceFlags: SAMPLED_FLAG,
    isRemote: true,
  };
}

/**
 * Returns the context in which to start a handler's span. The context's active span is the
 * producer's span, a stand-in, or absent. Contract: C249, C250.
 *
 * @param traceId The message's `trace_id`, or `""` if it has none.
 */
export async function chooseParentContext(
  headers: Readonly<Record<string, string>>,
  traceId: string,
  pendingSpan: PendingSpan,
): Promise<Context> {
  const producerSpan = producerSpanOf(headers);
  if (producerSpan !== null) return withRemoteSpan(pendingSpan.base, producerSpan);
  const standIn = await standInProducerSpanOf(traceId);
  if (standIn === null) return pendingSpan.base;
  const traceFlags = isSampledAsRoot(pendingSpan, standIn.traceId) ? SAMPLED_FLAG : 0;
  return withRemoteSpan(pendingSpan.base, { ...standIn, traceFlags });
}

/**
 * Returns true if the span would be sampled as a root span. A parent-based sampler just follows the
 * parent's flag, so the stand-in has to carry this decision.
 */
function isSampledAsRoot({ tracer, name, options, base }: PendingSpan, traceId: string): boolean {
  // Prefer to call the SDK's private sampler, because it accepts the real trace id. A ratio-based
  // sampler then decides as it does in every other service of the trace.
  const decision = orUndefined(() => {
    // The API may hand out a proxy, whose `_getTracer` returns the SDK's tracer.
    const proxyTracer = tracer as { _getTracer?(): unknown };
    const { _sampler } = (proxyTracer._getTracer?.() ?? tracer) as { _sampler?: Sampler };
    return _sampler?.shouldSample(base, traceId, name, options.kind, options.attributes, [])
      .decision;
  });
  if (decision !== undefined) return decision === RECORD_AND_SAMPLED;
  // With any other tracer, start a root span and read its flag. An unended span is never exported.
  return (tracer.startSpan(name, options, base).spanContext().traceFlags & SAMPLED_FLAG) !== 0;
}
