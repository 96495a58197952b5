/**
 * The part of `@opentelemetry/api` that is used, by shape: the core has no dependency. The user loads the API
 * and registers a provider; this room finds both where the API keeps them.
 *
 * @module
 */

import { type Context, type ContextRegistry, registry } from "../internal/util/trace_context.ts";

/** The vendors' entries of `tracestate`. */
export interface TraceState {
  /** Reads a vendor's value. */
  get(key: string): string | undefined;
  /** Returns a copy with this value set. */
  set(key: string, value: string): TraceState;
  /** Returns a copy without this value. */
  unset(key: string): TraceState;
  /** Returns the value of the header. */
  serialize(): string;
}

/** The identity of a span in a trace. */
export interface SpanContext {
  /** 32 hexadecimal digits. */
  readonly traceId: string;
  /** 16 hexadecimal digits. */
  readonly spanId: string;
  /** 1: sampled. */
  readonly traceFlags: number;
  /** The vendors' own part. */
  readonly traceState?: TraceState;
  /** True when it came from another process. */
  readonly isRemote?: boolean;
}

/** Values of an attribute. */
export type AttributeValue = string | number | boolean;
/** Attributes of a span or a measurement. */
export type Attributes = Record<string, AttributeValue>;

/** A span that has started. */
export interface Span {
  /** Returns its span context. */
  spanContext(): SpanContext;
  /** Sets one attribute. */
  setAttribute(name: string, value: AttributeValue): unknown;
  /** Records an error. */
  recordException(error: Error | string): void;
  /** Sets the status; 2 is an error. */
  setStatus(status: { code: number; message?: string }): unknown;
  /** Ends the span. */
  end(): void;
}

/** Starts spans. */
export interface Tracer {
  /** Starts a span. */
  startSpan(name: string, options?: SpanOptions, context?: Context): Span;
}

/** Options of the start of a span. */
export interface SpanOptions {
  /** 2: client, 3: producer, 4: consumer. */
  kind?: number;
  /** Its attributes. */
  attributes?: Attributes;
  /** Links to related spans. */
  links?: { context: SpanContext; attributes?: Attributes }[];
  /** When it began, in Unix milliseconds, where that was before the call. */
  startTime?: number;
}

/** A counter instrument. */
export interface Counter {
  /** Adds to the count. */
  add(value: number, attributes?: Attributes): void;
}

/** A histogram instrument. */
export interface Histogram {
  /** Records a value. */
  record(value: number, attributes?: Attributes): void;
}

/** Creates instruments. */
export interface Meter {
  /** Creates a counter. */
  createCounter(name: string, options?: InstrumentOptions): Counter;
  /** Creates a counter that can also decrease. */
  createUpDownCounter(name: string, options?: InstrumentOptions): Counter;
  /** Creates a histogram. */
  createHistogram(name: string, options?: InstrumentOptions): Histogram;
}

/** Description of an instrument. */
export interface InstrumentOptions {
  /** A description for people. */
  description?: string;
  /** Unit, by UCUM. */
  unit?: string;
  /** Hints for the provider. */
  advice?: { explicitBucketBoundaries?: number[] };
}

/** Options of a tracer or a meter. */
interface Scope {
  readonly schemaUrl: string | undefined;
}

/** The providers that are registered. */
interface Providers extends ContextRegistry {
  readonly trace?: { getTracer(name: string, version?: string, scope?: Scope): Tracer };
  readonly metrics?: { getMeter(name: string, version?: string, scope?: Scope): Meter };
}

/** Returns the providers that are registered now. */
export const providers: () => Providers = registry;
/** The key of the API, which it makes by this name. */
const SPAN = Symbol.for("OpenTelemetry Context Key SPAN");
const NAME = "@bq/core";

/** Returns true when a provider of spans or of metrics is registered. */
export function isRegistered(): boolean {
  const { trace, metrics } = providers();
  return trace !== undefined || metrics !== undefined;
}

/** The registered provider's tracer; undefined when no provider is registered. */
export function registeredTracer(schemaUrl?: string): Tracer | undefined {
  return providers().trace?.getTracer(NAME, undefined, { schemaUrl });
}

/** The registered provider's meter; undefined when no provider is registered. */
export function registeredMeter(schemaUrl?: string): Meter | undefined {
  return providers().metrics?.getMeter(NAME, undefined, { schemaUrl });
}

/** A context with a span. */
export function withSpan(context: Context, span: Span): Context {
  return context.setValue(SPAN, span);
}

/** A context with the place of a span of another process. */
export function withRemoteSpan(context: Context, spanContext: SpanContext): Context {
  return withSpan(context, new RemoteSpan(spanContext));
}

/** A context without a span. */
export function withoutSpan(context: Context): Context {
  return context.deleteValue(SPAN);
}

/** A span that is known by its place alone. */
class RemoteSpan implements Span {
  readonly #context: SpanContext;

  constructor(context: SpanContext) {
    this.#context = context;
  }

  spanContext(): SpanContext {
    return this.#context;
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
