/**
 * The metrics and their instruments.
 *
 * @module
 */

import type { Clock } from "../core/clock.ts";
import { codeOf } from "../core/thrown.ts";
import type { HandlerContext } from "../runtime/api/context.ts";
import type { BabelQueueEvent } from "../runtime/api/events.ts";
import { forWorker } from "../runtime/delivery/outage.ts";
import type { PublishContext } from "../runtime/api/plugin.ts";
import type { Attributes, Counter, Meter } from "./api.ts";
import { isDeferred } from "./functions.ts";
import { outboxInstruments } from "./outbox_metrics.ts";
import { Labels } from "./labels.ts";
import { type Conventions, factsOfMeta } from "./conventions.ts";

/** Boundaries that the semantic conventions name for durations in seconds. */
const SECONDS = [0.005, 0.01, 0.025, 0.05, 0.075, 0.1, 0.25, 0.5, 0.75, 1, 2.5, 5, 7.5, 10];
/** A handler may run for hours. */
const HANDLER_SECONDS = [...SECONDS, 30, 60, 120, 300, 600, 1_800, 3_600, 10_800, 28_800, 86_400];
/** A message may wait for hours. */
const LAG_SECONDS = [...SECONDS, 30, 60, 300, 900, 3_600, 14_400, 86_400];

/** Maximum number of URNs, and of queues of publishes, with a series of their own. */
const MAX_NAMES = 1_000;
const MAX_ERROR_TYPES = 100;

/** Measures one client. */
export interface Instruments {
  /** Measures a publish. */
  measurePublish(message: PublishContext, send: () => Promise<string>): Promise<string>;
  /** Measures a handler. */
  measureHandler(ctx: HandlerContext, clock: Clock, work: () => Promise<void>): Promise<void>;
  /** Counts what an event says. */
  count(event: BabelQueueEvent): void;
}

/** The events that are counted, with the name and the description of each counter. */
function countedEvents(
  { table }: Conventions,
): [BabelQueueEvent["type"], string | undefined, string][] {
  return [
    [
      "deferred",
      "messaging.babelqueue.deferred",
      "Deliveries that were deferred without a failure",
    ],
    ["retried", table.retried, "Deliveries that failed and are delivered again"],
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

/**
 * Makes the instruments of a client.
 *
 * @param meter Makes each.
 * @param conventions The names.
 * @returns The instruments.
 */
export function instrumentsOf(meter: Meter, conventions: Conventions): Instruments {
  const sent = meter.createCounter("messaging.client.sent.messages", {
    description: "Messages that a publish sent or failed to send",
    unit: "{message}",
  });
  const consumed = meter.createCounter("messaging.client.consumed.messages", {
    description: "Deliveries given to a handler",
    unit: "{message}",
  });
  const duration = meter.createHistogram("messaging.process.duration", {
    description: "Time that a handler took",
    unit: "s",
    advice: { explicitBucketBoundaries: HANDLER_SECONDS },
  });
  const inFlight = meter.createUpDownCounter("messaging.babelqueue.in_flight", {
    description: "Running handlers",
    unit: "{message}",
  });
  const lag = meter.createHistogram("messaging.babelqueue.lag", {
    description: "Age of a message at its first delivery",
    unit: "s",
    advice: { explicitBucketBoundaries: LAG_SECONDS },
  });
  const { table } = conventions;
  const counter = (name: string | undefined, description: string): Counter | undefined =>
    name === undefined ? undefined : meter.createCounter(name, { description, unit: "{message}" });
  const redeliveries = counter(table.redeliveries, "Deliveries after a failed attempt");
  const counters = new Map(
    countedEvents(conventions).map((
      [type, name, description],
    ) => [type, counter(name, description)]),
  );
  const [published, handled] = [new Labels(MAX_NAMES), new Labels(MAX_NAMES)];
  const [targets, errors] = [new Labels(MAX_NAMES), new Labels(MAX_ERROR_TYPES)];
  const origins = new Labels(MAX_NAMES);
  const typeOf = (error: unknown): string => errors.add(conventions.errorType(error));
  /** Most clients have no outbox, and need no instruments for one. */
  let outbox: ((event: BabelQueueEvent) => void) | undefined;
  return {
    async measurePublish(message, send) {
      const [urn, queue] = [published.add(message.urn), targets.add(message.queue)];
      const attributes = conventions.labels("send", { urn, queue, destination: queue });
      try {
        const id = await send();
        if (!message.unsent) sent.add(1, attributes);
        return id;
      } catch (error) {
        sent.add(1, { ...attributes, "error.type": typeOf(error) });
        throw error;
      }
    },
    async measureHandler(ctx, clock, work) {
      const { queue } = ctx;
      // A producer chooses `meta.queue`, so its values are bounded too.
      const named = factsOfMeta(ctx.envelope.meta).destination;
      const destination = named === queue ? queue : origins.add(named);
      const attributes = conventions.labels("process", {
        urn: handled.add(ctx.urn),
        queue,
        destination,
      });
      const startedMs = clock.elapsed();
      const createdAtMs: unknown = ctx.attempt === 1 ? ctx.envelope.meta["created_at"] : undefined;
      const ageMs = typeof createdAtMs === "number" ? clock.now() - createdAtMs : undefined;
      consumed.add(1, attributes);
      if (ctx.attempt > 1) redeliveries?.add(1, attributes);
      inFlight.add(1, attributes);
      let failed: Attributes = {};
      let runsAgain = false;
      try {
        await work();
      } catch (error) {
        runsAgain = isDeferred(error) || codeOf(forWorker(error)) === "dependency";
        if (!isDeferred(error)) failed = { "error.type": typeOf(error) };
        throw error;
      } finally {
        inFlight.add(-1, attributes);
        // After a deferral or a failed dependency, the message runs again as a first attempt.
        if (ageMs !== undefined && !runsAgain) lag.record(Math.max(0, ageMs) / 1_000, attributes);
        duration.record((clock.elapsed() - startedMs) / 1_000, { ...attributes, ...failed });
      }
    },
    count(event) {
      if ("table" in event) (outbox ??= outboxInstruments(meter, conventions.system))(event);
      // Only a URN with a handler fails. Any other URN is a producer's choice, and has no series.
      if (event.type === "failed") handled.add(event.urn);
      const counter = counters.get(event.type);
      if (counter === undefined || !("urn" in event)) return;
      const { type, queue } = event;
      const facts = { urn: handled.of(event.urn), queue, destination: queue };
      const attributes = conventions.labels(table.settle, facts);
      if ("reason" in event && (type !== "deadLettered" || table.hasDeadLetterReason)) {
        attributes["messaging.babelqueue.reason"] = event.reason;
      }
      counter.add(1, attributes);
    },
  };
}
