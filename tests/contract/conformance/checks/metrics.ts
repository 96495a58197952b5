/**
 * Checks the conformance section `metrics` against `otel/metrics.ts`.
 *
 * The library also records metrics of its own, whose names start with `messaging.babelqueue.`.
 * The comparison leaves those out. Contract: C239a, T6.
 *
 * @module
 */

import assert from "node:assert/strict";
import { metrics } from "@opentelemetry/api";
import { DataPointType } from "@opentelemetry/sdk-metrics";
import { otel } from "@bq/core/otel";
import type { DropReason } from "@bq/core/types";
import { bytes } from "../../../fixtures/bytes.ts";
import { type Traced, URN, withTracedClient } from "../../../otel/traced.ts";
import { POLICIES } from "../../decisions.ts";
import { memoryWithFailingSettles, memoryWithTraits, ONE_DELIVERY } from "../../fixture.ts";
import { type JsonRecord, list, member, record, string } from "../json.ts";
import type { CaseCheck } from "../run.ts";
import {
  handleOne,
  MAX_ATTEMPTS,
  otelOptionsOf,
  publishOne,
  withClientOf,
  withErrorTypeApart,
  withProduced,
} from "./otel_scenario.ts";

/** Runs the check that the case's `mode` selects. */
export const checkMetrics: CaseCheck = ({ value }) => {
  const mode = string(value, "mode");
  if (mode === "instrument") return checkInstrument(record(value, "expect"));
  if (mode === "dead_letter") {
    return record(value, "expect")["observer_called"] === true
      ? checkCountedDeadLetter(value)
      : checkUncountedDeadLetter(value);
  }
  assert.ok(mode === "publish" || mode === "consume", `unknown mode '${mode}'`);
  return withClientOf(value, async (traced, transport) => {
    if (member(value, "meter") === false) metrics.disable();
    const produced = await (mode === "publish" ? publishOne : handleOne)(value, traced, transport);
    await assertRecords(traced, withProduced(record(value, "expect"), produced));
  });
};

/**
 * The instrument has the expected type, unit and labels. To use every instrument, one message is
 * handled, a second fails its last attempt, and the publish of a third fails.
 */
function checkInstrument(expected: JsonRecord): Promise<void> {
  return withClientOf({}, async (traced, transport) => {
    traced.bq.handle(URN, (_, { attempt }) => {
      if (attempt > 1) throw new Error("boom");
    });
    await publishOne({ outcome: "ok" }, traced, transport);
    await traced.bq.consume(ONE_DELIVERY);
    const meta = { queue: "inbox", schema_version: 1 };
    const lastAttempt = {
      job: URN,
      trace_id: crypto.randomUUID(),
      data: {},
      meta,
      attempts: MAX_ATTEMPTS - 1,
    };
    await transport.publish(meta.queue, [{ body: bytes(JSON.stringify(lastAttempt)) }]);
    await traced.bq.consume(ONE_DELIVERY);
    await publishOne({ outcome: "error" }, traced, transport);

    const metric = (await traced.metrics()).get(string(expected, "metric"));
    assert.ok(metric !== undefined, "the metric was not recorded");
    const isCounter = metric.dataPointType === DataPointType.SUM && metric.isMonotonic;
    const isHistogram = metric.dataPointType === DataPointType.HISTOGRAM;
    assert.equal(isCounter ? "counter" : isHistogram && "histogram", expected["instrument"]);
    assert.equal(metric.descriptor.unit, expected["unit"]);
    const labels = record(expected, "attributes");
    const onSuccess = [...list(labels, "always"), ...list(labels, "when_destination_known")];
    const onFailure = [...onSuccess, ...list(labels, "on_failure")];
    assert.deepEqual(
      new Set(metric.dataPoints.map(({ attributes }) => Object.keys(attributes).sort().join())),
      new Set([onSuccess.sort().join(), onFailure.sort().join()]),
    );
    for (const { attributes } of metric.dataPoints) {
      assert.equal(attributes["messaging.operation.name"], expected["operation_name"]);
    }
  });
}

