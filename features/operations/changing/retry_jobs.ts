/**
 * Plans to run failed jobs again from their dead letters. Unlike a redrive, a retry checks and
 * updates each job's status _record_. A _parent_ is a job that waits for other jobs, its _parts_.
 *
 * 1. `retry_letters.ts` reads the dead-letter queues.
 * 2. `retry_choice.ts` decides which dead letters to take.
 * 3. This file turns those decisions into a plan, with warnings and notes.
 * 4. `retry_writes.ts` applies the plan.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import {
  checkOptions,
  flag,
  plainName,
  refuseOption,
  text,
} from "../../../internal/util/option_checks.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import type { JobRecord } from "../../jobs/record_format.ts";
import { Records } from "../../jobs/record_store.ts";
import { removesInPlace } from "../../redrive/source.ts";
import { compileSelection } from "../filter/access.ts";
import type { Selection } from "../filter/match.ts";
import { createUrnMatcher } from "../filter/term.ts";
import { isInQueues } from "../model/job_records.ts";
import { applyOnce, checkMaxOption, type QueuePlan, SAMPLE_SIZE, tally } from "../model/plan.ts";
import { assertMayBrowse, type Look, LOOK_CHECKS } from "../reading/look.ts";
import { queueList } from "../reading/queues.ts";
import { isDeadLetterQueue } from "../reading/backlog.ts";
import { searchJobs } from "./job_search.ts";
import { readRecords } from "../reading/job_reads.ts";
import { RetryChoice } from "./retry_choice.ts";
import { type Letter, Letters } from "./retry_letters.ts";
import { parentWarnings } from "./retry_warnings.ts";
import { RetryWriter, UNSENT_TIMER_HINT } from "./retry_writes.ts";
import { Review } from "./review.ts";
import { describeSideEffects } from "./writers.ts";

type Options = Parameters<typeof planRetryJobs>[1];

const OPTION_CHECKS = {
  ...LOOK_CHECKS,
  max: checkMaxOption,
  countParts: flag,
  id: text,
  urn: text,
  queue: plainName,
  queues: queueList,
};

/**
 * Plans to run failed jobs again, each from its latest dead letter. A parent is retried together
 * with its failed parts, to any depth. Each job is `waiting` immediately. Unlike a redrive, a
 * retry leaves alone jobs that are waiting, running, done or cancelled.
 *
 * @param bq A client with a companion.
 * @param options At least one of `id`, `urn`, `queue` and `where`. A job must match all that you
 *   set. `where` tests the job's latest dead letter. If a parent matches, all its failed parts
 *   are retried.
 * @returns The plan. It counts dead letters, and its action is `redrive`.
 * @throws {BabelQueueError} `unsupported` without a companion, or if browsing would receive
 *   messages and `receive` is not set; `invalid_option` if `queue` or a failed part of `id` is
 *   outside `queues`, if `id` is combined with `where` or `max`, or if `countParts` is set
 *   without `max`.
 *
 * @example Retry one job
 * ```ts
 * import { BabelQueue, memory } from "@bq/core";
 * import { Jobs } from "@bq/core/jobs";
 * import { planRetryJobs } from "@bq/core/operations";
 * import assert from "node:assert/strict";
 *
 * const bq = new BabelQueue(memory(), { companion: true, maxAttempts: 1 });
 * const jobs = new Jobs(bq).handle("urn:babel:mail:send", () => Promise.reject(new Error("down")));
 * const id = await jobs.publish("urn:babel:mail:send", {});
 * await bq.consume({ waitMs: 0 });
 *
 * const plan = await planRetryJobs(bq, { id });
 * await plan.apply();
 * assert.equal((await jobs.status(id))?.state, "waiting");
 * await bq.close();
 * ```
 */
