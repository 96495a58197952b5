/**
 * Shows the `otel` plugin, which records OpenTelemetry spans and metrics. A handler fails once, and
 * on its retry publishes a second message. The example then prints the spans as a tree.
 *
 * Run it with `deno run -A examples/tracing.ts`. With `OTEL_DENO=true`, omit the provider setup
 * below, because Deno registers its own providers.
 *
 * @module
 */

import { context, trace } from "@opentelemetry/api";
import { AsyncLocalStorageContextManager } from "@opentelemetry/context-async-hooks";
import {
  InMemorySpanExporter,
  SimpleSpanProcessor,
  TracerProvider,
} from "@opentelemetry/sdk-trace";
import { BabelQueue, memory } from "@bq/core";
import { otel } from "@bq/core/otel";

const exporter = new InMemorySpanExporter();
const processor = new SimpleSpanProcessor({ exporter });
trace.setGlobalTracerProvider(new TracerProvider({ spanProcessors: [processor] }));
context.setGlobalContextManager(new AsyncLocalStorageContextManager().enable());

const bq = new BabelQueue(memory(), { queue: "orders", onEvent: () => {} });
bq.use(otel({ contract: "1.9", detail: "all" }));

bq.handle("urn:babel:orders:created", async (order, ctx) => {
  if (ctx.attempt === 1) throw new Error("the ledger is busy");
  await ctx.publish("urn:babel:mail:send", { order_id: order.order_id });
});
bq.handle("urn:babel:mail:send", () => {});

await bq.publish("urn:babel:orders:created", { order_id: 1042 });
for (let round = 0; round < 3; round++) await bq.consume({ waitMs: 0 });
await bq.close();

const spans = exporter.getFinishedSpans();
const spanIdOf = (span: typeof spans[number]): string => span.spanContext().spanId;
const ids = new Set(spans.map(spanIdOf));

/**
 * Prints the children of a span recursively. If `parentId` is undefined, it starts with the roots:
 * the spans that have no parent among the recorded spans.
 */
function printSpans(parentId: string | undefined, indent: string): void {
  for (const span of spans) {
    const spanParentId = span.parentSpanContext?.spanId;
    if (
      parentId === undefined
        ? spanParentId !== undefined && ids.has(spanParentId)
        : spanParentId !== parentId
    ) continue;
    const { code, message } = span.status;
    // Status code 2 is `SpanStatusCode.ERROR`.
    console.log(`${indent}${span.name}${code === 2 ? ` (error: ${message})` : ""}`);
    printSpans(spanIdOf(span), `${indent}  `);
  }
}
printSpans(undefined, "");
