/**
 * Checks the conformance section `span-shape` against `otel/plugin.ts` and `otel/functions.ts`.
 *
 * @module
 */

import assert from "node:assert/strict";
import { SpanKind, SpanStatusCode, trace } from "@opentelemetry/api";
import type { ReadableSpan } from "@opentelemetry/sdk-trace";
import { publish } from "@bq/core/otel";
import { type JsonRecord, list, member, record, string } from "../json.ts";
import type { CaseCheck } from "../run.ts";
import {
  handleOne,
  otelOptionsOf,
  publishOne,
  withClientOf,
  withErrorTypeApart,
  withProduced,
} from "./otel_scenario.ts";

/** A publish or a handler creates one span, with exactly the expected shape. Contract: C238, C239. */
export const checkSpanShape: CaseCheck = ({ value }) =>
  withClientOf(value, async (traced, transport) => {
    assert.equal(value["mode"], "span", `unknown mode '${value["mode"]}'`);
    const operation = string(value, "operation");
    assert.ok(["send", "process"].includes(operation), `unknown operation '${operation}'`);
    let produced: unknown;
    if (operation === "process") await handleOne(value, traced, transport);
    else if (member(value, "envelope_built") === false) await publishInvalidData(value);
    else produced = await publishOne(value, traced, transport);
    const spans = traced.spans();
    assert.equal(spans.length, 1, `the spans are ${spans.map(({ name }) => name)}`);
    assertShape(spans[0]!, withProduced(record(value, "expect"), produced), value);
  });

/** Uses the contract's function `publish`, because a client encodes before its plugins run. */
async function publishInvalidData(value: JsonRecord): Promise<void> {
  const options = { ...otelOptionsOf(value), queue: string(value, "queue") };
  const send = (): never => assert.fail("an envelope was built");
  await assert.rejects(
    publish(trace.getTracer("conformance"), string(value, "urn"), [], send, options),
    { name: "BabelQueueError" },
  );
}

function assertShape(span: ReadableSpan, expected: JsonRecord, value: JsonRecord): void {
  const { span_name, span_name_one_of = [span_name], optional_attributes: _, ...shape } = expected;
  assert.ok(
    Array.isArray(span_name_one_of) && span_name_one_of.includes(span.name),
    `the span's name is '${span.name}', not one of '${span_name_one_of}'`,
  );
  const attributes = { ...span.attributes };
  for (const name of list(expected, "optional_attributes")) {
    assert.equal(name, "messaging.destination.name", `unknown optional attribute '${name}'`);
    assert.equal(attributes[name] ?? value["queue"], value["queue"]);
    delete attributes[name];
  }
  assert.deepEqual({
    span_kind: SpanKind[span.kind],
    status: SpanStatusCode[span.status.code].toLowerCase(),
    ...withErrorTypeApart(attributes),
  }, shape);
}