export async function planRetryJobs(
  bq: BabelQueue,
  options: Look & {
    /** The id of one job. A job whose record has expired can only be retried by id. */
    readonly id?: string | undefined;
    /** A URN, its short form, or a pattern with `*`. */
    readonly urn?: string | undefined;
    /** The queue on which the jobs failed. */
    readonly queue?: string | undefined;
    /** Maximum number of jobs, not counting skipped ones. A parent and its parts count as one. */
    readonly max?: number | undefined;
    /**
     * Makes `max` count a parent and each of its parts separately. Parents are taken last, so the
     * plan may retry some parts and leave their parent failed. Off by default.
     */
    readonly countParts?: boolean | undefined;
    /** Restricts the plan to reading and changing these queues. By default, all are allowed. */
    readonly queues?: readonly string[] | undefined;
  },
): Promise<QueuePlan> {
  const checkedOptions = checkOptions(options ?? {}, OPTION_CHECKS);
  const { id, urn, queue, queues, where, max, countParts = false, ...browseOptions } =
    checkedOptions;
  const filter = compileSelection(bq, where);
  checkSelection(checkedOptions, filter);
  const records = new Records(await linkOf(bq));
  assertMayBrowse(bq, "the jobs' dead letters", browseOptions.receive);
  const matchesUrn = createUrnMatcher(urn);
  const matchesIdAndUrn = (job: Pick<Letter, "id" | "urn">): boolean =>
    (id ?? job.id) === job.id && matchesUrn(job.urn);
  const allowedQueues = queue === undefined ? queues : [queue];

  const [[, record] = []] = await Array.fromAsync(
    readRecords(records, id ? [id] : [], browseOptions.signal),
  );
  const namedJob = record && isInQueues(allowedQueues, record) && matchesUrn(record.urn)
    ? record
    : undefined;
  const letters = new Letters(
    bq,
    browseOptions,
    (message) => matchesIdAndUrn(message) && filter.matches(message),
  );
  // If no queue is named, read all that the broker lists, or else those that job records name.
  const namedQueues = namedJob?.queue ? [namedJob.queue] : allowedQueues;
  const queuesFromRecords = namedQueues ? undefined : await findQueuesInRecords(bq, checkedOptions);
  await letters.read(namedQueues ?? queuesFromRecords);
  filter.assertNoNearMiss();
  const choice = new RetryChoice(records, letters, checkedOptions);
  await choice.choose(
    letters.all.filter((letter) => matchesIdAndUrn(letter) && isInQueues(allowedQueues, letter)),
  );
  // A parent that has not failed has no dead letter, but its parts may have some.
  if (namedJob?.group && namedJob.state !== "failed") await choice.addPartsOf(id!);
  choice.finish(max, countParts);

  const retries = [...choice.taken.values()];
  const sampleLetters = retries.slice(0, SAMPLE_SIZE).map(({ letter }) => letter);
  // The filter may match only a parent, so the first read may not have kept its parts' messages.
  const sample = countParts
    ? await letters.fullMessagesOf(sampleLetters)
    : retries.flatMap(({ letter }) => letter.fullMessage ?? []).slice(0, SAMPLE_SIZE);
  const [firstSource = bq.internals.deadLetterQueueOf(bq.internals.queue)] = letters.sources;
  const source = retries[0]?.letter.source ?? firstSource;
  const review = new Review(bq, { source, knowsTargets: true, signal: browseOptions.signal });
  const countByTarget = new Map<string, number>();
  for (const letter of letters.all) {
    const retry = choice.taken.get(letter);
    if (retry === undefined) review.addStaying(letter);
    else review.addTaken();
    if (retry === undefined || retry.isLeftover) continue;
    tally(countByTarget, retry.queue);
    await review.addMove(letter, retry.queue);
  }
  const findings = await review.result(letters.all.length);
  const skipped = new Map<string, number>(letters.unseen > 0 ? [["unseen", letters.unseen]] : []);
  for (const reason of choice.skipped.values()) tally(skipped, reason);
  const writer = new RetryWriter(bq, records, retries, browseOptions);
  // If the broker cannot remove peeked messages, `apply` must receive from the dead-letter queue.
  const queueToReceiveFrom = removesInPlace(bq.transport) ? undefined : source;
  return {
    action: "redrive",
    queue: [...letters.sources].join(", ") || source,
    count: retries.length,
    examined: letters.all.length,
    skipped: Object.fromEntries(skipped),
    targets: Object.fromEntries(countByTarget),
    sample,
    ...findings,
    warnings: [
      ...queue !== undefined && retries.length === 0 && isDeadLetterQueue(bq, queue)
        ? [`'${queue}' is a dead-letter queue. Specify the work queue on which the jobs failed.`]
        : [],
      ...id === undefined ? [] : namedJobWarnings(id, namedJob, choice),
      ...await unsentMessageWarnings(records, choice, namedJob),
      ...parentWarnings(choice, queues),
      ...queuesFromRecords && retries.length === 0 ? [noQueueListWarning(bq)] : [],
      // If no record names a queue, no queue was read, so the review cannot explain the empty plan.
      ...queuesFromRecords?.length === 0 ? [] : findings.warnings,
      ...filter.warnings,
    ],
    notes: [
      ...choiceNotes(choice),
      ...retries.length === 0
        ? []
        : describeSideEffects(bq, { action: "redrive" }, 0, queueToReceiveFrom),
    ],
    apply: applyOnce(bq, source, retries.length, (_source, rate, stop) => writer.write(rate, stop)),
  };
}

