/**
 * Adds the extra spans of the option `detail: "all"` by wrapping a transport's subscription. Each
 * receive that returns messages or fails gets a span. So does each _settlement_: the
 * acknowledgement, retry, requeue or dead-lettering of a delivery.
 *
 * @module
 */

import { systemClock } from "../core/clock.ts";
import { HEADER_TRACEPARENT } from "../core/headers.ts";
import { asError } from "../core/thrown.ts";
import { deliveryOf, type HandlerContext } from "../runtime/api/context.ts";
import type { Delivery, SettleResult, Subscription } from "../transports/kit/transport.ts";
import {
  type Attributes,
  type Span,
  type SpanContext,
  type Tracer,
  withRemoteSpan,
} from "./api.ts";
import { parseTraceparent } from "./traceparent.ts";
import { ROOT_CONTEXT } from "../internal/util/trace_context.ts";
import { recordFailure } from "./functions.ts";
import type { Conventions } from "./conventions.ts";

const CLIENT_SPAN_KIND = 2;

/** Remembers each delivery's handler span, which becomes the parent of its settlement span. */
export class HandlerSpans {
  readonly #spans: WeakMap<Delivery, SpanContext> = new WeakMap();

  record(ctx: HandlerContext, span: Span): void {
    const delivery = deliveryOf(ctx);
    if (delivery !== undefined) this.#spans.set(delivery, span.spanContext());
  }

  /** Returns the handler's span or, if no handler ran, the span in the `traceparent` header. */
  parentFor(delivery: Delivery): SpanContext | null {
    return this.#spans.get(delivery) ?? parseTraceparent(delivery.headers[HEADER_TRACEPARENT]);
  }
}

/**
 * Wraps a subscription so that its receives and settlements are traced.
 *
 * @param currentTracer Returns the tracer, or `undefined` while no provider is registered.
 */
export function withSubscriptionSpans(
  conventions: Conventions,
  subscription: Subscription,
  queue: string,
  handlerSpans: HandlerSpans,
  currentTracer: () => Tracer | undefined,
): Subscription {
  const { extend } = subscription;
  return {
    // A getter, because a transport may change this value while it runs.
    get maxConcurrentReceives() {
      return subscription.maxConcurrentReceives;
    },
    receiveBatchSize: subscription.receiveBatchSize,
    receive(max, waitMs) {
      const startedMs = systemClock.now();
      const pendingReceive = subscription.receive(max, waitMs);
      const onReceiveFinished = (deliveries: readonly Delivery[], error?: unknown): void => {
        const tracer = currentTracer();
        if (tracer !== undefined && (deliveries.length > 0 || error !== undefined)) {
          recordReceiveSpan(conventions, tracer, queue, startedMs, deliveries, error);
        }
      };
      pendingReceive.then(onReceiveFinished, (error) => onReceiveFinished([], asError(error)));
      return pendingReceive;
    },
    settle(batch) {
      const tracer = currentTracer();
      if (tracer === undefined) return subscription.settle(batch);
      const settleSpans = batch.map(({ delivery, settlement }) => {
        const attributes = commonAttributes(conventions, "settle", queue);
        attributes["messaging.babelqueue.settlement"] = settlement.kind;
        const parentSpan = handlerSpans.parentFor(delivery);
        const context = parentSpan === null
          ? ROOT_CONTEXT
          : withRemoteSpan(ROOT_CONTEXT, parentSpan);
        return tracer.startSpan(`settle ${queue}`, { kind: CLIENT_SPAN_KIND, attributes }, context);
      });
      let results: readonly Promise<SettleResult>[];
      try {
        results = subscription.settle(batch);
      } catch (error) {
        for (const span of settleSpans) endSpan(conventions, span, error);
        throw error;
      }
      settleSpans.forEach((span, index) => {
        results[index]!.then((result) => {
          span.setAttribute("messaging.babelqueue.settle_result", result);
          span.end();
        }, (error) => endSpan(conventions, span, error));
      });
      return results;
    },
    ...(extend && { extend: extend.bind(subscription) }),
    close: (options) => subscription.close(options),
  };
}

/**
 * Records a finished receive as a span that links to the messages' producer spans. The span is
 * created afterwards and backdated, because a receive that returns nothing should have no span.
 */
function recordReceiveSpan(
  conventions: Conventions,
  tracer: Tracer,
  queue: string,
  startTime: number,
  deliveries: readonly Delivery[],
  error: unknown,
): void {
  const attributes = commonAttributes(conventions, "receive", queue);
  attributes["messaging.batch.message_count"] = deliveries.length;
  const links = deliveries.flatMap(({ headers }) => {
    const context = parseTraceparent(headers[HEADER_TRACEPARENT]);
    return context === null ? [] : [{ context }];
  });
  const options = { kind: CLIENT_SPAN_KIND, attributes, links, startTime };
  endSpan(conventions, tracer.startSpan(`receive ${queue}`, options, ROOT_CONTEXT), error);
}

function commonAttributes({ system }: Conventions, operation: string, queue: string): Attributes {
  return {
    "messaging.system": system,
    "messaging.operation.name": operation,
    "messaging.operation.type": operation,
    "messaging.destination.name": queue,
    "messaging.babelqueue.queue": queue,
  };
}

function endSpan(conventions: Conventions, span: Span, error?: unknown): void {
  if (error !== undefined) recordFailure(conventions, span, error);
  span.end();
}
