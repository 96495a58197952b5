/**
 * Tests how `otel/` handles input that it does not control: foreign messages, a handler that never
 * finishes, and the context of an unrelated caller.
 *
 * A _foreign_ message comes from another producer, so its trace headers may be missing or invalid.
 * The W3C header `tracestate` is a list of `key=value` _members_ (`otel/tracestate.ts`).
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import * as fc from "fast-check";
import { context, SpanStatusCode, trace } from "@opentelemetry/api";
import {
  AlwaysOffSampler,
  AlwaysOnSampler,
  ParentBasedSampler,
  type Sampler,
  TraceIdRatioBasedSampler,
  TracerProvider,
} from "@opentelemetry/sdk-trace";
import { BabelQueue, memory } from "@bq/core";
import { otel, type Tracer, uuidOf } from "../../otel/mod.ts";
import { parseTracestate } from "../../otel/tracestate.ts";
import { encodeUtf8 } from "../../core/text.ts";
import { traceScope } from "../../internal/util/trace_context.ts";
import { test } from "../fixtures/harness.ts";
import { BAGGAGE, URN, withTracedClient } from "./traced.ts";

const traceparent = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01";
const QUIET = { maxAttempts: 1, onEvent() {} };
const foreignBody = (job: string, trace_id = "t") =>
  encodeUtf8(JSON.stringify({ job, trace_id, data: {}, meta: { schema_version: 1 }, attempts: 0 }));

const sanitizeTracestate = (text: string) => parseTracestate(text)?.serialize();

test("parseTracestate() trims whitespace, and drops invalid members and repeated keys", () => {
  assert.equal(
    sanitizeTracestate("a=1 ,\t7@b=x y,,shop=€,Big=1,c=1\nx,d=,e=1=2,a=2"),
    "a=1,7@b=x y",
  );
});

test("parseTracestate() returns undefined if no member is valid", () => {
  assert.equal(sanitizeTracestate("shop=€"), undefined);
});

test("parseTracestate() keeps only the first 32 members", () => {
  const members = Array.from({ length: 40 }, (_, n) => `k${n}=1`);
  assert.equal(sanitizeTracestate(members.join()), members.slice(0, 32).join());
});

test("parseTracestate() drops the last long member of a header over 512 characters", () => {
  // `a` and `b` take 256 characters each, so they do not both fit with a comma between them.
  const long = "x".repeat(254);
  assert.equal(sanitizeTracestate(`a=${long},b=${long},c=1`), `a=${long},c=1`);
});

test("a tracestate's set() moves a member to the front, and unset() removes a member", () => {
  assert.equal(parseTracestate("a=1,b=2,c=3")!.set("b", "4").unset("c").serialize(), "b=4,a=1");
});

test("parseTracestate() keeps only printable ASCII from random input", async () => {
  const text = fc.string({ unit: fc.constantFrom("a", "b=", "=", ",", " ", "\n", "\0", "€", "é") });
  await fc.assert(fc.property(text, (state) => /^[ -~]*$/.test(sanitizeTracestate(state) ?? "")), {
    seed: 20_263,
  });
});

test("an invalid tracestate or baggage reaches neither the handler's context nor its publishes", async () => {
  await withTracedClient(async ({ bq }) => {
    const seen: unknown[] = [];
    bq.handle(URN, async (_, ctx) => {
      const tracestate = trace.getActiveSpan()!.spanContext().traceState?.serialize();
      seen.push({ tracestate, baggage: context.active().getValue(BAGGAGE) });
      await ctx.publish(URN, {}, {
        queue: "next",
        headers: { tracestate: ctx.headers["tracestate"]! },
      });
    });
    for (const tracestate of ["a=1,shop=€", "shop=1\nx"]) {
      const headers = { traceparent, tracestate, baggage: "a=1;€" };
      await bq.publishRaw("orders", foreignBody(URN), { headers });
    }
    await bq.consume({ waitMs: 0 });
    assert.deepEqual(seen, [{ tracestate: "a=1", baggage: undefined }, {
      tracestate: undefined,
      baggage: undefined,
    }]);
    const next = await Array.fromAsync(bq.peek("next"));
    assert.deepEqual(next.map(({ headers }) => headers["tracestate"]), ["a=1", undefined]);
    assert.deepEqual(next.map(({ headers }) => headers["baggage"]), [undefined, undefined]);
  });
});

/** 64 ascending trace ids, spread evenly over the range of ids. */
const TRACE_IDS = Array.from(
  { length: 64 },
  (_, n) => (4 * n + 1).toString(16).padStart(2, "0").padEnd(32, "0"),
);