/** The suite's _observer_ is the plugin's `event` hook, which is given a `deadLettered` event. */
function checkCountedDeadLetter(value: JsonRecord): Promise<void> {
  const event = record(value, "event");
  const deadLetterQueue = string(event, "dead_letter_queue");
  // The suite has no reason for a native dead letter or a gated message.
  const reason = string(event, "reason") || (deadLetterQueue === "" ? "native" : "gated");
  return withClientOf(value, async (traced) => {
    otel(otelOptionsOf(value)).event?.({
      level: "warn",
      type: "deadLettered",
      reason: reason as DropReason | "native",
      deadLetterQueue,
      queue: string(event, "queue"),
      urn: URN,
      messageId: "",
      attempt: 1,
    });
    await assertRecords(traced, record(value, "expect"));
  });
}

/** For each trigger that completes no dead letter, the broker and the event that reports it. */
const UNCOUNTED_TRIGGERS = new Map([
  ["bq_dlq_write_failed", {
    broker: "redis legacy",
    isOn: true,
    fails: true,
    event: "settleFailed",
  }],
  ["native_dead_letter_failed", {
    broker: "service bus",
    isOn: false,
    fails: true,
    event: "gated",
  }],
  ["native_noop", { broker: "sqs", isOn: false, fails: false, event: "left" }],
  // A broker dead-letters on its own only what the worker has left to it.
  ["broker_autonomous", { broker: "sqs", isOn: false, fails: false, event: "left" }],
  ["dlq_disabled_dropped", { broker: "memory", isOn: false, fails: false, event: "dropped" }],
]);

/** A worker that receives a gated message, and completes no dead letter for it, counts none. */
function checkUncountedDeadLetter(value: JsonRecord): Promise<void> {
  const trigger = UNCOUNTED_TRIGGERS.get(string(value, "trigger"));
  assert.ok(trigger !== undefined, `unknown trigger '${value["trigger"]}'`);
  const inner = memoryWithFailingSettles(({ kind }) =>
    trigger.fails && kind.startsWith("deadLetter") ? new Error("refused") : undefined
  );
  const transport = memoryWithTraits({ schemaVersion: "2" }, POLICIES[trigger.broker], inner);
  const eventTypes: string[] = [];
  return withTracedClient(
    async (traced) => {
      await traced.bq.connect();
      await transport.publish("orders", [{ body: bytes("{}") }]);
      await traced.bq.consume(ONE_DELIVERY);
      assert.ok(
        eventTypes.includes(trigger.event) && !eventTypes.includes("deadLettered"),
        `the events are ${eventTypes}`,
      );
      await assertRecords(traced, record(value, "expect"));
    },
    otelOptionsOf(value),
    {
      transport,
      deadLetter: trigger.isOn || { queue: null },
      onEvent: ({ type }) => void eventTypes.push(type),
    },
  );
}

/** Asserts that the contract's metrics have exactly the expected data points, in any order. */
async function assertRecords(traced: Traced, expected: JsonRecord): Promise<void> {
  const records = [...await traced.measured()]
    .filter(([metric]) => !metric.startsWith("messaging.babelqueue."))
    .flatMap(([metric, points]) =>
      points.map(({ value, attributes }) => ({
        metric,
        ...measurementOf(value),
        ...withErrorTypeApart(attributes),
      }))
    );
  assert.deepEqual(new Set(records), new Set(list(expected, "records")));
}

/** Converts a counter's sum, or a histogram with one observation, to the suite's form. */
function measurementOf(value: unknown): JsonRecord {
  if (typeof value === "number") return { kind: "add", value };
  const { count, sum } = value as { count: number; sum: number };
  assert.ok(count === 1 && sum >= 0 && sum < Infinity, `${count} observations add up to ${sum}`);
  return { kind: "record", value: "non_negative_seconds" };
}
