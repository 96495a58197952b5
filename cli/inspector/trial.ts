/**
 * Finds out what has become of the messages of a trial.
 *
 * @module
 */

import { findMessages, type FindResult, type FoundMessage } from "@bq/core/operations";
import type { TrackedPlan } from "./plans.ts";
import type { Site } from "./site.ts";
import { tryWithin } from "./tracing.ts";

/** How long the report of a trial searches. */
const SEARCH_MS = 5_000;

/** What has become of one message. */
export interface Fate {
  readonly message: FoundMessage;
  readonly state: "notSent" | "waiting" | "running" | "dead" | "gone" | "unknown";
  /** The new error of a dead letter. */
  readonly error?: string;
}

/** Searches the targets of a trial that has ended. It never receives. */
export async function fatesOf(site: Site, { plan, queue }: TrackedPlan): Promise<Fate[]> {
  const { sample } = plan;
  const targets = Object.keys(plan.targets);
  const queues = [...targets, queue].filter((name) => site.options.queues?.includes(name) ?? true);
  const ids = sample.map(({ id }) => id).filter((id) => id !== "");
  const result = await tryWithin(
    site,
    SEARCH_MS,
    (signal) => findMessages(site.bq, ids, { queues, signal }),
  );
  // Without a companion, a retry waits on the broker, and a running handler holds its message there.
  const isComplete = targets.every((target) => queues.includes(target)) &&
    result?.gaps.every(({ reason }) => reason === "noCompanion");
  return sample.map((message) => {
    if (result === undefined || message.id === "") return { message, state: "unknown" };
    return { message, state: isComplete ? "gone" : "unknown", ...sighting(message, result) };
  });
}

function sighting(sent: FoundMessage, { messages, running }: FindResult): Partial<Fate> {
  const copies = messages.filter(({ id }) => id === sent.id);
  const failedAtMs = ({ deadLetter }: FoundMessage): number => deadLetter?.failedAtMs ?? 0;
  const isTimer = (message: FoundMessage): boolean => "dueAtMs" in message;
  const isUnmoved = (copy: FoundMessage): boolean =>
    copy.ref === sent.ref && copy.queue === sent.queue && isTimer(copy) === isTimer(sent);
  if (running.some(({ messageId }) => messageId === sent.id)) return { state: "running" };
  if (copies.some(isUnmoved)) return { state: "notSent" };
  const live = copies.find(({ deadLetter }) => deadLetter === null);
  if (live) return { state: live.state === "inFlight" ? "running" : "waiting" };
  const dead = copies.find((copy) => failedAtMs(copy) >= failedAtMs(sent));
  return dead ? { state: "dead", error: dead.deadLetter!.error } : {};
}
