/**
 * A client with the SDK of OpenTelemetry registered for the time of a test.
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
  BasicTracerProvider,
  InMemorySpanExporter,
  type ReadableSpan,
  SimpleSpanProcessor,
} from "@opentelemetry/sdk-trace-base";
import { BabelQueue, type BabelQueueOptions, memory } from "@bq/core";
import type { Transport } from "@bq/core/transport";
import { otel, type OtelOptions } from "../../otel/mod.ts";

/** The URN of these tests. */
export const URN = "urn:babel:orders:created";
/** The context key of the text in the header `baggage`. */
export const BAGGAGE: symbol = createContextKey("test baggage");

/** Carries one text in the header `baggage`, as a propagator of the SDK does. */
const baggage = {
  inject(at: Context, carrier: unknown, setter: { set(c: unknown, n: string, v: string): void }) {
    const value = at.getValue(BAGGAGE);
    if (typeof value === "string") setter.set(carrier, "baggage", value);
  },
  extract(at: Context, carrier: unknown, getter: { get(c: unknown, n: string): unknown }): Context {
    const value = getter.get(carrier, "baggage");
    return value === undefined ? at : at.setValue(BAGGAGE, value);
  },
  fields: () => ["baggage"],
};

/** The fixture of a tracing test. */
export interface Traced {
  readonly bq: BabelQueue;
  /** Ended spans, in the order they ended. */
  spans(): readonly ReadableSpan[];
  span(name: string): ReadableSpan;
  /** All metrics as the exporter got them, by name. */
  metrics(): Promise<ReadonlyMap<string, MetricData>>;
  /** Sums and counts of all metrics, by name. */
  measured(): Promise<ReadonlyMap<string, readonly Point[]>>;
}

interface Point {
  readonly value: unknown;
  readonly attributes: Attributes;
}

/** A client with a provider registered for the time of the test. */
export async function withTracedClient(
  work: (scenario: Traced) => Promise<void>,
  options: OtelOptions = {},
  client: BabelQueueOptions & { readonly transport?: Transport } = {},
  views: ViewOptions[] = [],
): Promise<void> {
  const exporter = new InMemorySpanExporter();
  const provider = new BasicTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] });
  const points = new InMemoryMetricExporter(AggregationTemporality.CUMULATIVE);
  const reader = new PeriodicExportingMetricReader({
    exporter: points,
    exportIntervalMillis: 2 ** 30,
  });
  const meters = new MeterProvider({ readers: [reader], views });
  const manager = new AsyncLocalStorageContextManager().enable();
  trace.setGlobalTracerProvider(provider);
  metrics.setGlobalMeterProvider(meters);
  context.setGlobalContextManager(manager);
  propagation.setGlobalPropagator(baggage);
  const { transport = memory(), ...rest } = client;
  const bq = new BabelQueue(transport, { queue: "orders", deadLetter: true, ...rest });
  bq.use(otel(options));
  const collected = async (): Promise<Map<string, MetricData>> => {
    await reader.forceFlush();
    const last = points.getMetrics().at(-1)?.scopeMetrics ?? [];
    return new Map(
      last.flatMap(({ metrics }) => metrics).map((metric) => [metric.descriptor.name, metric]),
    );
  };
  try {
    await work({
      bq,
      spans: () => exporter.getFinishedSpans(),
      span(name) {
        const found = exporter.getFinishedSpans().filter((span) => span.name === name);
        assert.equal(found.length, 1, `spans called '${name}'`);
        return found[0]!;
      },
      metrics: collected,
      async measured() {
        return new Map([...await collected()].map(([name, { dataPoints }]) => [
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
