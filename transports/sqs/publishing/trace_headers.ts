/**
 * Recognises the headers that tracing adds to a message.
 *
 * @module
 */

/** Matches the attributes of the W3C, B3, Jaeger and X-Ray propagators. */
export const TRACE_ATTRIBUTE_PATTERN: RegExp =
  /^(traceparent|tracestate|baggage|b3|x-b3-.+|uber-trace-id|uberctx-.+|x-amzn-trace-id)$/i;

const VENDOR_PATTERN = /^(sentry-trace|x-datadog-.+)$/i;

/** Returns true for a header that a well-known propagator writes. */
export function isTraceHeader(name: string): boolean {
  return TRACE_ATTRIBUTE_PATTERN.test(name) || VENDOR_PATTERN.test(name);
}