function checkSelection(options: Options, filter: Selection): void {
  const { id, urn, queue, queues, where, max, countParts } = options;
  if (countParts && max === undefined) {
    const message = "Cannot retry jobs: 'countParts' changes how 'max' counts, so also set 'max'";
    throw new BabelQueueError("invalid_option", message);
  }
  if (id !== undefined && (where ?? max) !== undefined) {
    const message = "Cannot retry jobs: an id selects a single job, so omit 'where' and 'max'";
    throw new BabelQueueError("invalid_option", message);
  }
  if ((id ?? urn ?? queue) === undefined && filter.matchesAll) {
    throw new BabelQueueError(
      "invalid_option",
      "Cannot retry jobs: specify an id, a URN, a queue or a filter",
    );
  }
  if (queue !== undefined && !isInQueues(queues, { queue })) {
    refuseOption("queue", queue, "one of the allowed queues");
  }
}

/**
 * Collects queue names from job records, or returns undefined if the broker can list its queues.
 * Waiting jobs are included, because an interrupted retry may have left their dead letters behind.
 */
async function findQueuesInRecords(
  bq: BabelQueue,
  { id, signal }: Options,
): Promise<string[] | undefined> {
  if (bq.transport.queues !== undefined) return undefined;
  const states = id === undefined ? ["failed", "waiting"] as const : [];
  const searches = await Promise.all(states.map((state) => searchJobs(bq, state, { signal })));
  // The list is usable only if the search for failed jobs did not reach its read limit.
  if (searches.length > 0 && !searches[0]!.isCut) {
    return searches.flatMap(({ jobs }) => jobs.flatMap(({ queue }) => queue ?? []));
  }
  const reason = id === undefined
    ? "there are too many job records to read"
    : `job '${id}' has no record`;
  throw new BabelQueueError(
    "unsupported",
    `Cannot find the jobs' dead letters: their queue is unknown, because ${reason} and ` +
      `'${bq.transport.name}' cannot list queues here. Specify the queue with --queue or the ` +
      "option 'queue'",
  );
}

function noQueueListWarning({ transport }: BabelQueue): string {
  return `'${transport.name}' cannot list queues here, so only queues with records of failed or ` +
    "waiting jobs were searched. A failed job's record expires after 'keepFailedMs' (an option " +
    "of Jobs, seven days by default), so the dead letters of older jobs may have been missed. " +
    "To find those dead letters, specify the queue with --queue or the option 'queue'.";
}

/** Warns if the job that the user named cannot be retried, or has no record. */
function namedJobWarnings(
  id: string,
  record: JobRecord | undefined,
  { taken, skipped }: RetryChoice,
): string[] {
  const retry = [...taken.values()].find(({ letter }) => letter.id === id);
  if (retry !== undefined && retry.record === undefined) {
    return [
      `'${id}' has no job record, so its state is unknown, and the job may already have ` +
      "succeeded. If the message is not a job, use 'bq dlq redrive' instead. A failed " +
      "job's record is kept for the Jobs option 'keepFailedMs', seven days by default.",
    ];
  }
  if (record !== undefined && record.state !== "failed") {
    return [`Job '${id}' is ${record.state}, so it will not be started again.`];
  }
  if (retry !== undefined || skipped.size > 0) return [];
  return [
    record === undefined
      ? `No matching job or dead letter has the id '${id}'.`
      : `Job '${id}' has no dead letter to retry, so the job stays failed. If the dead letter ` +
        "was redriven or edited, its message may still be queued, and publishing the job again " +
        "would run it twice. Look for the message with 'bq trace'. If the dead letter was " +
        "dropped, or the worker does not set 'deadLetter', the job's data is lost, and you must " +
        "publish the job again to run it.",
  ];
}

async function unsentMessageWarnings(
  records: Records,
  choice: RetryChoice,
  namedJob: JobRecord | undefined,
): Promise<string[]> {
  // A retry stores the job's message as a timer until it is sent. So if a retried job is waiting,
  // but not for parts, and still has its timer, the message may never have been sent.
  const unstarted = [namedJob, ...[...choice.taken.values()].map(({ record }) => record)].filter((
    record,
  ) =>
    record?.retried && record.state === "waiting" && record.group?.ended === record.group?.total
  );
  const timers = await Promise.all(
    unstarted.map((record) => records.readTimer(record!.timerId!, choice)),
  );
  if (timers.every((timer) => timer === undefined)) return [];
  return [
    "An earlier retry stored a job's message in the companion, but the message may not have " +
    `reached the broker yet. ${UNSENT_TIMER_HINT}.`,
  ];
}

function choiceNotes({ taken, skipped }: RetryChoice): string[] {
  const notes: string[] = [];
  const leftoverCount = [...taken.values()].filter(({ isLeftover }) => isLeftover).length;
  if (leftoverCount > 0) {
    notes.push(
      `${leftoverCount} of the plan's dead letters ${
        leftoverCount === 1 ? "was" : "were"
      } already ` +
        "retried, and will be removed without another retry.",
    );
  }
  if (skipped.size > 0) {
    notes.push(
      "Skipped dead letters stay on their queue. Use 'bq dlq redrive' to run them anyway, or " +
        "'bq dlq drop' to remove them.",
    );
  }
  return notes;
}
