/**
 * Tests the standalone functions of `@bq/core/otel`: the conversion between an envelope's
 * `trace_id` and OpenTelemetry's ids (`otel/ids.ts`), the `traceparent` header
 * (`otel/traceparent.ts`), and the `publish()` and `wrapHandler()` that the other BabelQueue SDKs
 * also have (`otel/functions.ts`).
 *
 * Contract: C241–C243, C246, C248, C252.
 *
 * @module
 * @level short
 * @portable long
 */

import assert from "node:assert/strict";
import { createTraceState, SpanStatusCode, trace } from "@opentelemetry/api";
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

// A UUID keeps its digits as the trace id, and anything else is hashed. The span id is a hash of
// the original text, so two spellings of one UUID give different span ids. Contract: C322.
const ID_CASES = [
  {
    what: "a UUID",
    input: "7b3f9c2a-e41d-4f88-9b2a-1c0d5e6f7a8b",
    traceId: "7b3f9c2ae41d4f889b2a1c0d5e6f7a8b",
    spanId: "980c512d6f4a8fba",
  },
  {
    what: "an uppercase UUID without dashes",
    input: "7B3F9C2AE41D4F889B2A1C0D5E6F7A8B",
    traceId: "7b3f9c2ae41d4f889b2a1c0d5e6f7a8b",
    spanId: "d4ddc44fb38293aa",
  },
  {
    what: "text that is not a UUID",
    input: "order-42",
    traceId: "3bf8b157c4238eefe5ae4a66eca81c6b",
    spanId: "b6e264bb68d2452d",
  },
  {
    what: "the all-zero UUID, which is hashed",
    input: "00000000-0000-0000-0000-000000000000",
    traceId: "12b9377cbe7e5c94e8a70d9d23929523",
    spanId: "e47eabb353476bde",
  },
];

for (const { what, input, traceId, spanId } of ID_CASES) {
  test(`traceIdOf() and spanIdOf() return the contract's ids for ${what}`, async () => {
    assert.equal(await traceIdOf(input), traceId);
    assert.equal(await spanIdOf(input), spanId);
  });
}

test("a UUID with misplaced dashes keeps its digits as the trace id, and gets a span id", async () => {
  const input = "-7b3f9c2ae41d4f889b2a1c0d5e6f7a8-b";
  assert.equal(await traceIdOf(input), "7b3f9c2ae41d4f889b2a1c0d5e6f7a8b");
  assert.match(await spanIdOf(input), /^[0-9a-f]{16}$/);
});

test("uuidOf() formats a trace id as a lowercase UUID, padded with zeros", () => {
  assert.equal(uuidOf("7b3f9c2ae41d4f889b2a1c0d5e6f7a8b"), "7b3f9c2a-e41d-4f88-9b2a-1c0d5e6f7a8b");
  assert.equal(uuidOf("AB"), "00000000-0000-0000-0000-0000000000ab");
});

const TRACEPARENT_CASES = [
  {
    what: "a header of version 00",
    text: "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
    isValid: true,
  },
  {
    what: "one space on each side",
    text: " 00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01 ",
    isValid: true,
  },
  {
    what: "two leading spaces",
    text: "  00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
    isValid: false,
  },
  {
    what: "an extra field in version 01",
    text: "01-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-more",
    isValid: true,
  },
  {
    what: "an extra field in version 00",
    text: "00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01-more",
    isValid: false,
  },
  {
    what: "version ff",
    text: "ff-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-01",
    isValid: false,
  },
  {
    what: "uppercase digits",
    text: "00-4BF92F3577B34DA6A3CE929D0E0E4736-00f067aa0ba902b7-01",
    isValid: false,
  },
  {
    what: "a trace id of all zeros",
    text: "00-00000000000000000000000000000000-00f067aa0ba902b7-01",
    isValid: false,
  },
  {
    what: "a span id of all zeros",
    text: "00-4bf92f3577b34da6a3ce929d0e0e4736-0000000000000000-01",
    isValid: false,
  },
  { what: "an empty header", text: "", isValid: false },
  { what: "a missing header", text: null, isValid: false },
];

for (const { what, text, isValid } of TRACEPARENT_CASES) {
  test(`parseTraceparent() ${isValid ? "accepts" : "returns null for"} ${what}`, () => {
    assert.equal(parseTraceparent(text) !== null, isValid);
  });
}

const VALID_IDS = { traceId: "4bf92f3577b34da6a3ce929d0e0e4736", spanId: "00f067aa0ba902b7" };

test("injectTraceparent() writes the trace flags, and a tracestate only if it is not empty", () => {
  const headers: Record<string, string> = {};
  const state = createTraceState();
  injectTraceparent(headers, { ...VALID_IDS, traceFlags: 3, traceState: state });
  assert.deepEqual({ ...headers }, {
    traceparent: `00-${VALID_IDS.traceId}-${VALID_IDS.spanId}-03`,
  });
  injectTraceparent(headers, { ...VALID_IDS, traceFlags: 1, traceState: state.set("a", "1") });
  assert.equal(headers["tracestate"], "a=1");
});

test("injectTraceparent() writes nothing for a span id of all zeros", () => {
  const headers: Record<string, string> = {};
  injectTraceparent(headers, { ...VALID_IDS, spanId: "0".repeat(16), traceFlags: 1 });
  assert.deepEqual(headers, {});
});

test("publish() and wrapHandler() trace an envelope from producer to handler without a client", async () => {
  await withTracedClient(async ({ span }) => {
    const tracer = trace.getTracer("app");
    const headers: Record<string, string> = {};
    const envelope = await publish(tracer, URN, { a: 1 }, (outgoing) => {
      assert.match(headers["traceparent"] ?? "", /^00-/);
      return outgoing;
    }, { headers, queue: "q", traceId: "ignored" });
    const sent = span(`publish ${URN}`);
    assert.equal(envelope.trace_id, uuidOf(sent.spanContext().traceId));
    assert.equal(sent.attributes["messaging.message.id"], envelope.meta.id);

    // The handler runs in a child of the span that the headers name.
    let activeSpanId: string | undefined;
    const handler = wrapHandler(
      tracer,
      () => void (activeSpanId = trace.getActiveSpan()?.spanContext().spanId),
      () => headers,
    );
    await handler(envelope);
    const handled = span(`process ${URN}`);
    assert.equal(handled.parentSpanContext?.spanId, sent.spanContext().spanId);
    assert.equal(activeSpanId, handled.spanContext().spanId);
    assert.equal(handled.attributes["messaging.destination.name"], "q");
    const parent = trace.getSpanContext(remoteParentFromHeaders(headers));
    assert.equal(parent?.spanId, sent.spanContext().spanId);

    // A handler's error is rethrown, and marks its span as failed.
    const failing = wrapHandler(tracer, () => Promise.reject(new Error("x")), headers);
    await assert.rejects(failing({ ...envelope, job: "urn:failing" }), /x/);
    assert.equal(span("process urn:failing").status.code, SpanStatusCode.ERROR);
  });
});
