/**
 * Formats the queues' statuses in the Prometheus text format. Names start with `bq_inspector_`, so
 * that a query over the metrics that the library's `monitor` exports does not count a queue twice.
 *
 * @module
 */

import type { QueueWithStatus } from "@bq/core/operations";
import { isAgeUnknown, isCountComplete } from "../text/counts.ts";
import { isProblem } from "../text/problems.ts";

/** A snapshot of the queues and of the _companion_, the database alongside the broker. */
export interface Reading {
  readonly rows: readonly QueueWithStatus[];
  /** Undefined if there is no companion. */
  readonly isCompanionUp: boolean | undefined;
}

type Labels = Readonly<Record<string, string>>;
type Sample = readonly [labels: Labels, value: number];

/** Returns the body of a scrape. Without a reading, the only sample is `bq_inspector_up 0`. */
export function metricsText(reading: Reading | undefined): string {
  const { rows = [], isCompanionUp } = reading ?? {};
  return [
    gauge("up", "1 while the inspector can count the queues.", [[{}, reading ? 1 : 0]]),
    gauge(
      "companion_up",
      "1 while the companion is responding.",
      isCompanionUp === undefined ? [] : [[{}, Number(isCompanionUp)]],
    ),
    gauge(
      "status",
      "1 for each queue's current state.",
      rows.map(({ queue, status: { state } }) => [{ queue, state }, 1]),
    ),
    gauge("problem", "1 for each problem that needs an operator.", rows.flatMap(problemSamples)),
    gauge("depth", "Messages, by state.", rows.flatMap(depthSamples)),
    gauge("age_seconds", "Age of the first ready message.", rows.flatMap(ageSamples)),
  ].join("");
}

/**
 * Returns one sample for each problem in a queue's main `status` and its `further` statuses.
 * Reasons and error messages never become labels, because they name workers, hosts and data.
 *
 * `condition` is the status's `condition`, or else its `state`, and is `uncounted` for a queue that
 * cannot be counted. `label` is the status in words.
 */
function problemSamples(row: QueueWithStatus): Sample[] {
  const { queue, deadLetterQueue, error, status, further } = row;
  // If a shared dead-letter queue is all that a broker has, it is listed as a work queue. Skip it.
  const problems = queue === deadLetterQueue ? [] : [status, ...further].filter(isProblem);
  return [
    ...error ? [{ condition: "uncounted", label: "cannot be counted" }] : [],
    ...problems.map(({ state, condition, label }) => ({ condition: condition ?? state, label })),
  ].map((problem) => [{ queue, ...problem }, 1]);
}

/** An unknown count produces no sample, so that it cannot be mistaken for an empty queue. */
function depthSamples(row: QueueWithStatus): Sample[] {
  const { queue, deadLetters, missing } = row;
  const samples = (["ready", "delayed", "inFlight"] as const)
    .filter((state) => !missing && isCountComplete(row, state))
    .map((state): Sample => [{ queue, state }, row[state]]);
  if (deadLetters !== null) samples.push([{ queue, state: "deadLettered" }, deadLetters]);
  return samples;
}

/** Reports an age of 0 for a queue that is known to be empty, and nothing if the age is unknown. */
function ageSamples(row: QueueWithStatus): Sample[] {
  const { queue, oldestAgeMs, missing } = row;
  if (oldestAgeMs !== null) return [[{ queue }, oldestAgeMs / 1_000]];
  return missing || isAgeUnknown(row) ? [] : [[{ queue }, 0]];
}

function gauge(suffix: string, help: string, samples: readonly Sample[]): string {
  const name = `bq_inspector_${suffix}`;
  const lines = samples.map(([labels, value]) => `${name}${formatLabels(labels)} ${value}\n`);
  return `# HELP ${name} ${help}\n# TYPE ${name} gauge\n${lines.join("")}`;
}

function formatLabels(labels: Labels): string {
  const pairs = Object.entries(labels).map(([name, text]) =>
    `${name}="${text.replace(/["\\]/g, "\\$&").replaceAll("\n", "\\n")}"`
  );
  return pairs.length === 0 ? "" : `{${pairs.join(",")}}`;
}
