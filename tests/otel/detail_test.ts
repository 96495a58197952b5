/**
 * Tests the receive and settle spans that `otel({ detail: "all" })` adds (`otel/subscription.ts`),
 * and the plugin's metrics (`otel/metrics.ts`).
 *
 * To _settle_ a delivery is to report its outcome to the broker, such as an acknowledgement. The
 * _lag_ is a message's age at its first delivery.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { type Attributes, SpanKind, SpanStatusCode } from "@opentelemetry/api";
import { AggregationType, DataPointType } from "@opentelemetry/sdk-metrics";
import { BabelQueue, DeferError, memory } from "@bq/core";
import type { SettleEntry, Transport } from "@bq/core/transport";
import { bytes } from "../fixtures/bytes.ts";
import { otel } from "../../otel/mod.ts";
import { test } from "../fixtures/harness.ts";
import { URN, withTracedClient } from "./traced.ts";
import { fakeClock } from "@bq/core/testing";

/** An envelope from a producer that does not trace. It has no `created_at`. */
const UNTRACED_BODY =
  `{"job":"${URN}","trace_id":"t-1","data":{},"meta":{"schema_version":1,"id":"m-1"},"attempts":0}`;

test("detail 'all': a receive span links to the publish spans, and a settle span is a child of its process span", async () => {
  await withTracedClient(
    async ({ bq, spansNamed, span }) => {
      bq.handle(URN, (data) => {
        if (data["fail"] === true) throw new Error("no");
      });
      await bq.publish(URN, { fail: false });
      await bq.publish(URN, { fail: true });
      await bq.consume({ waitMs: 0 });
      const sent = spansNamed(`publish ${URN}`);
      const handled = spansNamed(`process ${URN}`);
      const settled = spansNamed("settle orders");
      const received = span("receive orders");
      assert.equal(received.kind, SpanKind.CLIENT);
      assert.deepEqual(
        received.links.map(({ context }) => context.spanId),
        sent.map((publish) => publish.spanContext().spanId),
      );
      assert.deepEqual({ ...received.attributes }, {
        "messaging.system": "babelqueue",
        "messaging.operation.name": "receive",
        "messaging.operation.type": "receive",
        "messaging.destination.name": "orders",
        "messaging.babelqueue.queue": "orders",
        "messaging.batch.message_count": 2,
      });
      assert.equal(settled.length, 2);
      for (const settle of settled) {
        const parent = handled.find((span) =>
          span.spanContext().spanId === settle.parentSpanContext?.spanId
        );
        assert.ok(parent, `the parent ${settle.parentSpanContext?.spanId} is not a process span`);
        assert.equal(settle.kind, SpanKind.CLIENT);
        assert.equal(settle.spanContext().traceId, parent.spanContext().traceId);
        const settlement = parent.status.code === SpanStatusCode.ERROR ? "deadLetter" : "ack";
        assert.equal(settle.attributes["messaging.babelqueue.settlement"], settlement);
        assert.equal(settle.attributes["messaging.operation.type"], "settle");
        assert.equal(settle.attributes["messaging.babelqueue.settle_result"], "settled");
      }
    },
    { detail: "all" },
    { maxAttempts: 1, concurrency: 2 },
  );
});

test("detail 'all': the settle span of a message without a handler is a child of its publish span", async () => {
  await withTracedClient(
    async ({ bq, spans, spansNamed, span }) => {
      bq.handle("urn:other", () => {});
      await bq.publish(URN, {});
      await bq.publishRaw("orders", bytes("no json"));
      await bq.consume({ waitMs: 0 });
      const sent = span(`publish ${URN}`).spanContext();
      const settled = spansNamed("settle orders");
      // The raw message carries no trace, so its settle span has no parent.
      assert.deepEqual(settled.map((settle) => settle.parentSpanContext?.spanId), [
        sent.spanId,
        undefined,
      ]);
      assert.equal(spans().filter(({ name }) => name.startsWith("process")).length, 0);
    },
    { detail: "all" },
    { onUnknownUrn: "delete", concurrency: 2 },
  );
});

