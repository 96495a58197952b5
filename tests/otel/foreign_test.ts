/**
 * Tests tracing with what other producers send, and with handlers that do not end.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import fc from "fast-check";
import { context, trace } from "@opentelemetry/api";
import {
  AlwaysOffSampler,
  AlwaysOnSampler,
  BasicTracerProvider,
  ParentBasedSampler,
  type Sampler,
  TraceIdRatioBasedSampler,
} from "@opentelemetry/sdk-trace-base";
import { BabelQueue, memory } from "@bq/core";
import { otel, type Tracer, uuidOf } from "../../otel/mod.ts";
import { parseTracestate } from "../../otel/tracestate.ts";
import { encodeUtf8 } from "../../core/text.ts";
import { traceScope } from "../../internal/util/trace_context.ts";
import { test } from "../fixtures/harness.ts";
import { BAGGAGE, URN, withTracedClient } from "./traced.ts";

const traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const QUIET = { maxAttempts: 1, onEvent() {} };
const foreign = (job: string, trace_id = "t") =>
  encodeUtf8(JSON.stringify({ job, trace_id, data: {}, meta: { schema_version: 1 }, attempts: 0 }));

test("a tracestate keeps its valid members, within the limits of the standard", () => {
  const clean = (text: string) => parseTracestate(text)?.serialize();
  assert.equal(clean("a=1 ,\t7@b=x y,,shop=€,Big=1,c=1\nx,d=,e=1=2,a=2"), "a=1,7@b=x y");
  assert.equal(clean("shop=€"), undefined);
  const many = Array.from({ length: 40 }, (_, n) => `k${n}=1`);
  assert.equal(clean(many.join()), many.slice(0, 32).join());
  const long = "x".repeat(254);
  assert.equal(clean(`a=${long},b=${long},c=1`), `a=${long},c=1`);
  assert.equal(parseTracestate("a=1,b=2,c=3")!.set("b", "4").unset("c").serialize(), "b=4,a=1");
  const text = fc.string({ unit: fc.constantFrom("a", "b=", "=", ",", " ", "\n", "\0", "€", "é") });
  fc.assert(fc.property(text, (state) => /^[ -~]*$/.test(clean(state) ?? "")), { seed: 20_263 });
});

test("an invalid tracestate or baggage reaches neither the handler's context nor its publishes", async () => {
  await withTracedClient(async ({ bq }) => {
    const seen: unknown[] = [];
    bq.handle(URN, async (_, ctx) => {
      const state = trace.getActiveSpan()!.spanContext().traceState?.serialize();
      seen.push([state, context.active().getValue(BAGGAGE)]);
      await ctx.publish(URN, {}, {
        queue: "next",
        headers: { tracestate: ctx.headers["tracestate"]! },
      });
    });
    for (const tracestate of ["a=1,shop=€", "shop=1\nx"]) {
      const headers = { traceparent, tracestate, baggage: "a=1;€" };
      await bq.publishRaw("orders", foreign(URN), { headers });
    }
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(seen, [["a=1", undefined], [undefined, undefined]]);
    const next = await Array.fromAsync(bq.peek("next"));
    assert.deepEqual(next.map(({ headers }) => headers["tracestate"]), ["a=1", undefined]);
  });
});

test("without a traceparent the user's sampler decides, for the trace of the trace id", async () => {
  const ids = Array.from(
    { length: 64 },
    (_, n) => (4 * n + 1).toString(16).padStart(2, "0").padEnd(32, "0"),
  );
  const sampled = async (root: Sampler, adapt = (tracer: Tracer) => tracer) => {
    const found: string[] = [];
    const done = () => Promise.resolve();
    const provider = new BasicTracerProvider({
      sampler: new ParentBasedSampler({ root }),
      spanProcessors: [{
        onStart() {},
        onEnd: (span) => void found.push(span.spanContext().traceId),
        forceFlush: done,
        shutdown: done,
      }],
    });
    const bq = new BabelQueue(memory(), QUIET);
    bq.use(otel({ tracer: adapt(provider.getTracer("test")) }));
    bq.handle(URN, () => {});
    for (const id of ids) await bq.publishRaw("default", foreign(URN, uuidOf(id)));
    assert.equal((await bq.consume({ waitMs: 0 })).handled, ids.length);
    await bq.close();
    return found;
  };
  assert.deepEqual(await sampled(new TraceIdRatioBasedSampler(0.25)), ids.slice(0, 16));
  const ofAnotherSdk = (tracer: Tracer): Tracer => ({ startSpan: tracer.startSpan.bind(tracer) });
  assert.deepEqual(await sampled(new AlwaysOffSampler(), ofAnotherSdk), []);
  assert.deepEqual(await sampled(new AlwaysOnSampler(), ofAnotherSdk), ids);
});

test("a handler that times out and never ends has a failed span, and is not in flight", async () => {
  await withTracedClient(
    async ({ bq, span, measured }) => {
      bq.handle(URN, () => new Promise(() => {}), { timeoutMs: 1 });
      await bq.publish(URN, {});
      await bq.consume({ waitMs: 0 });
      const points = await measured();
      const { status, attributes } = span(`process ${URN}`);
      assert.deepEqual([status.code, attributes["error.type"]], [2, "handler_timeout"]);
      assert.equal(points.get("messaging.babelqueue.in_flight")![0]!.value, 0);
      const [duration] = points.get("messaging.process.duration")!;
      assert.equal(duration!.attributes["error.type"], "handler_timeout");
    },
    {},
    QUIET,
  );
});

test("URNs without a handler share one series", async () => {
  await withTracedClient(
    async ({ bq, measured }) => {
      bq.handle(URN, () => Promise.reject(new RangeError("no stock")));
      for (const urn of ["urn:a", URN, "urn:b", "urn:c"]) {
        await bq.publishRaw("orders", foreign(urn));
      }
      await bq.consume({ waitMs: 0 });
      const points = (await measured()).get("messaging.babelqueue.dead_lettered")!;
      assert.deepEqual(
        points.map(({ attributes, value }) => [attributes["messaging.destination.name"], value]),
        [["_OTHER", 3], [URN, 1]],
      );
    },
    {},
    QUIET,
  );
});

test("the context around consume() reaches no handler and none of its messages", async () => {
  await withTracedClient(async ({ bq }) => {
    const seen: unknown[] = [];
    bq.handle(URN, async (_, ctx) => {
      seen.push(context.active().getValue(BAGGAGE));
      await ctx.publish(URN, {}, { queue: "next" });
    });
    await bq.publish(URN, {});
    await context.with(
      context.active().setValue(BAGGAGE, "user=7"),
      () => bq.consume({ waitMs: 0 }),
    );
    const [next] = await Array.fromAsync(bq.peek("next"));
    assert.deepEqual([seen, next!.headers["baggage"]], [[undefined], undefined]);
  });
});

test("a transport that sends later sends each message in its own context", async () => {
  assert.equal(traceScope(), undefined);
  await withTracedClient(() => {
    const as = <T>(baggage: string, run: () => T): T =>
      context.with(context.active().setValue(BAGGAGE, baggage), run);
    const scope = as("caller", traceScope)!;
    const seen: unknown[] = [];
    const send = (): void => void seen.push(context.active().getValue(BAGGAGE));
    as("another message", () => {
      scope({ traceparent, baggage: "own" }, false, send);
      scope({}, false, send);
      scope({}, true, send);
    });
    assert.deepEqual(seen, ["own", "caller", undefined]);
    return Promise.resolve();
  });
});
