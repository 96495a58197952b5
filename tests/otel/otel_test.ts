/**
 * Tests the spans and metrics of the `otel()` plugin (`otel/plugin.ts`) with OpenTelemetry's real
 * API and SDK.
 *
 * A _publish span_ surrounds a publish, and a _process span_ surrounds a handler. The `traceparent`
 * header names the publish span. Without that header, the ids of the process span's parent are
 * derived from the envelope's `trace_id`. Contract: C238–C240, C245, C249–C251.
 *
 * @module
 * @level quick
 * @portable long
 */

import assert from "node:assert/strict";
import { context, SpanKind, SpanStatusCode, trace } from "@opentelemetry/api";
import {
  AggregationTemporality,
  InMemoryMetricExporter,
  MeterProvider,
  PeriodicExportingMetricReader,
} from "@opentelemetry/sdk-metrics";
import {
  InMemorySpanExporter,
  SimpleSpanProcessor,
  TracerProvider,
} from "@opentelemetry/sdk-trace";
import { BabelQueue, memory } from "@bq/core";
import { bytes, text } from "../fixtures/bytes.ts";
import { otel, uuidOf } from "../../otel/mod.ts";
import { test } from "../fixtures/harness.ts";
import { BAGGAGE, type Traced, URN, withTracedClient } from "./traced.ts";

test("a process span is a child of its publish span, and both have the message's attributes", async () => {
  await withTracedClient(async ({ bq, span }) => {
    let activeSpanId: string | undefined;
    bq.handle(URN, () => void (activeSpanId = trace.getActiveSpan()?.spanContext().spanId));
    const id = await bq.publish(URN, { order_id: 1042 });
    let body: Record<string, unknown> = {};
    for await (const message of bq.peek()) body = JSON.parse(text(message.body));
    await bq.consume({ waitMs: 0 });

    const sent = span(`publish ${URN}`);
    const handled = span(`process ${URN}`);
    assert.equal(sent.kind, SpanKind.PRODUCER);
    assert.equal(handled.kind, SpanKind.CONSUMER);
    assert.equal(handled.spanContext().traceId, sent.spanContext().traceId);
    assert.equal(handled.parentSpanContext?.spanId, sent.spanContext().spanId);
    assert.equal(handled.parentSpanContext?.isRemote, true);
    assert.equal(activeSpanId, handled.spanContext().spanId);
    assert.equal(body["trace_id"], uuidOf(sent.spanContext().traceId));
    assert.deepEqual({ ...sent.attributes }, {
      "messaging.system": "babelqueue",
      "messaging.operation": "publish",
      "messaging.operation.name": "publish",
      "messaging.operation.type": "send",
      "messaging.destination.name": URN,
      "messaging.babelqueue.queue": "orders",
      "messaging.message.id": id,
    });
    assert.deepEqual({ ...handled.attributes }, {
      "messaging.system": "babelqueue",
      "messaging.operation": "process",
      "messaging.operation.name": "process",
      "messaging.operation.type": "process",
      "messaging.destination.name": "orders",
      "messaging.message.id": id,
      "messaging.message.conversation_id": body["trace_id"],
      "messaging.babelqueue.attempts": 0,
      "messaging.babelqueue.queue": "orders",
    });
  });
});