/**
 * Creates a memory transport whose first receive rejects. No settlement succeeds: it rejects if the
 * body's length is even, and reports "expired" if the length is odd.
 */
function createFlakyTransport(): Transport {
  let hasReceiveFailed = false;
  const inner = memory();
  return Object.create(inner, {
    subscribe: {
      value: async (...args: Parameters<Transport["subscribe"]>) => {
        const subscription = await inner.subscribe(...args);
        return {
          maxConcurrentReceives: subscription.maxConcurrentReceives,
          close: () => subscription.close(),
          settle: (batch: readonly SettleEntry[]) =>
            batch.map(({ delivery }) =>
              delivery.body.length % 2 === 0
                ? Promise.reject(new Error("settle is broken"))
                : Promise.resolve("expired" as const)
            ),
          receive: (max: number, waitMs: number) => {
            if (hasReceiveFailed) return subscription.receive(max, waitMs);
            hasReceiveFailed = true;
            return Promise.reject(new Error("receive is broken"));
          },
        };
      },
    },
    open: { value: inner.open.bind(inner) },
    publish: { value: inner.publish.bind(inner) },
    close: { value: inner.close.bind(inner) },
    policy: { value: inner.policy },
    capabilities: { value: inner.capabilities },
    name: { value: inner.name },
  });
}

test("detail 'all': receive and settle failures appear on spans and as events, and an empty receive has no span", async () => {
  await withTracedClient(async ({ spansNamed }) => {
    const eventTypes: string[] = [];
    const bq = new BabelQueue(createFlakyTransport(), {
      queue: "orders",
      deadLetter: true,
      concurrency: 2,
      onEvent: ({ type }) => void eventTypes.push(type),
    });
    bq.use(otel({ detail: "all" }));
    bq.handle(URN, () => {});
    const evenLengthBody = UNTRACED_BODY.length % 2 === 0 ? UNTRACED_BODY : `${UNTRACED_BODY} `;
    await bq.publishRaw("orders", bytes(evenLengthBody));
    await bq.publishRaw("orders", bytes(`${evenLengthBody} `));
    await bq.consume({ waitMs: 0 });
    await bq.close();

    const receives = spansNamed("receive orders").map(({ status, attributes }) => ({
      error: status.message,
      messages: attributes["messaging.batch.message_count"],
    }));
    assert.deepEqual(
      new Set(receives),
      new Set([
        { error: "receive is broken", messages: 0 },
        { error: undefined, messages: 2 },
      ]),
    );
    const settles = spansNamed("settle orders").map(({ status, attributes }) => ({
      error: status.message,
      messages: attributes["messaging.batch.message_count"],
      result: attributes["messaging.babelqueue.settle_result"],
    }));
    assert.deepEqual(
      new Set(settles),
      new Set([
        { error: "settle is broken", messages: undefined, result: undefined },
        { error: undefined, messages: undefined, result: "expired" },
      ]),
    );
    for (const type of ["receiveFailed", "settleFailed", "expired"] as const) {
      const count = eventTypes.filter((emitted) => emitted === type).length;
      assert.equal(count, 1, `'${type}' occurs ${count} times in ${eventTypes.join()}`);
    }
  });
});

test("by default, receives and settlements have no spans", async () => {
  await withTracedClient(async ({ bq, spans }) => {
    bq.handle(URN, () => {});
    await bq.publish(URN, {});
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(spans().map(({ name }) => name), [`publish ${URN}`, `process ${URN}`]);
  });
});

test("otel() throws for an unknown detail, and lists the valid values", () => {
  assert.throws(() => otel({ detail: "some" as "all" }), {
    code: "invalid_option",
    message: /'detail' to 'some'.*'messages', 'all'/,
  });
});

/**
 * Asserts that a metric has exactly one data point with the expected attributes. Returns the
 * point's value, or its number of samples for a histogram.
 */
function countOf(
  byMetric: ReadonlyMap<string, readonly { value: unknown; attributes: Attributes }[]>,
  name: string,
  expected: Attributes = {},
): number {
  const points = (byMetric.get(name) ?? []).filter(({ attributes }) =>
    Object.entries(expected).every(([key, value]) => attributes[key] === value)
  );
  assert.equal(points.length, 1, `points of ${name}: ${JSON.stringify(byMetric.get(name))}`);
  const { value } = points[0]!;
  return typeof value === "number" ? value : (value as { count: number }).count;
}

