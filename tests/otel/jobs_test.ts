/**
 * Tests the spans of a _parent_ job and its _parts_, the jobs that it waits for.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { Jobs } from "@bq/core/jobs";
import { drain } from "@bq/core/testing";
import { SpanKind, SpanStatusCode } from "@opentelemetry/api";
import { test } from "../fixtures/harness.ts";
import { URN, withTracedClient } from "./traced.ts";

const PART = { message: "urn:babel:orders:line", data: {} };
const PARTS = [PART, PART];

for (
  // A parent that creates its parts is delivered twice.
  const { source, options, deliveries } of [
    { source: "creates", options: {}, deliveries: 2 + PARTS.length },
    { source: "is published with", options: { after: PARTS }, deliveries: 1 + PARTS.length },
  ]
) {
  test(`a job and the parts that it ${source} share one trace, without an error`, () =>
    withTracedClient(
      async ({ bq, spans }) => {
        const jobs = new Jobs(bq).handle(PART.message, () => {});
        jobs.handle(URN, () => "joined", { after: () => PARTS });
        const id = await jobs.publish(URN, {}, options);
        await drain(bq, { untilEmpty: true });
        assert.equal(await jobs.result(id), "joined");
        assert.equal(spans().filter(({ kind }) => kind === SpanKind.CONSUMER).length, deliveries);
        assert.equal(new Set(spans().map((span) => span.spanContext().traceId)).size, 1);
        assert.deepEqual(spans().filter(({ status }) => status.code === SpanStatusCode.ERROR), []);
      },
      {},
      { companion: true },
    ));
}
