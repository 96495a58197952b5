/**
 * Sets up the OpenTelemetry SDK as a production service would, but without exporters.
 *
 * @module
 */

import { context, metrics, trace } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import { MeterProvider, MetricReader } from "@opentelemetry/sdk-metrics";
import { TracerProvider } from "@opentelemetry/sdk-trace";

/**
 * A metric reader that never exports. Without any reader, the provider would drop every
 * measurement, and metrics would appear to cost nothing.
 */
class IdleReader extends MetricReader {
  protected override async onForceFlush(): Promise<void> {}
  protected override async onShutdown(): Promise<void> {}
}

/** Registers global providers that sample every span and aggregate every metric. */
export function startTelemetry(): void {
  context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());
  trace.setGlobalTracerProvider(new TracerProvider());
  metrics.setGlobalMeterProvider(new MeterProvider({ readers: [new IdleReader()] }));
}
