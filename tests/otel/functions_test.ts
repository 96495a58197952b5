/**
 * Ids, `traceparent`, and the functions of the other SDKs in `@bq/core/otel`. Contract: C241–C243, C246, C248, C252.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { createTraceState, trace } from "@opentelemetry/api";
import {
  injectTraceparent,
  parseTraceparent,
  publish,
  remoteParentFromHeaders,
  spanIdOf,
  traceIdOf,
  uuidOf,
  wrapHandler,
} from "../../otel/mod.ts";
import { test } from "../fixtures/harness.ts";
import { URN, withTracedClient } from "./traced.ts";

// Contract: C322.
test("ids of a trace and of a message belong together", async () => {
  const vectors = [
    [
      "7b3f9c2a-e41d-4f88-9b2a-1c0d5e6f7a8b",
      "7b3f9c2ae41d4f889b2a1c0d5e6f7a8b",
      "980c512d6f4a8fba",
    ],
    ["7B3F9C2AE41D4F889B2A1C0D5E6F7A8B", "7b3f9c2ae41d4f889b2a1c0d5e6f7a8b", "d4ddc44fb38293aa"],
    ["-7b3f9c2ae41d4f889b2a1c0d5e6f7a8-b", "7b3f9c2ae41d4f889b2a1c0d5e6f7a8b", undefined],
    ["order-42", "3bf8b157c4238eefe5ae4a66eca81c6b", "b6e264bb68d2452d"],
    [
      "00000000-0000-0000-0000-000000000000",
      "12b9377cbe7e5c94e8a70d9d23929523",
      "e47eabb353476bde",
    ],
  ] as const;
  for (const [traceId, trace, span] of vectors) {
    assert.equal(await traceIdOf(traceId), trace);
    if (span !== undefined) assert.equal(await spanIdOf(traceId), span);
    else assert.match(await spanIdOf(traceId), /^[0-9a-f]{16}$/);
  }
  assert.equal(uuidOf("7b3f9c2ae41d4f889b2a1c0d5e6f7a8b"), "7b3f9c2a-e41d-4f88-9b2a-1c0d5e6f7a8b");
  assert.equal(uuidOf("AB"), "00000000-0000-0000-0000-0000000000ab");
});

for (
  const [text, valid] of [
    ["00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01", true],
    [" 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01 ", true],
    ["  00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01", false],
    ["01-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-more", true],
    ["00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-more", false],
    ["ff-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01", false],
    ["00-4BF92F3577B34DA6A3CE929D0E0E4736-00f067aa0ba902b7-01", false],
    ["00-00000000000000000000000000000000-00f067aa0ba902b7-01", false],
    ["00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01", false],
    ["", false],
    [null, false],
  ] as const
) {
  test(`parseTraceparent(${JSON.stringify(text)}) is ${valid ? "a span" : "nothing"}`, () => {
    assert.equal(parseTraceparent(text) !== null, valid);
  });
}

test("injectTraceparent() writes flags, and a tracestate only where there is one", () => {
  const place = { traceId: "4bf92f3577b34da6a3ce929d0e0e4736", spanId: "00f067aa0ba902b7" };
  const headers: Record<string, string> = {};
  const state = createTraceState();
  injectTraceparent(headers, { ...place, traceFlags: 3, traceState: state });
  assert.deepEqual({ ...headers }, { traceparent: `00-${place.traceId}-${place.spanId}-03` });
  injectTraceparent(headers, { ...place, traceFlags: 1, traceState: state.set("a", "1") });
  assert.equal(headers["tracestate"], "a=1");
  const none: Record<string, string> = {};
  injectTraceparent(none, { ...place, spanId: "0".repeat(16), traceFlags: 1 });
  assert.deepEqual(none, {});
});

test("wrapHandler() and publish() do the same for envelopes", async () => {
  await withTracedClient(async ({ span }) => {
    const tracer = trace.getTracer("app");
    const headers: Record<string, string> = {};
    const envelope = await publish(tracer, URN, { a: 1 }, (made) => {
      assert.match(headers["traceparent"] ?? "", /^00-/);
      return made;
    }, { headers, queue: "q", traceId: "ignored" });
    const sent = span(`publish ${URN}`);
    assert.equal(envelope.trace_id, uuidOf(sent.spanContext().traceId));
    assert.equal(sent.attributes["messaging.message.id"], envelope.meta.id);
    let active: string | undefined;
    const handler = wrapHandler(
      tracer,
      () => void (active = trace.getActiveSpan()?.spanContext().spanId),
      () => headers,
    );
    await handler(envelope);
    const handled = span(`process ${URN}`);
    assert.equal(handled.parentSpanContext?.spanId, sent.spanContext().spanId);
    assert.equal(active, handled.spanContext().spanId);
    assert.equal(handled.attributes["messaging.destination.name"], "q");
    const parent = trace.getSpanContext(remoteParentFromHeaders(headers));
    assert.equal(parent?.spanId, sent.spanContext().spanId);
    const failing = wrapHandler(tracer, () => Promise.reject(new Error("x")), headers);
    await assert.rejects(failing({ ...envelope, job: "urn:failing" }), /x/);
    assert.equal(span("process urn:failing").status.code, 2);
  });
});
