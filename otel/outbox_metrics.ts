/**
 * Turns the events of an outbox relay into metrics for the `otel` plugin.
 *
 * @module
 */

import type { BabelQueueEvent } from "../runtime/api/events.ts";
import type { Attributes, Meter } from "./api.ts";

/** An instrument that reports the last recorded value. */
interface Gauge {
  record(value: number, attributes?: Attributes): void;
}

/** `createGauge` exists since OpenTelemetry API 1.9. With an older API, gauges are skipped. */
interface GaugeMeter extends Meter {
  createGauge?(name: string, options?: { description?: string; unit?: string }): Gauge;
}

/**
 * Creates the outbox instruments, and returns a function that records an event to them. The
 * function ignores events that are not about an outbox.
 *
 * @param system The value of the attribute `messaging.system`.
 */
export function createOutboxRecorder(
  meter: Meter,
  system: string,
): (event: BabelQueueEvent) => void {
  const createCounter = (name: string, description: string) =>
    meter.createCounter(`messaging.babelqueue.outbox.${name}`, { description, unit: "{row}" });
  const createGauge = (name: string, description: string, unit: string) =>
    (meter as GaugeMeter).createGauge?.(`messaging.babelqueue.outbox.${name}`, {
      description,
      unit,
    });
  const publishedCounter = createCounter("published", "Outbox rows published");
  const failedCounter = createCounter(
    "failed",
    "Outbox row publishes that were rejected or had an unknown outcome",
  );
  // A row is _parked_ when the relay has given up on publishing it.
  const parkedCounter = createCounter(
    "parked",
    "Outbox rows that were parked and are no longer retried",
  );
  const pendingGauge = createGauge("pending", "Pending outbox rows", "{row}");
  const parkedGauge = createGauge("parked_rows", "Parked outbox rows", "{row}");
  const oldestAgeGauge = createGauge(
    "oldest_age",
    "How long the oldest outbox row has waited",
    "s",
  );
  return (event) => {
    if (!("table" in event)) return;
    const attributes = {
      "messaging.system": system,
      "messaging.babelqueue.outbox": event.table,
    };
    if (event.type === "outboxPublished") publishedCounter.add(event.count, attributes);
    else if (event.type === "outboxParked") parkedCounter.add(1, attributes);
    else if (event.type === "outboxFailed") {
      failedCounter.add(1, { ...attributes, "messaging.babelqueue.uncertain": event.uncertain });
    } else if (event.type === "outboxBacklog") {
      pendingGauge?.record(event.pending, attributes);
      parkedGauge?.record(event.parked, attributes);
      oldestAgeGauge?.record(event.oldestMs / 1_000, attributes);
    }
  };
}
