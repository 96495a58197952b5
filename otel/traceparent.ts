/**
 * The header `traceparent` of W3C Trace Context.
 *
 * @module
 */

import { HEADER_TRACEPARENT, HEADER_TRACESTATE } from "../core/headers.ts";
import { type SpanContext, withRemoteSpan } from "./api.ts";
import { parseTracestate } from "./tracestate.ts";
import { activeContext, type Context, extract } from "../internal/util/trace_context.ts";

const PARTS = /^\s?([0-9a-f]{2})-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2})(-.*)?\s?$/;

/**
 * Reads a `traceparent`.
 *
 * @param text The header.
 * @returns The sender's span; `null` when the header is invalid: upper case, version `ff`, ids of
 *   zeros, or further parts in version `00`.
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
// Contract: C248.
export function parseTraceparent(text: string | null | undefined): SpanContext | null {
  const [, version, traceId = "", spanId = "", flags = "", more] = PARTS.exec(text ?? "") ?? [];
  if (version === undefined || version === "ff" || (version === "00" && more !== undefined)) {
    return null;
  }
  const context = { traceId, spanId, traceFlags: parseInt(flags, 16), isRemote: true };
  return isValid(context) ? context : null;
}

/**
 * Tells whether a span's place names a trace and a span.
 *
 * @param context The place.
 * @returns Whether it does.
 */
export function isValid({ traceId, spanId }: SpanContext): boolean {
  return /^[0-9a-f]{32}$/.test(traceId) && /[1-9a-f]/.test(traceId) &&
    /^[0-9a-f]{16}$/.test(spanId) && /[1-9a-f]/.test(spanId);
}

/**
 * Writes the `traceparent` of a span, and its `tracestate` if it has one. Otherwise the valid
 * entries of an existing `tracestate` header are kept.
 *
 * @param headers Written in place; unchanged if the span context is invalid.
 * @param context The span context.
 */
// Contract: C246.
export function injectTraceparent(headers: Record<string, string>, context: SpanContext): void {
  if (!isValid(context)) return;
  const flags = (context.traceFlags & 0xff).toString(16).padStart(2, "0");
  headers[HEADER_TRACEPARENT] = `00-${context.traceId}-${context.spanId}-${flags}`;
  const state = parseTracestate(context.traceState?.serialize() || headers[HEADER_TRACESTATE]);
  if (state === undefined) delete headers[HEADER_TRACESTATE];
  else headers[HEADER_TRACESTATE] = state.serialize();
}

/**
 * The span that sent a message, with the valid members of its `tracestate`. Contract: C248.
 *
 * @param headers The message's headers.
 * @returns The span; `null` without a valid `traceparent`.
 */
export function producerSpanOf(headers: Readonly<Record<string, string>>): SpanContext | null {
  const sent = parseTraceparent(headers[HEADER_TRACEPARENT]);
  const traceState = sent && parseTracestate(headers[HEADER_TRACESTATE]);
  return traceState ? { ...sent!, traceState } : sent;
}

/**
 * Returns a context with the remote span from a message's headers.
 *
 * @param headers The headers.
 * @param base The context to start from.
 * @returns The context; the base when the headers name no span.
 */
export function remoteParentFromHeaders(
  headers: Readonly<Record<string, string>>,
  base: Context = activeContext(),
): Context {
  const sent = producerSpanOf(headers);
  return sent === null ? base : withRemoteSpan(extract(base, headers), sent);
}
