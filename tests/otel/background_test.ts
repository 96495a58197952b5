/**
 * Tests that ticks, and the loops that outlive a call, are not in the trace of that call.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { context, createContextKey, SpanKind, trace } from "@opentelemetry/api";
import { BabelQueue, memory, MemoryStore } from "@bq/core";
import { fakeClock } from "@bq/core/testing";
import { otel } from "../../otel/mod.ts";
import { InMemoryOutboxStore, OutboxRelay } from "../../outbox/mod.ts";
import { eventually, test } from "../fixtures/harness.ts";
import { URN, withTracedClient } from "./traced.ts";

function inSpan<T>(run: () => T): T {
  return trace.getTracer("test").startActiveSpan("request", run);
}

/** Notes for each call of a method whether a span is active, as the instrumentation of a driver sees it. */
function watch<T extends object>(owner: T, method: keyof T): boolean[] {
  const inTrace: boolean[] = [];
  const inner = owner[method] as (...args: unknown[]) => unknown;
  Reflect.set(owner, method, (...args: unknown[]) => {
    inTrace.push(trace.getActiveSpan() !== undefined);
    return inner.apply(owner, args);
  });
  return inTrace;
}

test("with three instances, each tick is one send and has its own trace", async () => {
  await withTracedClient(async ({ spans, measured }) => {
    const [clock, store] = [fakeClock(), new MemoryStore()];
    const fleet = [1, 2, 3].map(() =>
      new BabelQueue(memory({ store }), { clock, companion: true, deadLetter: true })
    );
    const handled: string[] = [];
    try {
      await Promise.all(fleet.map((bq) => {
        bq.use(otel());
        bq.handle(URN, () => void handled.push(trace.getActiveSpan()!.spanContext().traceId));
        void bq.run();
        return inSpan(() => bq.schedule("sync", { everyMs: 10_000 }, URN, {}));
      }));
      await clock.advance(51_000 - clock.now() % 10_000);
      await eventually(() => handled.length >= 5);
    } finally {
      await Promise.all(fleet.map((bq) => bq.close()));
    }
    const sends = spans().filter(({ kind }) => kind === SpanKind.PRODUCER);
    const traces = sends.map((span) => span.spanContext().traceId);
    // The sixth tick is stored, and waits.
    assert.deepEqual({
      spans: sends.length,
      traces: new Set(traces).size,
      children: sends.filter((span) => span.parentSpanContext).length,
      sent: (await measured()).get("messaging.client.sent.messages")?.map(({ value }) => value),
      handled,
    }, { spans: 6, traces: 6, children: 0, sent: [6], handled: traces.slice(0, 5) });
  });
});

test("run() in a span receives, releases timers and reports outside it", async () => {
  const [clock, transport] = [fakeClock(), memory()];
  await withTracedClient(
    async ({ bq }) => {
      bq.handle(URN, () => {});
      await bq.publish(URN, {}, { delayMs: 5_000, cancelable: true });
      const [subscribes, releases] = [watch(transport, "subscribe"), watch(transport, "publish")];
      const waits = watch(clock, "sleep");
      void inSpan(() => bq.run());
      await eventually(() => subscribes.length > 0);
      await clock.advance(30_000);
      assert.deepEqual(
        { subscribes, releases, waits: [...new Set(waits)] },
        { subscribes: [false], releases: [false], waits: [false] },
      );
    },
    {},
    { clock, transport, companion: true },
  );
});

test("consume() stays in its span, but the loops that it shares with other workers do not", async () => {
  const [clock, transport] = [fakeClock(), memory()];
  await withTracedClient(
    async ({ bq }) => {
      bq.handle(URN, () => {});
      const subscribes = watch(transport, "subscribe");
      const consumed = inSpan(() => bq.consume({ queue: "other", waitMs: 1_000 }));
      await eventually(() => subscribes.length > 0);
      void bq.run();
      await clock.advance(5_000);
      await consumed;
      const waits = watch(clock, "sleep");
      await clock.advance(30_000);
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
  const [opens, sends] = [watch(transport, "open"), watch(transport, "publish")];
  await withTracedClient(
    async ({ bq }) => {
      await inSpan(() => bq.publish(URN, {}));
      assert.deepEqual({ opens, sends }, { opens: [false], sends: [true] });
    },
    {},
    { transport },
  );
});

test("a relay that starts in a span runs outside it", async () => {
  const clock = fakeClock();
  await withTracedClient(
    async ({ bq }) => {
      const [waits, stop] = [watch(clock, "sleep"), new AbortController()];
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

test("a loop keeps the other values of its context, such as the one that suppresses tracing", async () => {
  await withTracedClient(async () => {
    const [bq, key] = [new BabelQueue(memory(), { deadLetter: true }), createContextKey("mine")];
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
