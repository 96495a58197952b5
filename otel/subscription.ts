/**
 * Spans of `detail: "all"`: one around each receive that returns messages or fails, and one around
 * each settle.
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
import { ROOT } from "../internal/util/trace_context.ts";
import { recordFailure } from "./functions.ts";
import type { Conventions } from "./conventions.ts";

const CLIENT = 2;

/** The spans in which deliveries were handled, so that a settle is the child of its own. */
export class ProcessSpans {
  readonly #spans: WeakMap<Delivery, SpanContext> = new WeakMap();

  /** Remembers the span of a handler. */
  started(ctx: HandlerContext, span: Span): void {
    const delivery = deliveryOf(ctx);
    if (delivery !== undefined) this.#spans.set(delivery, span.spanContext());
  }

  /** The span of a delivery's handler; where none ran, the one that its headers name. */
  of(delivery: Delivery): SpanContext | null {
    return this.#spans.get(delivery) ?? parseTraceparent(delivery.headers[HEADER_TRACEPARENT]);
  }
}

/**
 * Puts spans around the receives and settles of a subscription.
 *
 * @param conventions The names.
 * @param subscription The subscription.
 * @param queue Its queue.
 * @param spans The spans of handlers.
 * @param tracerNow The tracer; undefined while there is none.
 * @returns The subscription with spans.
 */
export function withSubscriptionSpans(
  conventions: Conventions,
  subscription: Subscription,
  queue: string,
  spans: ProcessSpans,
  tracerNow: () => Tracer | undefined,
): Subscription {
  const { extend } = subscription;
  return {
    // A transport may change it while it runs.
    get maxConcurrentReceives() {
      return subscription.maxConcurrentReceives;
    },
    receiveBatchSize: subscription.receiveBatchSize,
    receive(max, waitMs) {
      const startedMs = systemClock.now();
      const answer = subscription.receive(max, waitMs);
      const ended = (deliveries: readonly Delivery[], error?: unknown): void => {
        const tracer = tracerNow();
        if (tracer !== undefined && (deliveries.length > 0 || error !== undefined)) {
          received(conventions, tracer, queue, startedMs, deliveries, error);
        }
      };
      answer.then(ended, (error) => ended([], asError(error)));
      return answer;
    },
    settle(batch) {
      const tracer = tracerNow();
      if (tracer === undefined) return subscription.settle(batch);
      const settles = batch.map(({ delivery, settlement }) => {
        const attributes = attributesOf(conventions, "settle", queue);
        attributes["messaging.babelqueue.settlement"] = settlement.kind;
        const parent = spans.of(delivery);
        const context = parent === null ? ROOT : withRemoteSpan(ROOT, parent);
        return tracer.startSpan(`settle ${queue}`, { kind: CLIENT, attributes }, context);
      });
      let answers: readonly Promise<SettleResult>[];
      try {
        answers = subscription.settle(batch);
      } catch (error) {
        for (const span of settles) end(conventions, span, error);
        throw error;
      }
      settles.forEach((span, at) => {
        answers[at]!.then((result) => {
          span.setAttribute("messaging.babelqueue.settle_result", result);
          span.end();
        }, (error) => end(conventions, span, error));
      });
      return answers;
    },
    ...(extend && { extend: extend.bind(subscription) }),
    close: (options) => subscription.close(options),
  };
}

/**
 * A span after the fact: a receive that returns nothing has none. It is linked to the spans that
 * sent the messages.
 */
function received(
  conventions: Conventions,
  tracer: Tracer,
  queue: string,
  startTime: number,
  deliveries: readonly Delivery[],
  error: unknown,
): void {
  const attributes = attributesOf(conventions, "receive", queue);
  attributes["messaging.batch.message_count"] = deliveries.length;
  const links = deliveries.flatMap(({ headers }) => {
    const context = parseTraceparent(headers[HEADER_TRACEPARENT]);
    return context === null ? [] : [{ context }];
  });
  const options = { kind: CLIENT, attributes, links, startTime };
  end(conventions, tracer.startSpan(`receive ${queue}`, options, ROOT), error);
}

function attributesOf({ system }: Conventions, operation: string, queue: string): Attributes {
  return {
    "messaging.system": system,
    "messaging.operation.name": operation,
    "messaging.operation.type": operation,
    "messaging.destination.name": queue,
    "messaging.babelqueue.queue": queue,
  };
}

/** Ends a span; with an error where there is one. */
function end(conventions: Conventions, span: Span, error?: unknown): void {
  if (error !== undefined) recordFailure(conventions, span, error);
  span.end();
}