test("a retry stays in the same trace, and baggage and tracestate survive a retry and a dead letter", async () => {
  await withTracedClient(
    async ({ bq, spans }) => {
      const seen: unknown[] = [];
      bq.handle(URN, (_, ctx) => {
        seen.push({
          attempt: ctx.attempt,
          baggage: context.active().getValue(BAGGAGE),
          tracestate: ctx.headers["tracestate"],
        });
        throw new Error("not yet");
      });
      await context.with(
        context.active().setValue(BAGGAGE, "tenant=7"),
        () => bq.publish(URN, {}, { headers: { tracestate: "vendor=1" } }),
      );
      await bq.consume({ waitMs: 0 });
      await bq.consume({ waitMs: 0 });
      assert.deepEqual(seen, [
        { attempt: 1, baggage: "tenant=7", tracestate: "vendor=1" },
        { attempt: 2, baggage: "tenant=7", tracestate: "vendor=1" },
      ]);
      const handled = spans().filter((span) => span.name === `process ${URN}`);
      assert.equal(handled.length, 2);
      assert.equal(new Set(spans().map((span) => span.spanContext().traceId)).size, 1);
      for (const span of handled) {
        assert.equal(span.status.code, SpanStatusCode.ERROR);
        assert.equal(span.status.message, "not yet");
        assert.equal(span.events[0]?.name, "exception");
      }
      const earlierAttempts = handled.map((span) =>
        span.attributes["messaging.babelqueue.attempts"]
      );
      assert.deepEqual(earlierAttempts, [0, 1]);
      const deadLetters = await Array.fromAsync(bq.peek("orders.dlq"));
      assert.equal(deadLetters.length, 1);
      const { headers } = deadLetters[0]!;
      assert.equal(headers["baggage"], "tenant=7");
      assert.equal(headers["tracestate"], "vendor=1");
      assert.match(headers["traceparent"] ?? "", /^00-/);
    },
    {},
    { maxAttempts: 2 },
  );
});

test("ctx.publish() starts a child of the process span, and keeps a trace_id that is not a UUID", async () => {
  await withTracedClient(async ({ bq, span }) => {
    const mailUrn = "urn:babel:mail:send";
    bq.handle(URN, async (_, ctx) => {
      await ctx.publish(mailUrn, {}, { queue: "mail" });
    });
    await bq.publishRaw(
      "orders",
      bytes(
        `{"job":"${URN}","trace_id":"order-42","data":{},"meta":{"schema_version":1},"attempts":0}`,
      ),
    );
    await bq.consume({ waitMs: 0 });

    const handled = span(`process ${URN}`);
    const sent = span(`publish ${mailUrn}`);
    assert.equal(sent.parentSpanContext?.spanId, handled.spanContext().spanId);
    // These ids are the hashes of "order-42" that `traceIdOf` and `spanIdOf` return.
    assert.equal(handled.spanContext().traceId, "3bf8b157c4238eefe5ae4a66eca81c6b");
    assert.equal(handled.parentSpanContext?.spanId, "b6e264bb68d2452d");
    const mails = await Array.fromAsync(bq.peek("mail"));
    assert.deepEqual(mails.map(({ body }) => JSON.parse(text(body)).trace_id), ["order-42"]);
  });
});

/** Handles a raw message without a `trace_id`, then a traced message, and returns their spans. */
async function handleUntracedAndTraced({ bq, spans }: Traced) {
  bq.handle(URN, () => {});
  const body = `{"job":"${URN}","data":{},"meta":{"schema_version":1},"attempts":0}`;
  await bq.publishRaw("orders", bytes(body));
  await bq.publish(URN, {});
  await bq.consume({ waitMs: 0 });
  const [sent, untraced, traced] = spans();
  return { sent: sent!, untraced: untraced!, traced: traced! };
}

for (const relation of ["parent", "link"] as const) {
  test(`relation '${relation}': a message without a trace_id starts a trace with no links`, async () => {
    await withTracedClient(async (fixture) => {
      const { untraced } = await handleUntracedAndTraced(fixture);
      assert.equal(untraced.parentSpanContext, undefined);
      assert.equal(untraced.links.length, 0);
    }, { relation });
  });
}

test("relation 'parent': a process span is a child of the publish span, and has no links", async () => {
  await withTracedClient(async (fixture) => {
    const { sent, traced } = await handleUntracedAndTraced(fixture);
    assert.equal(traced.links.length, 0);
    assert.equal(traced.parentSpanContext?.spanId, sent.spanContext().spanId);
  }, { relation: "parent" });
});

test("relation 'link': a process span starts a trace, and links to the publish span", async () => {
  await withTracedClient(async (fixture) => {
    const { sent, traced } = await handleUntracedAndTraced(fixture);
    const { traceId, spanId } = sent.spanContext();
    assert.equal(traced.parentSpanContext, undefined);
    assert.notEqual(traced.spanContext().traceId, traceId);
    assert.deepEqual(
      traced.links.map(({ context }) => ({ traceId: context.traceId, spanId: context.spanId })),
      [{ traceId, spanId }],
    );
  }, { relation: "link" });
});

