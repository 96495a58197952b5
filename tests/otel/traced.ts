/**
 * Provides a client with the `otel()` plugin, and registers OpenTelemetry's SDK globally for the
 * duration of a test. Spans and metrics are exported to memory.
 *
 * @module
 */

import assert from "node:assert/strict";
import {
  type Attributes,
  type Context,
  context,
  createContextKey,
  metrics,
  propagation,
  trace,
} from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import {
  AggregationTemporality,
  InMemoryMetricExporter,
  MeterProvider,
  type MetricData,
  PeriodicExportingMetricReader,
  type ViewOptions,
} from "@opentelemetry/sdk-metrics";
import {
  InMemorySpanExporter,
  type ReadableSpan,
  SimpleSpanProcessor,
  TracerProvider,
} from "@opentelemetry/sdk-trace";
import { BabelQueue, type BabelQueueOptions, memory } from "@bq/core";
import type { Transport } from "@bq/core/transport";
import { otel, type OtelOptions } from "../../otel/mod.ts";

/** The URN of these tests. */
export const URN = "urn:babel:orders:created";
/** The context key under which the test propagator keeps the `baggage` header's value. */
export const BAGGAGE: symbol = createContextKey("test baggage");

/** Copies a string between the context and the `baggage` header, like the SDK's propagator. */
const baggagePropagator = {
  inject(ctx: Context, carrier: unknown, setter: { set(c: unknown, n: string, v: string): void }) {
    const value = ctx.getValue(BAGGAGE);
    if (typeof value === "string") setter.set(carrier, "baggage", value);
  },
  extract(
    ctx: Context,
    carrier: unknown,
    getter: { get(c: unknown, n: string): unknown },
  ): Context {
    const value = getter.get(carrier, "baggage");
    return value === undefined ? ctx : ctx.setValue(BAGGAGE, value);
  },
  fields: () => ["baggage"],
};

/** The fixture of a tracing test. */
export interface Traced {
  readonly bq: BabelQueue;
  /** Ended spans, in the order they ended. */
  spans(): readonly ReadableSpan[];
  /** Ended spans with this name, in the order they ended. */
  spansNamed(name: string): readonly ReadableSpan[];
  /** Asserts that exactly one ended span has this name, and returns it. */
  span(name: string): ReadableSpan;
  /** All metrics as the exporter got them, by name. */
  metrics(): Promise<ReadonlyMap<string, MetricData>>;
  /** The data points of all metrics, by metric name. */
  measured(): Promise<ReadonlyMap<string, readonly Point[]>>;
}

interface Point {
  readonly value: unknown;
  readonly attributes: Attributes;
}

/**
 * Calls `work` with a traced client, then closes the client and unregisters the SDK. By default,
 * the client uses the queue `orders` in memory, with dead-lettering on.
 *
 * @param options The options of `otel()`.
 * @param client The client's options and transport.
 * @param views The meter provider's views.
 */
export async function withTracedClient(
  work: (scenario: Traced) => Promise<void>,
  options: OtelOptions = {},
  client: BabelQueueOptions & { readonly transport?: Transport } = {},
  views: ViewOptions[] = [],
): Promise<void> {
  const exporter = new InMemorySpanExporter();
  const provider = new TracerProvider({ spanProcessors: [new SimpleSpanProcessor({ exporter })] });
  const metricExporter = new InMemoryMetricExporter(AggregationTemporality.CUMULATIVE);
  const reader = new PeriodicExportingMetricReader({
    exporter: metricExporter,
    exportIntervalMillis: 2 ** 30,
  });
  const meters = new MeterProvider({ readers: [reader], views });
  const manager = new AsyncLocalStorageContextManager().enable();
  trace.setGlobalTracerProvider(provider);
  metrics.setGlobalMeterProvider(meters);
  context.setGlobalContextManager(manager);
  propagation.setGlobalPropagator(baggagePropagator);
  const { transport = memory(), ...rest } = client;
  const bq = new BabelQueue(transport, { queue: "orders", deadLetter: true, ...rest });
  bq.use(otel(options));
  const collectMetrics = async (): Promise<Map<string, MetricData>> => {
    await reader.forceFlush();
    const last = metricExporter.getMetrics().at(-1)?.scopeMetrics ?? [];
    return new Map(
      last.flatMap(({ metrics }) => metrics).map((metric) => [metric.descriptor.name, metric]),
    );
  };
  const spansNamed = (name: string) =>
    exporter.getFinishedSpans().filter((span) => span.name === name);
  try {
    await work({
      bq,
      spans: () => exporter.getFinishedSpans(),
      spansNamed,
      span(name) {
        const found = spansNamed(name);
        assert.equal(found.length, 1, `expected one span named '${name}', found ${found.length}`);
        return found[0]!;
      },
      metrics: collectMetrics,
      async measured() {
        return new Map([...await collectMetrics()].map(([name, { dataPoints }]) => [
          name,
          dataPoints.map(({ value, attributes }) => ({ value, attributes })),
        ]));
      },
    });
  } finally {
    await bq.close();
    trace.disable();
    metrics.disable();
    context.disable();
    propagation.disable();
    await meters.shutdown();
    // The exporter confirms each span from a timer, and a shutdown does not wait for that.
    await provider.forceFlush();
    await provider.shutdown();
  }
}
