/**
 * The metrics that the `otel` plugin records for publishes, handlers and client events.
 *
 * @module
 */

import type { Clock } from "../core/clock.ts";
import { codeOf } from "../core/thrown.ts";
import type { HandlerContext } from "../runtime/api/context.ts";
import type { BabelQueueEvent } from "../runtime/api/events.ts";
import { toDependencyError } from "../runtime/delivery/outage.ts";
import type { PublishContext } from "../runtime/api/plugin.ts";
import type { Attributes, Counter, Meter } from "./api.ts";
import { isDeferred } from "./functions.ts";
import { createOutboxRecorder } from "./outbox_metrics.ts";
import { CardinalityLimiter } from "./labels.ts";
import { type Conventions, factsOfMeta } from "./conventions.ts";

/** The histogram buckets that OpenTelemetry's semantic conventions advise for durations. */
const BUCKETS_SECONDS = [0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10];
/** A handler may run for hours. */
const HANDLER_BUCKETS_SECONDS = [
  ...BUCKETS_SECONDS,
  30,
  60,
  120,
  300,
  600,
  1_800,
  3_600,
  10_800,
  28_800,
  86_400,
];
/** A message may wait for hours. */
const LAG_BUCKETS_SECONDS = [...BUCKETS_SECONDS, 30, 60, 300, 900, 3_600, 14_400, 86_400];

/**
 * Maximum number of values that get their own time series. URNs, queues published to and
 * `meta.queue` values are each limited separately. The queues that a worker consumes are unlimited.
 */
const MAX_DISTINCT_NAMES = 1_000;
const MAX_ERROR_TYPES = 100;

export interface Instruments {
  /** Calls `send`, and counts the message as sent or failed, unless it proves to be `unsent`. */
  measurePublish(message: PublishContext, send: () => Promise<string>): Promise<string>;
  /** Calls `work`, and records the delivery, the message's age (lag) and the handler's duration. */
  measureHandler(ctx: HandlerContext, clock: Clock, work: () => Promise<void>): Promise<void>;
  recordEvent(event: BabelQueueEvent): void;
}

/** Lists `[event type, counter name, description]`. A counter without a name is not created. */
function countedEvents(
  { table }: Conventions,
): [BabelQueueEvent["type"], string | undefined, string][] {
  return [
    [
      "deferred",
      "messaging.babelqueue.deferred",
      "Deliveries that were deferred without a failure",
    ],
    ["retried", table.retried, "Deliveries that failed and will be retried"],
    ["deadLettered", table.deadLettered, "Messages put on a dead-letter queue"],
    [
      "dropped",
      "messaging.babelqueue.dropped",
      "Messages acknowledged without having been handled",
    ],
    [
      "leaseLost",
      "messaging.babelqueue.lease_lost",
      "Leases that ended before the message was settled",
    ],
  ];
}

