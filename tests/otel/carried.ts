/**
 * Checks that a transport carries a trace through retries and to the dead-letter queue. Contract:
 * C247, C253.
 *
 * @module
 */

import assert from "node:assert/strict";
import { context, createTraceState, trace, TraceFlags } from "@opentelemetry/api";
import type { HandlerContext } from "@bq/core";
import type { Transport } from "@bq/core/transport";
import { spanIdOf, uuidOf } from "../../otel/mod.ts";
import { BAGGAGE, URN, withTracedClient } from "./traced.ts";

/**
 * Publishes a message with baggage and a tracestate, fails it up to the dead-letter queue, and handles it there.
 *
 * @param transport The transport; it is closed.
 * @param queue A queue of the test's own.
 * @param headers True if the transport carries headers. Where it does not, the trace is kept by its
 * id. Contract: C253.
 */
export async function assertCarried(
  transport: Transport,
  queue: string,
  headers: boolean,
): Promise<void> {
  await withTracedClient(
    async ({ bq, spans, span }) => {
      const seen: unknown[] = [];
      const look = (_: unknown, ctx: HandlerContext): void => {
        const state = trace.getActiveSpan()?.spanContext().traceState?.serialize();
        seen.push([ctx.queue, context.active().getValue(BAGGAGE), state]);
        if (ctx.queue === queue) throw new Error("not yet");
      };
      bq.handle(URN, look, { queue });
      // The record counts on; some brokers give up a message that came too often.
      bq.handle(URN, look, { queue: `${queue}.dlq`, maxAttempts: 10 });
      const outer = {
        traceId: "0af7651916cd43dd8448eb211c80319c",
        spanId: "b7ad6b7169203331",
        traceFlags: TraceFlags.SAMPLED,
        traceState: createTraceState("vendor=1"),
      };
      const from = trace.setSpanContext(context.active(), outer).setValue(BAGGAGE, "tenant=7");
      await context.with(from, () => bq.publish(URN, { order_id: 1042 }));
      for (const name of [queue, queue, `${queue}.dlq`]) {
        await bq.consume({ queue: name, waitMs: 10_000, maxMessages: 1 });
      }
      const [baggage, state] = headers ? ["tenant=7", "vendor=1"] : [undefined, undefined];
      assert.deepEqual(seen, [
        [queue, baggage, state],
        [queue, baggage, state],
        [`${queue}.dlq`, baggage, state],
      ]);
      const sent = span(`publish ${URN}`).spanContext();
      assert.equal(sent.traceId, outer.traceId);
      const parent = headers ? sent.spanId : await spanIdOf(uuidOf(sent.traceId));
      const handled = spans().filter(({ name }) => name === `process ${URN}`);
      assert.deepEqual(
        handled.map((one) => [one.spanContext().traceId, one.parentSpanContext?.spanId]),
        Array(3).fill([sent.traceId, parent]),
      );
    },
    {},
    { transport, queue, maxAttempts: 2, onEvent: () => {} },
  );
}