test("a span that is active around consume() does not become the parent of a process span", async () => {
  await withTracedClient(async ({ bq, spansNamed, span }) => {
    bq.handle(URN, () => {});
    const body = `{"job":"${URN}","data":{},"meta":{"schema_version":1},"attempts":0}`;
    await bq.publishRaw("orders", bytes(body));
    await bq.publish(URN, {});
    await trace.getTracer("app").startActiveSpan("loop", async (loop) => {
      await bq.consume({ waitMs: 0 });
      loop.end();
    });
    const loop = span("loop").spanContext();
    const handled = spansNamed(`process ${URN}`);
    assert.equal(handled.length, 2);
    for (const processSpan of handled) {
      assert.notEqual(processSpan.spanContext().traceId, loop.traceId);
      assert.notEqual(processSpan.parentSpanContext?.spanId, loop.spanId);
    }
    // Only the raw message has no publish span as its parent.
    assert.equal(
      handled.filter((processSpan) => processSpan.parentSpanContext === undefined).length,
      1,
    );
  });
});

test("a malformed traceparent is ignored, and the trace is derived from the trace_id", async () => {
  await withTracedClient(async ({ bq, span }) => {
    bq.handle(URN, () => {});
    const traceId = "7b3f9c2a-e41d-4f88-9b2a-1c0d5e6f7a8b";
    await bq.publishRaw(
      "orders",
      bytes(
        `{"job":"${URN}","trace_id":"${traceId}","data":{},"meta":{"schema_version":1},"attempts":0}`,
      ),
      { headers: { traceparent: "00-nonsense" } },
    );
    await bq.consume({ waitMs: 0 });
    const handled = span(`process ${URN}`);
    assert.equal(handled.spanContext().traceId, "7b3f9c2ae41d4f889b2a1c0d5e6f7a8b");
    // This is the hash that `spanIdOf(traceId)` returns.
    assert.equal(handled.parentSpanContext?.spanId, "980c512d6f4a8fba");
  });
});

test("missing envelope fields become empty span attributes, and missing attempts become 0", async () => {
  await withTracedClient(async ({ bq, span }) => {
    bq.handle(URN, () => {});
    const body = `{"job":"${URN}","data":{},"meta":{"schema_version":1}}`;
    await bq.publishRaw("orders", bytes(body));
    await bq.consume({ waitMs: 0 });
    const handled = span(`process ${URN}`);
    assert.equal(handled.attributes["messaging.destination.name"], "");
    assert.equal(handled.attributes["messaging.message.id"], "");
    assert.equal(handled.attributes["messaging.message.conversation_id"], "");
    assert.equal(handled.attributes["messaging.babelqueue.attempts"], 0);
    assert.equal(handled.instrumentationScope.name, "@bq/core");
  });
});

test("publish() replaces the caller's traceId with the publish span's trace id", async () => {
  await withTracedClient(async ({ bq, span }) => {
    await bq.publish(URN, {}, { traceId: "7b3f9c2a-e41d-4f88-9b2a-1c0d5e6f7a8b" });
    const { traceId } = span(`publish ${URN}`).spanContext();
    const queued = await Array.fromAsync(bq.peek());
    assert.deepEqual(queued.map(({ body }) => JSON.parse(text(body)).trace_id), [uuidOf(traceId)]);
    assert.notEqual(traceId, "7b3f9c2ae41d4f889b2a1c0d5e6f7a8b");
  });
});

for (const thrown of ["a text", undefined, null, { code: 5 }]) {
  test(`a handler that throws ${JSON.stringify(thrown)} ends its span with an error`, async () => {
    await withTracedClient(
      async ({ bq, span }) => {
        bq.handle(URN, () => {
          throw thrown;
        });
        await bq.publish(URN, {});
        await bq.consume({ waitMs: 0 });
        const handled = span(`process ${URN}`);
        assert.equal(handled.ended, true);
        assert.equal(handled.status.code, SpanStatusCode.ERROR);
        assert.equal(handled.events[0]?.name, "exception");
      },
      {},
      { maxAttempts: 1, onEvent: () => {} },
    );
  });
}

