/**
 * Tests that background work does not join the trace of the call that starts it (`outsideTrace` in
 * `internal/util/trace_context.ts`).
 *
 * Background work includes connections, the loops of a worker or an outbox relay, and _ticks_: the
 * messages that a schedule publishes.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { context, createContextKey, SpanKind, trace } from "@opentelemetry/api";
import { BabelQueue, memory, MemoryStore } from "@bq/core";
import { defineCompanion, MemoryCompanionStore } from "@bq/core/companion";
import { fakeClock } from "@bq/core/testing";
import { otel } from "../../otel/mod.ts";
import { InMemoryOutboxStore, OutboxRelay } from "../../outbox/mod.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { URN, withTracedClient } from "./traced.ts";

function inSpan<T>(run: () => T): T {
  return trace.getTracer("test").startActiveSpan("request", run);
}

/**
 * Records, for each call of a method, whether a span is active. This is what a driver's
 * instrumentation would see.
 */
function recordIsInSpan<T extends object>(owner: T, method: keyof T): boolean[] {
  const inTrace: boolean[] = [];
  const inner = owner[method] as (...args: unknown[]) => unknown;
  Reflect.set(owner, method, (...args: unknown[]) => {
    inTrace.push(trace.getActiveSpan() !== undefined);
    return inner.apply(owner, args);
  });
  return inTrace;
}

test("when three instances share a schedule, each tick is sent once, in its own trace", async () => {
  await withTracedClient(async ({ spans, measured }) => {
    const clock = fakeClock();
    const store = new MemoryStore();
    const fleet = [1, 2, 3].map(() =>
      new BabelQueue(memory({ store }), { clock, companion: true, deadLetter: true })
    );
    const handledTraceIds: string[] = [];
    try {
      await Promise.all(fleet.map((bq) => {
        bq.use(otel());
        bq.handle(
          URN,
          () => void handledTraceIds.push(trace.getActiveSpan()!.spanContext().traceId),
        );
        void bq.run();
        return inSpan(() => bq.schedule("sync", { everyMs: 10_000 }, URN, {}));
      }));
      // Ticks fall on multiples of 10 s. Stop 1 s after the fifth.
      await clock.advance(51_000 - clock.now() % 10_000);
      await eventually(() => handledTraceIds.length >= 5);
    } finally {
      await Promise.all(fleet.map((bq) => bq.close()));
    }
    const sends = spans().filter(({ kind }) => kind === SpanKind.PRODUCER);
    const traceIds = sends.map((span) => span.spanContext().traceId);
    // Five ticks have run. The sixth has been published too, but is not due yet.
    assert.deepEqual({
      spans: sends.length,
      traces: new Set(traceIds).size,
      spansWithParent: sends.filter((span) => span.parentSpanContext).length,
    }, { spans: 6, traces: 6, spansWithParent: 0 });
    const sentPoints = (await measured()).get("messaging.client.sent.messages");
    assert.deepEqual(sentPoints?.map(({ value }) => value), [6]);
    assert.deepEqual(handledTraceIds, traceIds.slice(0, 5));
  });
});

test("run() called in a span receives, releases timers and reports its status outside that span", async () => {
  const store = new MemoryCompanionStore();
  const clock = fakeClock();
  const transport = memory();
  await withTracedClient(
    async ({ bq }) => {
      bq.handle(URN, () => {});
      await bq.publish(URN, {}, { delayMs: 5_000, cancelable: true });
      const receives: boolean[] = [];
      bq.use({
        name: "record receives",
        subscription: (inner) => ({
          maxConcurrentReceives: inner.maxConcurrentReceives,
          receive(max, waitMs) {
            receives.push(trace.getActiveSpan() !== undefined);
            return inner.receive(max, waitMs);
          },
          settle: (batch) => inner.settle(batch),
          close: (options) => inner.close(options),
        }),
      });
      const reports = recordIsInSpan(store, "report");
      const subscribes = recordIsInSpan(transport, "subscribe");
      const releases = recordIsInSpan(transport, "publish");
      const waits = recordIsInSpan(clock, "sleep");
      void inSpan(() => bq.run());
      await eventually(() => subscribes.length > 0);
      await clock.advance(30_000);
      assert.deepEqual(
        { subscribes, releases, waits: [...new Set(waits)] },
        { subscribes: [false], releases: [false], waits: [false] },
      );
      assert.deepEqual(
        { receives: [...new Set(receives)], reports: [...new Set(reports)] },
        { receives: [false], reports: [false] },
      );
    },
    {},
    { clock, transport, companion: defineCompanion(store) },
  );
});

test("consume() stays in its span, but the loops that it shares with other workers do not", async () => {
  const clock = fakeClock();
  const transport = memory();
  await withTracedClient(
    async ({ bq }) => {
      bq.handle(URN, () => {});
      const subscribes = recordIsInSpan(transport, "subscribe");
      const consumed = inSpan(() => bq.consume({ queue: "other", waitMs: 1_000 }));
      await eventually(() => subscribes.length > 0);
      void bq.run();
      await clock.advance(5_000);
      await consumed;
      const waits = recordIsInSpan(clock, "sleep");
      await clock.advance(30_000);

      // The first subscription belongs to `consume()`, and the second to `run()`.
      assert.deepEqual({ subscribes, waits: [...new Set(waits)] }, {
        subscribes: [true, false],
        waits: [false],
      });
    },
    {},
    { clock, transport, companion: true },
  );
});

test("the connection is not in the trace of the publish that opens it", async () => {
  const transport = memory();
  const opens = recordIsInSpan(transport, "open");
  const sends = recordIsInSpan(transport, "publish");
  await withTracedClient(
    async ({ bq }) => {
      await inSpan(() => bq.publish(URN, {}));
      assert.deepEqual({ opens, sends }, { opens: [false], sends: [true] });
    },
    {},
    { transport },
  );
});

test("an outbox relay that is started in a span runs outside that span", async () => {
  const clock = fakeClock();
  await withTracedClient(
    async ({ bq }) => {
      const waits = recordIsInSpan(clock, "sleep");
      const stop = new AbortController();
      const running = inSpan(() =>
        new OutboxRelay(bq, new InMemoryOutboxStore()).run({ signal: stop.signal })
      );
      await clock.advance(30_000);
      const inTrace = [...new Set(waits)];
      stop.abort();
      await running;
      assert.deepEqual(inTrace, [false]);
    },
    {},
    { clock },
  );
});

// One such value is the flag that suppresses tracing.
test("run() drops its caller's span, but keeps the other context values", async () => {
  await withTracedClient(async () => {
    // This client has no `otel()` plugin, which would give the handler a new context.
    const bq = new BabelQueue(memory(), { deadLetter: true });
    const key = createContextKey("mine");
    const seen = Promise.withResolvers<unknown>();
    bq.handle(
      URN,
      () => seen.resolve({ value: context.active().getValue(key), span: trace.getActiveSpan() }),
    );
    await bq.publish(URN, {});
    void context.with(context.active().setValue(key, 7), () => inSpan(() => bq.run()));
    assert.deepEqual(await seen.promise.finally(() => bq.close()), { value: 7, span: undefined });
  });
});
