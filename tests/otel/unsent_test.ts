/**
 * Tests the span of an _unsent_ publish (`otel/plugin.ts`), which needs no message because its job
 * already exists. `background_test.ts` tests the unsent ticks of a schedule.
 *
 * @module
 * @level short
 */

import assert from "node:assert/strict";
import { SpanKind, trace } from "@opentelemetry/api";
import { Jobs } from "@bq/core/jobs";
import { test } from "../fixtures/harness.ts";
import { URN, withTracedClient } from "./traced.ts";

for (
  const { where, hasParent, result, marks } of [
    { where: "inside", hasParent: true, result: "ends a marked span", marks: [undefined, true] },
    { where: "outside", hasParent: false, result: "exports no span", marks: [undefined] },
  ]
) {
  test(`publishing an existing job ${where} a request's span ${result}`, () =>
    withTracedClient(
      async ({ bq, spans }) => {
        const jobs = new Jobs(bq);
        const publishTwice = async (): Promise<void> => {
          await jobs.publish(URN, {}, { messageId: "invoice-7" });
          await jobs.publish(URN, {}, { messageId: "invoice-7" });
        };
        if (hasParent) await trace.getTracer("test").startActiveSpan("request", publishTwice);
        else await publishTwice();

        const sends = spans().filter(({ kind }) => kind === SpanKind.PRODUCER);
        assert.deepEqual(
          sends.map(({ attributes }) => attributes["messaging.babelqueue.unsent"]),
          marks,
        );
      },
      {},
      { companion: true },
    ));
}