test("the span of a failed publish has the error and no message id", async () => {
  await withTracedClient(async ({ bq, span }) => {
    bq.use({ name: "failing", publish: () => Promise.reject(new TypeError("no vault")) });
    await assert.rejects(bq.publish(URN, {}), /no vault/);
    const sent = span(`publish ${URN}`);
    assert.equal(sent.status.code, SpanStatusCode.ERROR);
    assert.equal(sent.status.message, "no vault");
    assert.equal(sent.attributes["messaging.message.id"], undefined);
  });
});

test("metrics count sent, handled, retried and dead-lettered messages", async () => {
  await withTracedClient(
    async ({ bq, measured }) => {
      let shouldFail = false;
      bq.handle(URN, () => {
        if (shouldFail) throw new RangeError("no");
      });
      // The first message succeeds.
      await bq.publish(URN, {});
      await bq.consume({ waitMs: 0 });

      // The second message fails on both attempts, and is dead-lettered.
      shouldFail = true;
      await bq.publish(URN, {});
      await bq.consume({ waitMs: 0 });
      await bq.consume({ waitMs: 0 });

      // The third publish fails, but still counts as sent.
      bq.use({ name: "failing", publish: () => Promise.reject(new TypeError("no")) });
      await assert.rejects(bq.publish(URN, {}));

      const points = await measured();
      /** Adds up a counter's values, or a histogram's numbers of samples. */
      const sum = (name: string, errorType?: string): unknown =>
        (points.get(name) ?? []).filter(({ attributes }) =>
          errorType === undefined || attributes["error.type"] === errorType
        ).reduce(
          (total, { value }) =>
            total + (typeof value === "number" ? value : (value as { count: number }).count),
          0,
        );
      assert.equal(sum("messaging.client.sent.messages"), 3);
      assert.equal(sum("messaging.client.sent.messages", "TypeError"), 1);
      assert.equal(sum("messaging.client.consumed.messages"), 3);
      assert.equal(sum("messaging.process.duration"), 3);
      assert.equal(sum("messaging.process.duration", "RangeError"), 2);
      assert.equal(sum("messaging.babelqueue.retried"), 1);
      assert.equal(sum("messaging.babelqueue.dead_lettered"), 1);
      assert.equal(sum("messaging.babelqueue.in_flight"), 0);
      // The lag is recorded only for first attempts.
      assert.equal(sum("messaging.babelqueue.lag"), 2);
      const [sent] = points.get("messaging.client.sent.messages")!;
      assert.equal(sent!.attributes["messaging.babelqueue.queue"], "orders");
    },
    {},
    { maxAttempts: 2 },
  );
});

test("publishMany() gives each message its own publish span, which is the parent of its process span", async () => {
  await withTracedClient(async ({ bq, spansNamed }) => {
    bq.handle(URN, () => {});
    const ids = await bq.publishMany([1, 2, 3].map((n) => ({ message: URN, data: { n } })));
    await bq.consume({ waitMs: 0 });
    const sent = spansNamed(`publish ${URN}`);
    assert.deepEqual(
      sent.map((span) => span.attributes["messaging.message.id"]).sort(),
      ids.sort(),
    );
    const processSpans = spansNamed(`process ${URN}`);
    assert.equal(processSpans.length, 3);
    for (const handled of processSpans) {
      const publishSpan = sent.find((span) =>
        span.attributes["messaging.message.id"] === handled.attributes["messaging.message.id"]
      );
      assert.equal(handled.parentSpanContext?.spanId, publishSpan?.spanContext().spanId);
    }
  });
});

