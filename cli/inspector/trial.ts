/**
 * Finds out what happened to the messages of a _trial_: a redrive or similar operation limited to
 * a few messages, so that the user can check the outcome before sending the rest.
 *
 * @module
 */

import { findMessages, type FindResult, type FoundMessage, type Plan } from "@bq/core/operations";
import type { TrackedPlan } from "./plans.ts";
import type { Site } from "./site.ts";
import { tryWithin } from "./tracing.ts";

const SEARCH_TIMEOUT_MS = 5_000;

/** What happened to one message of a trial. */
export interface Fate {
  readonly message: FoundMessage;
  /**
   * `notSent` means that the message is still where the plan found it. A message that was not found
   * is `gone` if it has an id and the search was complete, and otherwise `unknown`. A `held`
   * message is with a worker, which may be running it or waiting to retry it.
   */
  readonly state:
    | "notSent"
    | "waiting"
    | "running"
    | "retrying"
    | "held"
    | "dead"
    | "gone"
    | "unknown";
  /** The new error, if the message was dead-lettered again. */
  readonly error?: string;
  /** The queue that holds the message, if it was dead-lettered again. */
  readonly deadLetterQueue?: string;
}

/** Searches a finished trial's source and target queues for its messages, without receiving. */
export async function fatesOf(site: Site, { plan, queue }: TrackedPlan): Promise<Fate[]> {
  const { sample } = plan;
  const targets = Object.keys(plan.targets);
  const queues = [...targets, queue].filter((name) => site.options.queues?.includes(name) ?? true);
  const ids = sample.map(({ id }) => id).filter((id) => id !== "");
  const result = await tryWithin(
    site,
    SEARCH_TIMEOUT_MS,
    (signal) => findMessages(site.bq, ids, { queues, signal }),
  );
  // `gaps` lists what was not fully searched. The gap `noCompanion` is harmless: without a
  // companion (the database alongside the broker), retries and the messages of running handlers
  // stay on the broker.
  const isSearchComplete = targets.every((target) => queues.includes(target)) &&
    result?.gaps.every(({ reason }) => reason === "noCompanion");
  return sample.map((message) => {
    if (result === undefined || message.id === "") return { message, state: "unknown" };
    return {
      message,
      state: isSearchComplete ? "gone" : "unknown",
      ...observedFate(message, result),
    };
  });
}

/** Derives a message's state from the search result. Returns `{}` if the result does not tell. */
function observedFate(
  original: FoundMessage,
  { messages, running, jobs }: FindResult,
): Partial<Fate> {
  const copies = messages.filter(({ id }) => id === original.id);
  const failedAtMs = ({ deadLetter }: FoundMessage): number => deadLetter?.failedAtMs ?? 0;
  const isTimer = (message: FoundMessage): boolean => "dueAtMs" in message;
  // `ref` is a hash of a message's body, headers and key.
  const isStillAtSource = (copy: FoundMessage): boolean =>
    copy.ref === original.ref && copy.queue === original.queue &&
    isTimer(copy) === isTimer(original);
  const awaitsRetry = (copy: FoundMessage): boolean =>
    copy.deadLetter === null && copy.state === "delayed" && copy.attempts > 0 &&
    !isStillAtSource(copy);
  const jobState = jobs?.find(({ id }) => id === original.id)?.state;
  // Test this first, because a worker's report of its running handlers can be seconds old.
  if (jobState === "retrying" || copies.some(awaitsRetry)) return { state: "retrying" };
  if (jobState === "running" || running.some(({ messageId }) => messageId === original.id)) {
    return { state: "running" };
  }
  if (copies.some(isStillAtSource)) return { state: "notSent" };
  const liveCopy = copies.find(({ deadLetter }) => deadLetter === null);
  if (liveCopy) return { state: liveCopy.state === "inFlight" ? "held" : "waiting" };
  // A dead letter with the same id that failed before the original is not from this trial.
  const deadCopy = copies.find((copy) => failedAtMs(copy) >= failedAtMs(original));
  if (deadCopy === undefined) return {};
  return { state: "dead", error: deadCopy.deadLetter!.error, deadLetterQueue: deadCopy.queue };
}

/**
 * Warns that the plan for the rest also selects the messages that failed again in the trial.
 * Returns undefined if the plan follows no trial, or if none of those messages has come back.
 */
export async function warnOfTrialFailures(
  site: Site,
  trialId: string | undefined,
  { plan, where }: { readonly plan: Plan; readonly where: string },
): Promise<string | undefined> {
  if (trialId === undefined || plan.timers || plan.count === 0) return undefined;
  const trial = site.plans.find(trialId);
  const fates = trial && await fatesOf(site, trial);
  // A retry's plan can read several dead-letter queues.
  const sources = plan.queue.split(", ");
  const count = fates?.filter(({ deadLetterQueue = "" }) => sources.includes(deadLetterQueue))
    .length;
  const inclusion = where === ""
    ? "This plan includes such messages."
    : "This plan includes such messages if they still match its filter.";
  if (count) return `${count} of the trial's messages failed again. ${inclusion}`;
  const isKnown = fates?.every(({ state }) => state !== "unknown");
  return isKnown ? undefined : `Some of the trial's messages may have failed again. ${inclusion}`;
}