export function createInstruments(meter: Meter, conventions: Conventions): Instruments {
  const sentCounter = meter.createCounter("messaging.client.sent.messages", {
    description: "Messages published, including failed publishes",
    unit: "{message}",
  });
  const consumedCounter = meter.createCounter("messaging.client.consumed.messages", {
    description: "Deliveries given to a handler",
    unit: "{message}",
  });
  const durationHistogram = meter.createHistogram("messaging.process.duration", {
    description: "Handler duration",
    unit: "s",
    advice: { explicitBucketBoundaries: HANDLER_BUCKETS_SECONDS },
  });
  const inFlightCounter = meter.createUpDownCounter("messaging.babelqueue.in_flight", {
    description: "Running handlers",
    unit: "{message}",
  });
  const lagHistogram = meter.createHistogram("messaging.babelqueue.lag", {
    description: "Age of a message at its first delivery",
    unit: "s",
    advice: { explicitBucketBoundaries: LAG_BUCKETS_SECONDS },
  });
  const { table } = conventions;
  const counterIfNamed = (name: string | undefined, description: string): Counter | undefined =>
    name === undefined ? undefined : meter.createCounter(name, { description, unit: "{message}" });
  const redeliveryCounter = counterIfNamed(table.redeliveries, "Deliveries after a failed attempt");
  const countersByEvent = new Map(
    countedEvents(conventions).map((
      [type, name, description],
    ) => [type, counterIfNamed(name, description)]),
  );
  const publishedUrns = new CardinalityLimiter(MAX_DISTINCT_NAMES);
  const handledUrns = new CardinalityLimiter(MAX_DISTINCT_NAMES);
  const publishQueues = new CardinalityLimiter(MAX_DISTINCT_NAMES);
  const errorTypes = new CardinalityLimiter(MAX_ERROR_TYPES);
  const metaQueues = new CardinalityLimiter(MAX_DISTINCT_NAMES);
  const errorTypeLabel = (error: unknown): string =>
    errorTypes.register(conventions.errorType(error));
  // Created at the first outbox event, because most clients have no outbox.
  let recordOutboxEvent: ((event: BabelQueueEvent) => void) | undefined;
  return {
    async measurePublish(message, send) {
      const urn = publishedUrns.register(message.urn);
      const queue = publishQueues.register(message.queue);
      const attributes = conventions.labels("send", { urn, queue, destination: queue });
      try {
        const id = await send();
        if (!message.unsent) sentCounter.add(1, attributes);
        return id;
      } catch (error) {
        sentCounter.add(1, { ...attributes, "error.type": errorTypeLabel(error) });
        throw error;
      }
    },
    async measureHandler(ctx, clock, work) {
      const { queue } = ctx;
      // Any producer can put anything in `meta.queue`, so limit its cardinality too.
      const metaQueue = factsOfMeta(ctx.envelope.meta).destination;
      const destination = metaQueue === queue ? queue : metaQueues.register(metaQueue);
      const attributes = conventions.labels("process", {
        urn: handledUrns.register(ctx.urn),
        queue,
        destination,
      });
      const startedMs = clock.elapsed();
      const createdAtMs: unknown = ctx.attempt === 1 ? ctx.envelope.meta["created_at"] : undefined;
      const ageMs = typeof createdAtMs === "number" ? clock.now() - createdAtMs : undefined;
      consumedCounter.add(1, attributes);
      if (ctx.attempt > 1) redeliveryCounter?.add(1, attributes);
      inFlightCounter.add(1, attributes);
      let errorAttributes: Attributes = {};
      let willRepeatAttempt = false;
      try {
        await work();
      } catch (error) {
        willRepeatAttempt = isDeferred(error) || codeOf(toDependencyError(error)) === "dependency";
        if (!isDeferred(error)) errorAttributes = { "error.type": errorTypeLabel(error) };
        throw error;
      } finally {
        inFlightCounter.add(-1, attributes);
        // After a deferral or a dependency's outage, the message runs again as its first attempt.
        // Skip the lag in that case, so that it is not recorded twice.
        if (ageMs !== undefined && !willRepeatAttempt) {
          lagHistogram.record(Math.max(0, ageMs) / 1_000, attributes);
        }
        durationHistogram.record((clock.elapsed() - startedMs) / 1_000, {
          ...attributes,
          ...errorAttributes,
        });
      }
    },
    recordEvent(event) {
      // Only outbox events have a `table`.
      if ("table" in event) {
        recordOutboxEvent ??= createOutboxRecorder(meter, conventions.system);
        recordOutboxEvent(event);
      }
      // Only a URN that has a handler can fail, so failed URNs are few enough to register. Other
      // events may name any URN that a producer chose, and must not create a time series for it.
      if (event.type === "failed") handledUrns.register(event.urn);
      const counter = countersByEvent.get(event.type);
      if (counter === undefined || !("urn" in event)) return;
      const { type, queue } = event;
      const facts = { urn: handledUrns.labelFor(event.urn), queue, destination: queue };
      const attributes = conventions.labels(table.settle, facts);
      if ("reason" in event && (type !== "deadLettered" || table.hasDeadLetterReason)) {
        attributes["messaging.babelqueue.reason"] = event.reason;
      }
      counter.add(1, attributes);
    },
  };
}
