/**
 * Spans of `otel({ detail: "all" })`, and every metric of the plugin.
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

/** A body of somebody who does not trace. */
const UNTRACED =
  `{"job":"${URN}","trace_id":"t-1","data":{},"meta":{"schema_version":1,"id":"m-1"},"attempts":0}`;

test("detail 'all': a receive is linked to the publishes, a settle is the child of its handler", async () => {
  await withTracedClient(
    async ({ bq, spans, span }) => {
      bq.handle(URN, (data) => {
        if (data["fail"] === true) throw new Error("no");
      });
      await bq.publish(URN, { fail: false });
      await bq.publish(URN, { fail: true });
      await bq.consume({ waitMs: 0 });
      const sent = spans().filter(({ name }) => name === `publish ${URN}`);
      const handled = spans().filter(({ name }) => name === `process ${URN}`);
      const settled = spans().filter(({ name }) => name === "settle orders");
      const received = span("receive orders");
      assert.equal(received.kind, SpanKind.CLIENT);
      assert.deepEqual(
        received.links.map(({ context }) => context.spanId),
        sent.map((one) => one.spanContext().spanId),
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
      for (const one of settled) {
        const parent = handled.find((span) =>
          span.spanContext().spanId === one.parentSpanContext?.spanId
        );
        assert.ok(parent);
        assert.equal(one.kind, SpanKind.CLIENT);
        assert.equal(one.spanContext().traceId, parent.spanContext().traceId);
        const settlement = parent.status.code === SpanStatusCode.ERROR ? "deadLetter" : "ack";
        assert.equal(one.attributes["messaging.babelqueue.settlement"], settlement);
        assert.equal(one.attributes["messaging.operation.type"], "settle");
        assert.equal(one.attributes["messaging.babelqueue.settle_result"], "settled");
      }
    },
    { detail: "all" },
    { maxAttempts: 1, concurrency: 2 },
  );
});

test("detail 'all': the settle of a message without a handler is a child of its publish", async () => {
  await withTracedClient(
    async ({ bq, spans, span }) => {
      bq.handle("urn:other", () => {});
      await bq.publish(URN, {});
      await bq.publishRaw("orders", bytes("no json"));
      await bq.consume({ waitMs: 0 });
      const sent = span(`publish ${URN}`).spanContext();
      const settled = spans().filter(({ name }) => name === "settle orders");
      assert.deepEqual(settled.map((one) => one.parentSpanContext?.spanId), [
        sent.spanId,
        undefined,
      ]);
      assert.equal(spans().filter(({ name }) => name.startsWith("process")).length, 0);
    },
    { detail: "all" },
    { onUnknownUrn: "delete", concurrency: 2 },
  );
});

test("detail 'all': an empty receive has no span; failures are on the spans and stay the worker's", async () => {
  let failures = 1;
  const inner = memory();
  const flaky: Transport = Object.create(inner, {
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
          receive: (max: number, waitMs: number) =>
            failures-- > 0
              ? Promise.reject(new Error("receive is broken"))
              : subscription.receive(max, waitMs),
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
  await withTracedClient(async ({ spans }) => {
    const seen: string[] = [];
    const bq = new BabelQueue(flaky, {
      queue: "orders",
      deadLetter: true,
      concurrency: 2,
      onEvent: ({ type }) => void seen.push(type),
    });
    bq.use(otel({ detail: "all" }));
    bq.handle(URN, () => {});
    const body = UNTRACED.length % 2 === 0 ? UNTRACED : `${UNTRACED} `;
    await bq.publishRaw("orders", bytes(body));
    await bq.publishRaw("orders", bytes(`${body} `));
    await bq.consume({ waitMs: 0 });
    await bq.close();
    const named = (name: string) => spans().filter((span) => span.name === name);
    const states = [...named("receive orders"), ...named("settle orders")].map((
      span,
    ): unknown[] => [
      span.status.message,
      span.attributes["messaging.batch.message_count"] ??
        span.attributes["messaging.babelqueue.settle_result"],
    ]);
    assert.deepEqual(
      states.sort(),
      [
        [undefined, 2],
        [undefined, "expired"],
        ["receive is broken", 0],
        ["settle is broken", undefined],
      ].sort(),
    );
    for (const type of ["receiveFailed", "settleFailed", "expired"] as const) {
      assert.equal(seen.filter((one) => one === type).length, 1, seen.join());
    }
  });
});

test("without detail 'all' receives and settles have no spans", async () => {
  await withTracedClient(async ({ bq, spans }) => {
    bq.handle(URN, () => {});
    await bq.publish(URN, {});
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(spans().map(({ name }) => name), [`publish ${URN}`, `process ${URN}`]);
  });
});

test("otel() refuses another detail", () => {
  assert.throws(() => otel({ detail: "some" as "all" }), {
    code: "invalid_option",
    message: /'detail' to 'some'.*'messages', 'all'/,
  });
});

/** The one point of an instrument that has these attributes, as a number or a count. */
function pointOf(
  all: ReadonlyMap<string, readonly { value: unknown; attributes: Attributes }[]>,
  name: string,
  expected: Attributes = {},
): number {
  const points = (all.get(name) ?? []).filter(({ attributes }) =>
    Object.entries(expected).every(([key, value]) => attributes[key] === value)
  );
  assert.equal(points.length, 1, `points of ${name}: ${JSON.stringify(all.get(name))}`);
  const { value } = points[0]!;
  return typeof value === "number" ? value : (value as { count: number }).count;
}

test("each way that a delivery ends is counted, with its URN, its queue and its reason", async () => {
  await withTracedClient(
    async ({ bq, measured }) => {
      const babel = { "messaging.destination.name": URN, "messaging.babelqueue.queue": "orders" };
      let inside: number | undefined;
      bq.handle(URN, async (data) => {
        inside ??= pointOf(await measured(), "messaging.babelqueue.in_flight", babel);
        if (data["fail"] === true) throw new RangeError("no");
      });
      await bq.publish(URN, {});
      await bq.publish(URN, { fail: true });
      await bq.consume({ waitMs: 0 });
      await bq.consume({ waitMs: 0 });
      await bq.publish("urn:unknown", {});
      await bq.consume({ waitMs: 0 });
      const all = await measured();
      assert.equal(inside, 1);
      assert.equal(pointOf(all, "messaging.babelqueue.in_flight", babel), 0);
      assert.equal(pointOf(all, "messaging.client.sent.messages", babel), 2);
      assert.equal(pointOf(all, "messaging.client.consumed.messages", babel), 3);
      assert.equal(pointOf(all, "messaging.babelqueue.lag", babel), 2);
      assert.equal(pointOf(all, "messaging.babelqueue.retried", babel), 1);
      const failed = { ...babel, "messaging.babelqueue.reason": "failed" };
      assert.equal(pointOf(all, "messaging.babelqueue.dead_lettered", failed), 1);
      const unknown = { "messaging.destination.name": "_OTHER" };
      const dropped = { ...unknown, "messaging.babelqueue.reason": "unknown_urn" };
      assert.equal(pointOf(all, "messaging.babelqueue.dropped", dropped), 1);
      const wrong = { ...babel, "error.type": "RangeError" };
      assert.equal(pointOf(all, "messaging.process.duration", wrong), 2);
    },
    {},
    { maxAttempts: 2, concurrency: 1, onUnknownUrn: "delete" },
  );
});

test("a lease that ends before its handler is counted", async () => {
  await withTracedClient(async ({ measured }) => {
    const clock = fakeClock();
    const bq = new BabelQueue(memory({ leaseMs: 50 }), {
      queue: "orders",
      clock,
      onEvent: () => {},
    });
    bq.use(otel());
    bq.use({
      name: "no extension",
      subscription: (inner) => ({
        maxConcurrentReceives: inner.maxConcurrentReceives,
        receive: (max, waitMs) => inner.receive(max, waitMs),
        settle: (batch) => inner.settle(batch),
        close: (options) => inner.close(options),
      }),
    });
    bq.handle(URN, () => clock.advance(50));
    await bq.publish(URN, {});
    await bq.consume({ waitMs: 0, maxMessages: 1 });
    await bq.close();
    assert.equal(pointOf(await measured(), "messaging.babelqueue.lease_lost"), 1);
  });
});

test("the age of a message is measured at its first delivery alone, in seconds since created_at", async () => {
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
      await bq.publishRaw("orders", bytes(UNTRACED));
      for (let n = 0; n < 3; n++) await bq.consume({ waitMs: 0 });
      const all = await measured();
      assert.equal(pointOf(all, "messaging.client.consumed.messages"), 6);
      const [point] = all.get("messaging.babelqueue.lag")!;
      const { count, sum } = point!.value as { count: number; sum: number };
      assert.equal(count, 1);
      assert.ok(sum >= 5 && sum < 60, `${sum} s`);
    },
    {},
    { maxAttempts: 3 },
  );
});

test("a deferred delivery is counted and is not a failure; its age is measured when it is handled", async () => {
  await withTracedClient(
    async ({ bq, spans, measured }) => {
      let calls = 0;
      bq.handle(URN, () => {
        if (++calls === 1) throw new DeferError(0);
      });
      await bq.publish(URN, {});
      await bq.consume({ waitMs: 0, maxMessages: 1 });
      const before = await measured();
      assert.equal(before.get("messaging.babelqueue.lag")?.length ?? 0, 0);
      for (let n = 0; n < 5 && calls < 2; n++) await bq.consume({ waitMs: 1_500, maxMessages: 1 });
      const all = await measured();
      assert.equal(pointOf(all, "messaging.babelqueue.deferred"), 1);
      assert.equal(pointOf(all, "messaging.babelqueue.lag"), 1);
      assert.equal(pointOf(all, "messaging.process.duration"), 2);
      const states = spans().filter(({ name }) => name === `process ${URN}`).map((span) => [
        span.status.code,
        span.events.length,
        span.attributes["messaging.babelqueue.deferred"],
      ]);
      assert.deepEqual(states, [[0, 0, true], [0, 0, undefined]]);
    },
    {},
    { onEvent: () => {} },
  );
});

test("histograms advise boundaries, and a view of the SDK makes them exponential", async () => {
  const work = async (bq: BabelQueue): Promise<void> => {
    bq.handle(URN, () => {});
    await bq.publish(URN, {});
    await bq.consume({ waitMs: 0 });
  };
  await withTracedClient(async ({ bq, metrics }) => {
    await work(bq);
    for (const name of ["messaging.process.duration", "messaging.babelqueue.lag"]) {
      const { dataPointType, dataPoints } = (await metrics()).get(name)!;
      assert.equal(dataPointType, DataPointType.HISTOGRAM);
      const { buckets } = dataPoints[0]!.value as { buckets: { boundaries: number[] } };
      assert.equal(buckets.boundaries[0], 0.005);
      assert.equal(buckets.boundaries.at(-1), 86_400);
    }
  });
  await withTracedClient(
    async ({ bq, metrics }) => {
      await work(bq);
      for (const name of ["messaging.process.duration", "messaging.babelqueue.lag"]) {
        const { dataPointType, dataPoints } = (await metrics()).get(name)!;
        assert.equal(dataPointType, DataPointType.EXPONENTIAL_HISTOGRAM);
        assert.equal((dataPoints[0]!.value as { count: number }).count, 1);
      }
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

test("detail 'all': the worker sees the current receive limits of the subscription", () => {
  const inner = { maxConcurrentReceives: 1, receiveBatchSize: 10 };
  const outer = otel({ detail: "all" }).subscription!(inner as never, "orders");
  inner.maxConcurrentReceives = 4;
  assert.deepEqual([outer.maxConcurrentReceives, outer.receiveBatchSize], [4, 10]);
});