test("otel({ tracer, meter }) records spans and metrics without a registered provider", async () => {
  const spans = new InMemorySpanExporter();
  const provider = new TracerProvider({
    spanProcessors: [new SimpleSpanProcessor({ exporter: spans })],
  });
  const points = new InMemoryMetricExporter(AggregationTemporality.CUMULATIVE);
  const reader = new PeriodicExportingMetricReader({
    exporter: points,
    exportIntervalMillis: 2 ** 30,
  });
  const meters = new MeterProvider({ readers: [reader] });
  const bq = new BabelQueue(memory(), { queue: "orders", deadLetter: true });
  bq.use(otel({ tracer: provider.getTracer("mine"), meter: meters.getMeter("mine") }));
  bq.handle(URN, () => {});
  await bq.publish(URN, {});
  await bq.consume({ waitMs: 0 });
  await bq.close();
  const [sent, handled] = spans.getFinishedSpans();
  assert.equal(handled?.parentSpanContext?.spanId, sent?.spanContext().spanId);
  assert.equal(handled?.instrumentationScope.name, "mine");
  await reader.forceFlush();
  const names = points.getMetrics().at(-1)?.scopeMetrics[0]?.metrics.map((metric) =>
    metric.descriptor.name
  );
  assert.ok(names?.includes("messaging.process.duration"), `the metrics are ${names?.join()}`);
  await meters.shutdown();
  // The exporter confirms each span from a timer, and a shutdown does not wait for that.
  await provider.forceFlush();
  await provider.shutdown();
});

test("without a provider, otel() adds no headers and keeps the caller's traceId", async () => {
  const bq = new BabelQueue(memory(), { queue: "orders", deadLetter: true });
  bq.use(otel());
  let seen: unknown;
  bq.handle(URN, (_, ctx) => void (seen = { headers: { ...ctx.headers }, traceId: ctx.traceId }));
  await bq.publish(URN, {}, { traceId: "mine" });
  await bq.consume({ waitMs: 0 });
  await bq.close();
  assert.deepEqual(seen, { headers: {}, traceId: "mine" });
});

test("a plugin whose event() throws keeps receiving events, and does not silence console warnings", async () => {
  const printed: unknown[] = [];
  const warn = console.warn;
  console.warn = (...parts) => void printed.push(parts);
  try {
    const bq = new BabelQueue(memory(), { queue: "orders", deadLetter: true, maxAttempts: 1 });
    let eventCount = 0;
    bq.use({
      name: "observer",
      event() {
        eventCount++;
        throw new Error("broken");
      },
    });
    bq.handle(URN, () => {
      throw new Error("failed");
    });
    await bq.publish(URN, {});
    await bq.consume({ waitMs: 0 });
    await bq.close();
    assert.ok(eventCount >= 2, `the plugin received ${eventCount} events`);
    assert.ok(printed.length >= 1, `console.warn() was called ${printed.length} times`);
  } finally {
    console.warn = warn;
  }
});

test("otel() throws for an unknown relation", () => {
  assert.throws(() => otel({ relation: "child" as "parent" }), { code: "invalid_option" });
});

test("handleBatch() gives each item a span in its own trace, and only a failed item's span has an error", async () => {
  await withTracedClient(async ({ bq, spansNamed }) => {
    bq.handleBatch(URN, ([first]) => first!.fail(new Error("no")), { maxAttempts: 1 });
    for (const n of [0, 1]) await bq.publish(URN, { n });
    await bq.consume({ waitMs: 0 });
    const hasErrorByTrace = spansNamed(`publish ${URN}`).map((sent) =>
      spansNamed(`process ${URN}`).filter((processSpan) =>
        processSpan.spanContext().traceId === sent.spanContext().traceId
      )
        .map(({ status }) => status.code === SpanStatusCode.ERROR)
    );
    assert.deepEqual(hasErrorByTrace, [[true], [false]]);
  });
});

test("a batch item's ctx.publish() continues that item's trace, and the batch handler has no active span", async () => {
  await withTracedClient(async ({ bq, spansNamed }) => {
    let activeSpan: unknown = "no call";
    bq.handleBatch(URN, async (items) => {
      activeSpan = trace.getActiveSpan();
      for (const { ctx } of items) await ctx.publish("urn:babel:mail:send", {}, { queue: "mail" });
    });
    for (const n of [0, 1]) await bq.publish(URN, { n });
    await bq.consume({ waitMs: 0 });
    assert.equal(activeSpan, undefined);
    assert.equal(spansNamed(`process ${URN}`).length, 2);
    assert.deepEqual(
      spansNamed("publish urn:babel:mail:send").map(({ parentSpanContext }) =>
        parentSpanContext?.spanId
      )
        .sort(),
      spansNamed(`process ${URN}`).map((span) => span.spanContext().spanId).sort(),
    );
  });
});
