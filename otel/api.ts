/**
 * Structural types for the parts of `@opentelemetry/api` that the plugin uses, so that the core
 * needs no dependency. The user loads the API and registers a provider, and this file finds the
 * provider in the API's global registry.
 *
 * @module
 */

import { type Context, type ContextRegistry, registry } from "../internal/util/trace_context.ts";

/** The vendor-specific entries of the W3C `tracestate` header. */
export interface TraceState {
  /** Reads a vendor's value. */
  get(key: string): string | undefined;
  /** Returns a copy with this value set. */
  set(key: string, value: string): TraceState;
  /** Returns a copy without this value. */
  unset(key: string): TraceState;
  /** Returns the entries as a header value. */
  serialize(): string;
}

/** The identity of a span in a trace. */
export interface SpanContext {
  /** 32 hexadecimal digits. */
  readonly traceId: string;
  /** 16 hexadecimal digits. */
  readonly spanId: string;
  /** The W3C trace flags. The bit with the value 1 means that the trace is sampled. */
  readonly traceFlags: number;
  /** Vendor-specific trace data. */
  readonly traceState?: TraceState;
  /** True if the span belongs to another process. */
  readonly isRemote?: boolean;
}

/** The subset of OpenTelemetry's attribute types that this library records. */
export type AttributeValue = string | number | boolean;
/** Attributes of a span or a measurement. */
export type Attributes = Record<string, AttributeValue>;

/** A span that has started. */
export interface Span {
  /** Returns the span's ids and flags. */
  spanContext(): SpanContext;
  /** Sets an attribute, replacing any earlier value. */
  setAttribute(name: string, value: AttributeValue): unknown;
  /** Adds the error to the span as an event, without changing the span's status. */
  recordException(error: Error | string): void;
  /** Sets the status. The code 2 means an error. */
  setStatus(status: { code: number; message?: string }): unknown;
  /** Ends the span, so that it can be exported. */
  end(): void;
}

/** The source of spans. A tracer from `@opentelemetry/api` satisfies this type. */
export interface Tracer {
  /** Starts a span whose parent is the active span of `context`. */
  startSpan(name: string, options?: SpanOptions, context?: Context): Span;
}

/** Options for starting a span. */
export interface SpanOptions {
  /** The span kind: 2 for a client, 3 for a producer, 4 for a consumer. */
  kind?: number;
  /** The span's initial attributes. */
  attributes?: Attributes;
  /** Links to related spans. */
  links?: { context: SpanContext; attributes?: Attributes }[];
  /** The start time in Unix milliseconds, for an operation that has already begun. */
  startTime?: number;
}

/** An instrument that reports the sum of the values added to it. */
export interface Counter {
  /** Adds to the count. */
  add(value: number, attributes?: Attributes): void;
}

/** An instrument that reports the distribution of the recorded values. */
export interface Histogram {
  /** Records a value. */
  record(value: number, attributes?: Attributes): void;
}

/** The source of metric instruments. A meter from `@opentelemetry/api` satisfies this type. */
export interface Meter {
  /** Creates a counter that only increases. */
  createCounter(name: string, options?: InstrumentOptions): Counter;
  /** Creates a counter that can also decrease. */
  createUpDownCounter(name: string, options?: InstrumentOptions): Counter;
  /** Creates a histogram. */
  createHistogram(name: string, options?: InstrumentOptions): Histogram;
}

/** Options for creating an instrument. */
export interface InstrumentOptions {
  /** A human-readable description. */
  description?: string;
  /** The unit, in UCUM notation, such as `s`. */
  unit?: string;
  /** The histogram bucket boundaries to suggest to the provider. */
  advice?: { explicitBucketBoundaries?: number[] };
}

interface ScopeOptions {
  readonly schemaUrl: string | undefined;
}

/** The API's global registry, including the tracer provider and the meter provider. */
interface Providers extends ContextRegistry {
  readonly trace?: { getTracer(name: string, version?: string, scope?: ScopeOptions): Tracer };
  readonly metrics?: { getMeter(name: string, version?: string, scope?: ScopeOptions): Meter };
}

export const providers: () => Providers = registry;
/** The context key of the active span. The API creates the same symbol from this name. */
const SPAN_KEY = Symbol.for("OpenTelemetry Context Key SPAN");
/** The instrumentation scope, which names this library as the source of its spans and metrics. */
const SCOPE_NAME = "@bq/core";

/** Returns true if a tracer provider or a meter provider is registered. */
export function isRegistered(): boolean {
  const { trace, metrics } = providers();
  return trace !== undefined || metrics !== undefined;
}

/** Returns this library's tracer, or `undefined` if no tracer provider is registered. */
export function registeredTracer(schemaUrl?: string): Tracer | undefined {
  return providers().trace?.getTracer(SCOPE_NAME, undefined, { schemaUrl });
}

/** Returns this library's meter, or `undefined` if no meter provider is registered. */
export function registeredMeter(schemaUrl?: string): Meter | undefined {
  return providers().metrics?.getMeter(SCOPE_NAME, undefined, { schemaUrl });
}

export function spanOf(context: Context): Span | undefined {
  return context.getValue(SPAN_KEY) as Span | undefined;
}

export function withSpan(context: Context, span: Span): Context {
  return context.setValue(SPAN_KEY, span);
}

/** Returns a copy of `context` whose active span is known only by its ids, for use as a parent. */
export function withRemoteSpan(context: Context, spanContext: SpanContext): Context {
  return withSpan(context, new RemoteSpan(spanContext));
}

export function withoutSpan(context: Context): Context {
  return context.deleteValue(SPAN_KEY);
}

/** Only carries a span context. The other methods of OpenTelemetry's `Span` record nothing. */
class RemoteSpan implements Span {
  readonly #spanContext: SpanContext;

  constructor(context: SpanContext) {
    this.#spanContext = context;
  }

  spanContext(): SpanContext {
    return this.#spanContext;
  }
  setAttribute(): this {
    return this;
  }
  setAttributes(): this {
    return this;
  }
  addEvent(): this {
    return this;
  }
  addLink(): this {
    return this;
  }
  addLinks(): this {
    return this;
  }
  setStatus(): this {
    return this;
  }
  updateName(): this {
    return this;
  }
  recordException(): void {}
  isRecording(): boolean {
    return false;
  }
  end(): void {}
}
