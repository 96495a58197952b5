/**
 * The statuses of the queues in the text format of Prometheus. Each name begins with `bq_inspector_`, so that no query
 * on the metrics of `monitor` counts a queue twice.
 *
 * @module
 */

import type { QueueWithStatus } from "@bq/core/operations";
import { isProblem } from "../text/problems.ts";
import { isKnown } from "./views/overview.ts";

/** What the inspector has found out at one moment. */
export interface Reading {
  readonly rows: readonly QueueWithStatus[];
  /** Undefined without a companion. */
  readonly isCompanionUp: boolean | undefined;
}

type Labels = Readonly<Record<string, string>>;
type Sample = readonly [labels: Labels, value: number];

/** Returns the text of a scrape. Without a reading, it only says that there is none. */
export function metricsText(reading: Reading | undefined): string {
  const { rows = [], isCompanionUp } = reading ?? {};
  return [
    gauge("up", "1 while the inspector can count the queues.", [[{}, reading ? 1 : 0]]),
    gauge(
      "companion_up",
      "1 while the companion answers.",
      isCompanionUp === undefined ? [] : [[{}, Number(isCompanionUp)]],
    ),
    gauge(
      "status",
      "1 for the state of each queue.",
      rows.map(({ queue, status: { state } }) => [{ queue, state }, 1]),
    ),
    gauge("problem", "1 for each problem that needs an operator.", rows.flatMap(problemsOf)),
    gauge("depth", "Messages, by state.", rows.flatMap(depthsOf)),
    gauge("age_seconds", "Age of the first ready message.", rows.flatMap(ageOf)),
  ].join("");
}

/** Reasons and errors name workers, hosts and data, so only the fixed words of a status become labels. */
function problemsOf(row: QueueWithStatus): Sample[] {
  const { queue, deadLetterQueue, error, status, further } = row;
  // A broker that has nothing but a shared dead-letter queue lists it as a work queue.
  const problems = queue === deadLetterQueue ? [] : [status, ...further].filter(isProblem);
  return [
    ...error ? [{ condition: "uncounted", label: "cannot be counted" }] : [],
    ...problems.map(({ state, condition, label }) => ({ condition: condition ?? state, label })),
  ].map((problem) => [{ queue, ...problem }, 1]);
}

/** A count that is unknown has no sample, so that it never reads as empty. */
function depthsOf(row: QueueWithStatus): Sample[] {
  const { queue, deadLetters, missing } = row;
  const samples = (["ready", "delayed", "inFlight"] as const)
    .filter((state) => !missing && isKnown(row, state))
    .map((state): Sample => [{ queue, state }, row[state]]);
  if (deadLetters !== null) samples.push([{ queue, state: "deadLettered" }, deadLetters]);
  return samples;
}

function ageOf(row: QueueWithStatus): Sample[] {
  const { queue, ready, oldestAgeMs, missing } = row;
  if (oldestAgeMs !== null) return [[{ queue }, oldestAgeMs / 1_000]];
  return ready === 0 && !missing && isKnown(row, "ready") ? [[{ queue }, 0]] : [];
}

function gauge(suffix: string, help: string, samples: readonly Sample[]): string {
  const name = `bq_inspector_${suffix}`;
  const lines = samples.map(([labels, value]) => `${name}${labelsText(labels)} ${value}\n`);
  return `# HELP ${name} ${help}\n# TYPE ${name} gauge\n${lines.join("")}`;
}

function labelsText(labels: Labels): string {
  const pairs = Object.entries(labels).map(([name, text]) =>
    `${name}="${text.replace(/["\\]/g, "\\$&").replaceAll("\n", "\\n")}"`
  );
  return pairs.length === 0 ? "" : `{${pairs.join(",")}}`;
}