test("the metrics count each outcome of a delivery by URN, queue and reason", async () => {
  await withTracedClient(
    async ({ bq, measured }) => {
      const labels = { "messaging.destination.name": URN, "messaging.babelqueue.queue": "orders" };
      let inFlightDuringHandler: number | undefined;
      bq.handle(URN, async (data) => {
        inFlightDuringHandler ??= countOf(
          await measured(),
          "messaging.babelqueue.in_flight",
          labels,
        );
        if (data["fail"] === true) throw new RangeError("no");
      });
      await bq.publish(URN, {});
      await bq.publish(URN, { fail: true });
      await bq.consume({ waitMs: 0 });
      await bq.consume({ waitMs: 0 });
      await bq.publish("urn:unknown", {});
      await bq.consume({ waitMs: 0 });

      // One message succeeded and one failed twice, which makes 3 deliveries to the handler.
      const byMetric = await measured();
      assert.equal(inFlightDuringHandler, 1);
      assert.equal(countOf(byMetric, "messaging.babelqueue.in_flight", labels), 0);
      assert.equal(countOf(byMetric, "messaging.client.sent.messages", labels), 2);
      assert.equal(countOf(byMetric, "messaging.client.consumed.messages", labels), 3);
      assert.equal(countOf(byMetric, "messaging.babelqueue.lag", labels), 2);
      assert.equal(countOf(byMetric, "messaging.babelqueue.retried", labels), 1);
      const failed = { ...labels, "messaging.babelqueue.reason": "failed" };
      assert.equal(countOf(byMetric, "messaging.babelqueue.dead_lettered", failed), 1);
      // A URN without a handler is labelled `_OTHER`.
      const unknown = { "messaging.destination.name": "_OTHER" };
      const dropped = { ...unknown, "messaging.babelqueue.reason": "unknown_urn" };
      assert.equal(countOf(byMetric, "messaging.babelqueue.dropped", dropped), 1);
      const withError = { ...labels, "error.type": "RangeError" };
      assert.equal(countOf(byMetric, "messaging.process.duration", withError), 2);
    },
    {},
    { maxAttempts: 2, concurrency: 1, onUnknownUrn: "delete" },
  );
});

test("a lease that expires while its handler runs is counted in lease_lost", async () => {
  await withTracedClient(async ({ measured }) => {
    const clock = fakeClock();
    const bq = new BabelQueue(memory({ leaseMs: 50 }), {
      queue: "orders",
      clock,
      onEvent: () => {},
    });
    bq.use(otel());
    // This wrapper never extends a lease, so the 50 ms lease expires during the handler.
    bq.use({
      name: "no extension",
      subscription: (inner) => ({
        maxConcurrentReceives: inner.maxConcurrentReceives,
        receive: (max, waitMs) => inner.receive(max, waitMs),
        settle: (batch) => inner.settle(batch),
        extend: () => new Promise<never>(() => {}),
        close: (options) => inner.close(options),
      }),
    });
    bq.handle(URN, () => clock.advance(50));
    await bq.publish(URN, {});
    await bq.consume({ waitMs: 0, maxMessages: 1 });
    await bq.close();
    assert.equal(countOf(await measured(), "messaging.babelqueue.lease_lost"), 1);
  });
});

test("the lag is recorded only at a message's first delivery, in seconds since created_at", async () => {
  await withTracedClient(
    async ({ bq, measured }) => {
      bq.handle(URN, () => {
        throw new Error("no");
      });
      const createdAtMs = Date.now() - 5_000;
      await bq.publishRaw(
        "orders",
        bytes(
          `{"job":"${URN}","trace_id":"t","data":{},"meta":{"schema_version":1,"created_at":${createdAtMs}},"attempts":0}`,
        ),
      );
      await bq.publishRaw("orders", bytes(UNTRACED_BODY));
      for (let n = 0; n < 3; n++) await bq.consume({ waitMs: 0 });
      const byMetric = await measured();
      // Two messages have 3 attempts each, but only one message has a `created_at`.
      assert.equal(countOf(byMetric, "messaging.client.consumed.messages"), 6);
      const [point] = byMetric.get("messaging.babelqueue.lag")!;
      const { count, sum } = point!.value as { count: number; sum: number };
      assert.equal(count, 1);
      // The message was 5 s old when it was published. The upper bound is only a margin.
      assert.ok(sum >= 5 && sum < 60, `the lag is ${sum} s`);
    },
    {},
    { maxAttempts: 3 },
  );
});

