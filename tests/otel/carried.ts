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
 * Publishes a message with baggage and a tracestate, fails it twice so that it is dead-lettered,
 * and handles it on the dead-letter queue. Asserts that all three deliveries continue its trace.
 *
 * @param transport The transport, which is closed afterwards.
 * @param queue A queue that no other test uses.
 * @param carriesHeaders True if the transport carries headers. Otherwise the baggage and tracestate
 *   are lost, and the trace continues through the envelope's `trace_id`. Contract: C253.
 */
export async function assertCarried(
  transport: Transport,
  queue: string,
  carriesHeaders: boolean,
): Promise<void> {
  await withTracedClient(
    async ({ bq, spansNamed, span }) => {
      const seen: unknown[] = [];
      const failUntilDeadLettered = (_: unknown, ctx: HandlerContext): void => {
        const tracestate = trace.getActiveSpan()?.spanContext().traceState?.serialize();
        seen.push({ queue: ctx.queue, baggage: context.active().getValue(BAGGAGE), tracestate });
        if (ctx.queue === queue) throw new Error("not yet");
      };
      bq.handle(URN, failUntilDeadLettered, { queue });
      // The dead letter keeps its attempt count, and on some brokers a message that has exceeded
      // `maxAttempts` is given up.
      bq.handle(URN, failUntilDeadLettered, { queue: `${queue}.dlq`, maxAttempts: 10 });
      const callerSpan = {
        traceId: "0af7651916cd43dd8448eb211c80319c",
        spanId: "b7ad6b7169203331",
        traceFlags: TraceFlags.SAMPLED,
        traceState: createTraceState("vendor=1"),
      };
      const callerContext = trace.setSpanContext(context.active(), callerSpan).setValue(
        BAGGAGE,
        "tenant=7",
      );
      await context.with(callerContext, () => bq.publish(URN, { order_id: 1042 }));
      for (const name of [queue, queue, `${queue}.dlq`]) {
        await bq.consume({ queue: name, waitMs: 10_000, maxMessages: 1 });
      }
      const carried = carriesHeaders
        ? { baggage: "tenant=7", tracestate: "vendor=1" }
        : { baggage: undefined, tracestate: undefined };
      assert.deepEqual(seen, [
        { queue, ...carried },
        { queue, ...carried },
        { queue: `${queue}.dlq`, ...carried },
      ]);
      const sent = span(`publish ${URN}`).spanContext();
      assert.equal(sent.traceId, callerSpan.traceId);
      const parentId = carriesHeaders ? sent.spanId : await spanIdOf(uuidOf(sent.traceId));
      assert.deepEqual(
        spansNamed(`process ${URN}`).map((handled) => ({
          traceId: handled.spanContext().traceId,
          parentId: handled.parentSpanContext?.spanId,
        })),
        Array(3).fill({ traceId: sent.traceId, parentId }),
      );
    },
    {},
    { transport, queue, maxAttempts: 2, onEvent: () => {} },
  );
}
