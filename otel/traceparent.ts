/**
 * Reads and writes the W3C Trace Context header `traceparent`, which tells a consumer which span
 * published a message.
 *
 * @module
 */

import { HEADER_TRACEPARENT, HEADER_TRACESTATE } from "../core/headers.ts";
import { type SpanContext, withRemoteSpan } from "./api.ts";
import { parseTracestate } from "./tracestate.ts";
import { activeContext, type Context, extract } from "../internal/util/trace_context.ts";

/** `version-traceId-spanId-flags`. Versions after `00` may append further fields. */
const TRACEPARENT_PATTERN =
  /^\s?([0-9a-f]{2})-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})(-.*)?\s?$/;

/**
 * Parses a `traceparent` header.
 *
 * @param text The header's value.
 * @returns The producer's span context, or `null` if the header is invalid. That includes uppercase
 *   digits, version `ff`, an id of all zeros, and extra fields in version `00`.
 *
 * @example
 * ```ts
 * import { parseTraceparent } from "@bq/core/otel";
 * import assert from "node:assert/strict";
 *
 * const parent = parseTraceparent("00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01");
 * assert.equal(parent?.spanId, "00f067aa0ba902b7");
 * assert.equal(parseTraceparent("none"), null);
 * ```
 */
// An invalid header counts as absent. Contract: C248.
export function parseTraceparent(text: string | null | undefined): SpanContext | null {
  const [, version, traceId = "", spanId = "", flags = "", extraFields] =
    TRACEPARENT_PATTERN.exec(text ?? "") ?? [];
  if (
    version === undefined || version === "ff" || (version === "00" && extraFields !== undefined)
  ) {
    return null;
  }
  const context = { traceId, spanId, traceFlags: parseInt(flags, 16), isRemote: true };
  return hasValidIds(context) ? context : null;
}

/** Returns true if both ids are lowercase hexadecimal of the right length, and not all zeros. */
export function hasValidIds({ traceId, spanId }: SpanContext): boolean {
  return /^[0-9a-f]{32}$/.test(traceId) && /[1-9a-f]/.test(traceId) &&
    /^[0-9a-f]{16}$/.test(spanId) && /[1-9a-f]/.test(spanId);
}

/**
 * Writes a span's `traceparent` and `tracestate` headers. If the span has no trace state, the valid
 * entries of an existing `tracestate` header are kept.
 *
 * @param headers The headers to modify in place. They are unchanged if the span context is invalid.
 * @param context The span context.
 */
// The version is always `00`, and an empty `tracestate` is omitted. Contract: C246.
export function injectTraceparent(headers: Record<string, string>, context: SpanContext): void {
  if (!hasValidIds(context)) return;
  const flags = (context.traceFlags & 0xff).toString(16).padStart(2, "0");
  headers[HEADER_TRACEPARENT] = `00-${context.traceId}-${context.spanId}-${flags}`;
  const traceState = parseTracestate(context.traceState?.serialize() || headers[HEADER_TRACESTATE]);
  if (traceState === undefined) delete headers[HEADER_TRACESTATE];
  else headers[HEADER_TRACESTATE] = traceState.serialize();
}

/**
 * Returns the span that published a message, or `null` if there is no valid `traceparent`. Invalid
 * members of `tracestate` are dropped. Contract: C248.
 */
export function producerSpanOf(headers: Readonly<Record<string, string>>): SpanContext | null {
  const producerSpan = parseTraceparent(headers[HEADER_TRACEPARENT]);
  const traceState = producerSpan && parseTracestate(headers[HEADER_TRACESTATE]);
  return traceState ? { ...producerSpan!, traceState } : producerSpan;
}

/**
 * Returns a context whose active span is the producer's span, as named in a message's headers.
 *
 * @param headers The message's headers.
 * @param base The context to start from.
 * @returns The new context, or `base` if the headers have no valid `traceparent`.
 */
export function remoteParentFromHeaders(
  headers: Readonly<Record<string, string>>,
  base: Context = activeContext(),
): Context {
  const producerSpan = producerSpanOf(headers);
  return producerSpan === null ? base : withRemoteSpan(extract(base, headers), producerSpan);
}