/**
 * Handles one message without a `traceparent` for each trace id, and returns the sampled trace ids.
 * `root` is the sampler for spans that have no parent.
 */
async function findSampledTraceIds(
  root: Sampler,
  adapt = (tracer: Tracer) => tracer,
): Promise<string[]> {
  const found: string[] = [];
  const done = () => Promise.resolve();
  const provider = new TracerProvider({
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
  for (const id of TRACE_IDS) await bq.publishRaw("default", foreignBody(URN, uuidOf(id)));
  assert.equal((await bq.consume({ waitMs: 0 })).handled, TRACE_IDS.length);
  await bq.close();
  return found;
}

test("without a traceparent, the user's ratio sampler decides by the message's trace_id", async () => {
  const sampled = await findSampledTraceIds(new TraceIdRatioBasedSampler(0.25));
  // The lowest quarter of the 64 values is sampled.
  assert.deepEqual(sampled, TRACE_IDS.slice(0, 16));
});

/** Hides the SDK's private sampler, which `otel/parent.ts` would otherwise call directly. */
const asAnotherSdk = (tracer: Tracer): Tracer => ({ startSpan: tracer.startSpan.bind(tracer) });

test("without a traceparent, another SDK's always-off sampler samples no message", async () => {
  assert.deepEqual(await findSampledTraceIds(new AlwaysOffSampler(), asAnotherSdk), []);
});

test("without a traceparent, another SDK's always-on sampler samples every message", async () => {
  assert.deepEqual(await findSampledTraceIds(new AlwaysOnSampler(), asAnotherSdk), TRACE_IDS);
});

test("a handler that times out and never finishes has a failed span, and no longer counts as in flight", async () => {
  await withTracedClient(
    async ({ bq, span, measured }) => {
      bq.handle(URN, () => new Promise(() => {}), { timeoutMs: 1 });
      await bq.publish(URN, {});
      await bq.consume({ waitMs: 0 });
      const points = await measured();
      const { status, attributes } = span(`process ${URN}`);
      assert.equal(status.code, SpanStatusCode.ERROR);
      assert.equal(attributes["error.type"], "handler_timeout");
      assert.equal(points.get("messaging.babelqueue.in_flight")![0]!.value, 0);
      const [duration] = points.get("messaging.process.duration")!;
      assert.equal(duration!.attributes["error.type"], "handler_timeout");
    },
    {},
    QUIET,
  );
});

test("URNs without a handler share one time series, labelled _OTHER", async () => {
  await withTracedClient(
    async ({ bq, measured }) => {
      bq.handle(URN, () => Promise.reject(new RangeError("no stock")));
      for (const urn of ["urn:a", URN, "urn:b", "urn:c"]) {
        await bq.publishRaw("orders", foreignBody(urn));
      }
      await bq.consume({ waitMs: 0 });
      const points = (await measured()).get("messaging.babelqueue.dead_lettered")!;
      assert.deepEqual(
        points.map(({ attributes, value }) => ({
          urn: attributes["messaging.destination.name"],
          value,
        })),
        [{ urn: "_OTHER", value: 3 }, { urn: URN, value: 1 }],
      );
    },
    {},
    QUIET,
  );
});

test("baggage that is active around consume() reaches neither a handler nor its publishes", async () => {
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
    assert.deepEqual(seen, [undefined]);
    assert.equal(next!.headers["baggage"], undefined);
  });
});

test("traceScope() returns undefined if no context manager is registered", () => {
  assert.equal(traceScope(), undefined);
});

test("traceScope() sends a message in its own context while another message's context is active", async () => {
  await withTracedClient(() => {
    const withBaggage = <T>(baggage: string, run: () => T): T =>
      context.with(context.active().setValue(BAGGAGE, baggage), run);
    const scope = withBaggage("caller", traceScope)!;
    const seen: unknown[] = [];
    const send = (): void => void seen.push(context.active().getValue(BAGGAGE));
    withBaggage("another message", () => {
      // A message with a `traceparent` gets the context in its headers.
      scope({ traceparent, baggage: "own" }, false, send);
      // A message without one gets the context of its publisher.
      scope({}, false, send);
      // A copy (a retry or a dead letter) never gets the caller's context.
      scope({}, true, send);
    });
    assert.deepEqual(seen, ["own", "caller", undefined]);
    return Promise.resolve();
  });
});
