/**
 * Spans and metrics of the plugin of `@bq/core/otel`, with the real API and SDK. Contract: C238–C240, C245, C249–C251.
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
  BasicTracerProvider,
  InMemorySpanExporter,
  SimpleSpanProcessor,
} from "@opentelemetry/sdk-trace-base";
import { BabelQueue, memory } from "@bq/core";
import { bytes, text } from "../fixtures/bytes.ts";
import { otel, uuidOf } from "../../otel/mod.ts";
import { test } from "../fixtures/harness.ts";
import { BAGGAGE, URN, withTracedClient } from "./traced.ts";

test("a publish and its handler are one trace, and what they are is on the spans", async () => {
  await withTracedClient(async ({ bq, span }) => {
    let active: string | undefined;
    bq.handle(URN, () => void (active = trace.getActiveSpan()?.spanContext().spanId));
    const id = await bq.publish(URN, { order_id: 1042 });
    let body: Record<string, unknown> = {};
    for await (const one of bq.peek()) body = JSON.parse(text(one.body));
    await bq.consume({ waitMs: 0 });
    const [sent, handled] = [span(`publish ${URN}`), span(`process ${URN}`)];
    assert.equal(sent.kind, SpanKind.PRODUCER);
    assert.equal(handled.kind, SpanKind.CONSUMER);
    assert.equal(handled.spanContext().traceId, sent.spanContext().traceId);
    assert.equal(handled.parentSpanContext?.spanId, sent.spanContext().spanId);
    assert.equal(handled.parentSpanContext?.isRemote, true);
    assert.equal(active, handled.spanContext().spanId);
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

test("a retry is in the same trace, and baggage and tracestate survive it and a dead letter", async () => {
  await withTracedClient(
    async ({ bq, spans }) => {
      const seen: unknown[] = [];
      bq.handle(URN, (_, ctx) => {
        seen.push([ctx.attempt, context.active().getValue(BAGGAGE), ctx.headers["tracestate"]]);
        throw new Error("not yet");
      });
      await context.with(
        context.active().setValue(BAGGAGE, "tenant=7"),
        () => bq.publish(URN, {}, { headers: { tracestate: "vendor=1" } }),
      );
      await bq.consume({ waitMs: 0 });
      await bq.consume({ waitMs: 0 });
      assert.deepEqual(seen, [[1, "tenant=7", "vendor=1"], [2, "tenant=7", "vendor=1"]]);
      const handled = spans().filter((span) => span.name === `process ${URN}`);
      assert.equal(handled.length, 2);
      assert.equal(new Set(spans().map((span) => span.spanContext().traceId)).size, 1);
      for (const span of handled) {
        assert.equal(span.status.code, 2);
        assert.equal(span.status.message, "not yet");
        assert.equal(span.events[0]?.name, "exception");
      }
      assert.deepEqual(handled.map((span) => span.attributes["messaging.babelqueue.attempts"]), [
        0,
        1,
      ]);
      for await (const { headers } of bq.peek("orders.dlq")) {
        assert.equal(headers["baggage"], "tenant=7");
        assert.match(headers["traceparent"] ?? "", /^00-/);
      }
    },
    {},
    { maxAttempts: 2 },
  );
});

test("ctx.publish is a child of the handler's span and keeps a trace id that is not a UUID", async () => {
  await withTracedClient(async ({ bq, span }) => {
    const next = "urn:babel:mail:send";
    bq.handle(URN, async (_, ctx) => {
      await ctx.publish(next, {}, { queue: "mail" });
    });
    await bq.publishRaw(
      "orders",
      bytes(
        `{"job":"${URN}","trace_id":"order-42","data":{},"meta":{"schema_version":1},"attempts":0}`,
      ),
    );
    await bq.consume({ waitMs: 0 });
    const [handled, sent] = [span(`process ${URN}`), span(`publish ${next}`)];
    assert.equal(sent.parentSpanContext?.spanId, handled.spanContext().spanId);
    assert.equal(handled.spanContext().traceId, "3bf8b157c4238eefe5ae4a66eca81c6b");
    assert.equal(handled.parentSpanContext?.spanId, "b6e264bb68d2452d");
    for await (const { body } of bq.peek("mail")) {
      assert.equal(JSON.parse(text(body)).trace_id, "order-42");
    }
  });
});

test("a message without a trace id begins a trace; the relation 'link' begins one and links", async () => {
  for (const relation of ["parent", "link"] as const) {
    await withTracedClient(async ({ bq, spans }) => {
      bq.handle(URN, () => {});
      await bq.publishRaw(
        "orders",
        bytes(
          `{"job":"${URN}","data":{},"meta":{"schema_version":1},"attempts":0}`,
        ),
      );
      await bq.publish(URN, {});
      await bq.consume({ waitMs: 0 });
      const [sent, first, second] = spans();
      assert.equal(first!.parentSpanContext, undefined);
      assert.equal(first!.links.length, 0);
      const { traceId, spanId } = sent!.spanContext();
      if (relation === "parent") {
        assert.equal(second!.links.length, 0);
        return assert.equal(second!.parentSpanContext?.spanId, spanId);
      }
      assert.equal(second!.parentSpanContext, undefined);
      assert.notEqual(second!.spanContext().traceId, traceId);
      assert.deepEqual(
        second!.links.map((link) => [link.context.traceId, link.context.spanId]),
        [[traceId, spanId]],
      );
    }, { relation });
  }
});

test("the span around consume() is not a parent of what it handles", async () => {
  await withTracedClient(async ({ bq, spans, span }) => {
    bq.handle(URN, () => {});
    const body = `{"job":"${URN}","data":{},"meta":{"schema_version":1},"attempts":0}`;
    await bq.publishRaw("orders", bytes(body));
    await bq.publish(URN, {});
    await trace.getTracer("app").startActiveSpan("loop", async (loop) => {
      await bq.consume({ waitMs: 0 });
      loop.end();
    });
    const loop = span("loop").spanContext();
    const handled = spans().filter(({ name }) => name === `process ${URN}`);
    assert.equal(handled.length, 2);
    for (const one of handled) {
      assert.notEqual(one.spanContext().traceId, loop.traceId);
      assert.notEqual(one.parentSpanContext?.spanId, loop.spanId);
    }
    assert.equal(handled.filter((one) => one.parentSpanContext === undefined).length, 1);
  });
});

test("a malformed traceparent is not an error: the trace is that of the trace id", async () => {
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
    assert.equal(handled.parentSpanContext?.spanId, "980c512d6f4a8fba");
  });
});

test("missing members of a message are empty on its span, and its attempts are 0", async () => {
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

test("the trace of the publish wins over a trace id that the caller gives", async () => {
  await withTracedClient(async ({ bq, span }) => {
    await bq.publish(URN, {}, { traceId: "7b3f9c2a-e41d-4f88-9b2a-1c0d5e6f7a8b" });
    const { traceId } = span(`publish ${URN}`).spanContext();
    for await (const { body } of bq.peek()) {
      assert.equal(JSON.parse(text(body)).trace_id, uuidOf(traceId));
    }
    assert.notEqual(traceId, "7b3f9c2ae41d4f889b2a1c0d5e6f7a8b");
  });
});

for (const thrown of ["a text", undefined, null, { code: 5 }]) {
  test(`a handler that throws ${JSON.stringify(thrown)} is an error on an ended span`, async () => {
    await withTracedClient(
      async ({ bq, span }) => {
        bq.handle(URN, () => {
          throw thrown;
        });
        await bq.publish(URN, {});
        await bq.consume({ waitMs: 0 });
        const handled = span(`process ${URN}`);
        assert.equal(handled.ended, true);
        assert.equal(handled.status.code, 2);
        assert.equal(handled.events[0]?.name, "exception");
      },
      {},
      { maxAttempts: 1, onEvent: () => {} },
    );
  });
}

test("a publish that fails is an error on its span", async () => {
  await withTracedClient(async ({ bq, span }) => {
    bq.use({ name: "failing", publish: () => Promise.reject(new TypeError("no vault")) });
    await assert.rejects(bq.publish(URN, {}), /no vault/);
    const sent = span(`publish ${URN}`);
    assert.deepEqual([sent.status.code, sent.status.message], [2, "no vault"]);
    assert.equal(sent.attributes["messaging.message.id"], undefined);
  });
});

test("metrics count sent, handled, retried and dead-lettered messages", async () => {
  await withTracedClient(
    async ({ bq, measured }) => {
      let fail = false;
      bq.handle(URN, () => {
        if (fail) throw new RangeError("no");
      });
      await bq.publish(URN, {});
      await bq.consume({ waitMs: 0 });
      fail = true;
      await bq.publish(URN, {});
      await bq.consume({ waitMs: 0 });
      await bq.consume({ waitMs: 0 });
      bq.use({ name: "failing", publish: () => Promise.reject(new TypeError("no")) });
      await assert.rejects(bq.publish(URN, {}));
      const all = await measured();
      const sum = (name: string, attribute?: string): unknown =>
        (all.get(name) ?? []).filter(({ attributes }) =>
          attribute === undefined || attributes["error.type"] === attribute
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
      assert.equal(sum("messaging.babelqueue.lag"), 2);
      const [sent] = all.get("messaging.client.sent.messages")!;
      assert.equal(sent!.attributes["messaging.babelqueue.queue"], "orders");
    },
    {},
    { maxAttempts: 2 },
  );
});

test("publishMany() has a span for each message, and each carries its own", async () => {
  await withTracedClient(async ({ bq, spans }) => {
    bq.handle(URN, () => {});
    const ids = await bq.publishMany([1, 2, 3].map((n) => ({ message: URN, data: { n } })));
    await bq.consume({ waitMs: 0 });
    const sent = spans().filter(({ name }) => name === `publish ${URN}`);
    assert.deepEqual(
      sent.map((span) => span.attributes["messaging.message.id"]).sort(),
      ids.sort(),
    );
    for (const handled of spans().filter(({ name }) => name === `process ${URN}`)) {
      const own = sent.find((span) =>
        span.attributes["messaging.message.id"] === handled.attributes["messaging.message.id"]
      );
      assert.equal(handled.parentSpanContext?.spanId, own?.spanContext().spanId);
    }
  });
});

test("a tracer and a meter may be given, and nothing has to be registered", async () => {
  const spans = new InMemorySpanExporter();
  const provider = new BasicTracerProvider({ spanProcessors: [new SimpleSpanProcessor(spans)] });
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
  const names = points.getMetrics().at(-1)?.scopeMetrics[0]?.metrics.map((one) =>
    one.descriptor.name
  );
  assert.ok(names?.includes("messaging.process.duration"), names?.join());
  await meters.shutdown();
  // The exporter confirms each span from a timer, and a shutdown does not wait for that.
  await provider.forceFlush();
  await provider.shutdown();
});

test("without a provider nothing is added to a message", async () => {
  const bq = new BabelQueue(memory(), { queue: "orders", deadLetter: true });
  bq.use(otel());
  let seen: unknown;
  bq.handle(URN, (_, ctx) => void (seen = [{ ...ctx.headers }, ctx.traceId]));
  await bq.publish(URN, {}, { traceId: "mine" });
  await bq.consume({ waitMs: 0 });
  await bq.close();
  assert.deepEqual(seen, [{}, "mine"]);
});

test("an observer does not silence the console, and what it throws stops nothing", async () => {
  const printed: unknown[] = [];
  const warn = console.warn;
  console.warn = (...parts) => void printed.push(parts);
  try {
    const bq = new BabelQueue(memory(), { queue: "orders", deadLetter: true, maxAttempts: 1 });
    let heard = 0;
    bq.use({
      name: "observer",
      event() {
        heard++;
        throw new Error("broken");
      },
    });
    bq.handle(URN, () => {
      throw new Error("failed");
    });
    await bq.publish(URN, {});
    await bq.consume({ waitMs: 0 });
    await bq.close();
    assert.ok(heard >= 2);
    assert.ok(printed.length >= 1);
  } finally {
    console.warn = warn;
  }
});

test("otel() refuses another relation", () => {
  assert.throws(() => otel({ relation: "child" as "parent" }), { code: "invalid_option" });
});

test("each item of a batch has a span in its own trace, and only a failed one has an error", async () => {
  await withTracedClient(async ({ bq, spans }) => {
    bq.handleBatch(URN, ([first]) => first!.fail(new Error("no")), { maxAttempts: 1 });
    for (const n of [0, 1]) await bq.publish(URN, { n });
    await bq.consume({ waitMs: 0 });
    const of = (verb: string) => spans().filter(({ name }) => name === `${verb} ${URN}`);
    const failed = of("publish").map((sent) =>
      of("process").filter((one) => one.spanContext().traceId === sent.spanContext().traceId)
        .map(({ status }) => status.code === SpanStatusCode.ERROR)
    );
    assert.deepEqual(failed, [[true], [false]]);
  });
});

test("what an item of a batch publishes continues its own trace, and the handler is in none", async () => {
  await withTracedClient(async ({ bq, spans }) => {
    let active: unknown = "no call";
    bq.handleBatch(URN, async (items) => {
      active = trace.getActiveSpan();
      for (const { ctx } of items) await ctx.publish("urn:babel:mail:send", {}, { queue: "mail" });
    });
    for (const n of [0, 1]) await bq.publish(URN, { n });
    await bq.consume({ waitMs: 0 });
    const of = (wanted: string) => spans().filter(({ name }) => name === wanted);
    assert.equal(active, undefined);
    assert.deepEqual(
      of("publish urn:babel:mail:send").map(({ parentSpanContext }) => parentSpanContext?.spanId)
        .sort(),
      of(`process ${URN}`).map((span) => span.spanContext().spanId).sort(),
    );
  });
});