test("a deferral is counted but is not an error, and the lag is recorded when the message is handled", async () => {
  await withTracedClient(
    async ({ bq, spansNamed, measured }) => {
      let calls = 0;
      bq.handle(URN, () => {
        calls++;
        if (calls === 1) throw new DeferError(0);
      });
      await bq.publish(URN, {});
      await bq.consume({ waitMs: 0, maxMessages: 1 });
      const afterDeferral = await measured();
      assert.equal(afterDeferral.get("messaging.babelqueue.lag")?.length ?? 0, 0);

      // The message is delivered again, and succeeds.
      for (let n = 0; n < 5 && calls < 2; n++) await bq.consume({ waitMs: 1_500, maxMessages: 1 });
      const byMetric = await measured();
      assert.equal(countOf(byMetric, "messaging.babelqueue.deferred"), 1);
      assert.equal(countOf(byMetric, "messaging.babelqueue.lag"), 1);
      assert.equal(countOf(byMetric, "messaging.process.duration"), 2);
      const states = spansNamed(`process ${URN}`).map((span) => ({
        status: span.status.code,
        events: span.events.length,
        deferred: span.attributes["messaging.babelqueue.deferred"],
      }));
      assert.deepEqual(states, [
        { status: SpanStatusCode.UNSET, events: 0, deferred: true },
        { status: SpanStatusCode.UNSET, events: 0, deferred: undefined },
      ]);
    },
    {},
    { onEvent: () => {} },
  );
});

async function publishAndHandle(bq: BabelQueue): Promise<void> {
  bq.handle(URN, () => {});
  await bq.publish(URN, {});
  await bq.consume({ waitMs: 0 });
}

for (const name of ["messaging.process.duration", "messaging.babelqueue.lag"]) {
  test(`the histogram ${name} has default buckets from 5 ms to one day`, async () => {
    await withTracedClient(async ({ bq, metrics }) => {
      await publishAndHandle(bq);
      const { dataPointType, dataPoints } = (await metrics()).get(name)!;
      assert.equal(dataPointType, DataPointType.HISTOGRAM);
      const { buckets } = dataPoints[0]!.value as { buckets: { boundaries: number[] } };
      assert.equal(buckets.boundaries[0], 0.005);
      assert.equal(buckets.boundaries.at(-1), 86_400);
    });
  });

  test(`an SDK view on the unit 's' makes ${name} exponential, but leaves a counter alone`, async () => {
    await withTracedClient(
      async ({ bq, metrics }) => {
        await publishAndHandle(bq);
        const { dataPointType, dataPoints } = (await metrics()).get(name)!;
        assert.equal(dataPointType, DataPointType.EXPONENTIAL_HISTOGRAM);
        assert.equal((dataPoints[0]!.value as { count: number }).count, 1);
        assert.equal(
          (await metrics()).get("messaging.client.sent.messages")!.dataPointType,
          DataPointType.SUM,
        );
      },
      {},
      {},
      [{
        meterName: "@bq/core",
        instrumentUnit: "s",
        aggregation: { type: AggregationType.EXPONENTIAL_HISTOGRAM },
      }],
    );
  });
}

test("detail 'all': the worker sees the current receive limits of the subscription", () => {
  const inner = { maxConcurrentReceives: 1, receiveBatchSize: 10 };
  const outer = otel({ detail: "all" }).subscription!(inner as never, "orders");
  inner.maxConcurrentReceives = 4;
  assert.equal(outer.maxConcurrentReceives, 4);
  assert.equal(outer.receiveBatchSize, 10);
});
