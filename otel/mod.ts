/**
 * OpenTelemetry spans and metrics for publishes and handlers. Traces continue across services that
 * use the BabelQueue SDKs of other languages.
 *
 * Without a client, `wrapHandler` and `publish` create the same spans. For your own spans,
 * `injectTraceparent`, `parseTraceparent` and `remoteParentFromHeaders` write and read the
 * `traceparent` header, and `traceIdOf`, `spanIdOf` and `uuidOf` convert a `trace_id`.
 *
 * @example Trace a client
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { otel } from "@bq/core/otel";
 *
 * const bq = new BabelQueue(memory());
 * bq.use(otel({ contract: "1.9" })); // first, so that it is outermost
 * await bq.close();
 * ```
 *
 * @module
 */

export { HEADER_TRACEPARENT, HEADER_TRACESTATE } from "../core/headers.ts";
export type {
  Attributes,
  AttributeValue,
  Counter,
  Histogram,
  InstrumentOptions,
  Meter,
  Span,
  SpanContext,
  SpanOptions,
  Tracer,
  TraceState,
} from "./api.ts";
export type { Context } from "../internal/util/trace_context.ts";
export { publish, type PublishSpanOptions, wrapHandler } from "./functions.ts";
export { spanIdOf, traceIdOf, uuidOf } from "./ids.ts";
export { otel, type OtelOptions } from "./plugin.ts";
export type { ShapeOptions } from "./conventions.ts";
export { injectTraceparent, parseTraceparent, remoteParentFromHeaders } from "./traceparent.ts";
