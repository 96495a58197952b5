/**
 * The reading half of an erasure's pass. It finds the customer's messages and jobs, and sorts them
 * into what can be removed, what may be removable soon, and what stays. It changes nothing.
 *
 * @module
 */

import { KEPT_MS } from "../../../companion/store/store.ts";
import { type Reports, reportsOf } from "../../../companion/workers/reports.ts";
import type { Records } from "../../../jobs/record_store.ts";
import type { ErasureGap } from "../../model/erasure.ts";
import { keysOf, workersIn } from "../../reading/workers.ts";
import { Counts, type Erasure } from "./context.ts";
import { jobGap, limitGaps, NO_COMPANION, OMITTED_OUTBOX, UNSEARCHABLE_OUTBOX } from "./gaps.ts";
import { type Job, jobsOf, JobTrees, type Tree } from "./job_trees.ts";
import { leftMessageGaps } from "./left_messages.ts";
import { MessageSearch, type Sighting } from "./message_search.ts";
import { type RecordScan, scanRecords } from "./record_scan.ts";
import { judgeTree } from "./sharing.ts";

export interface Survey {
  /** The customer's messages that can be removed now. */
  readonly messages: readonly Sighting[];
  /** The jobs that are the customer's alone, including those that are already erased. */
  readonly trees: Tree[];
  /** Cancelled jobs that wait for the drop of a message which is nowhere to be seen. */
  readonly orphans: readonly Job[];
  /** True if a worker or a relay holds something that it should release soon. */
  readonly isWaiting: boolean;
  /** True if workers are running, so that a message may have moved past the search. */
  readonly hasWorkers: boolean;
  readonly gaps: readonly ErasureGap[];
  readonly completeAtMs: number | null;
}

type JobFindings = Omit<Survey, "isWaiting">;

/** Finished jobs are left to expire. That is a gap only if it takes longer than this. */
const MAX_EXPIRY_MS = 30 * 86_400_000;

export async function survey(erasure: Erasure): Promise<Survey> {
  const { fieldChecks, queues, records } = erasure;
  fieldChecks.startSearch();
  const search = await new MessageSearch(erasure, queues).run();
  const found = records ? await surveyJobs(erasure, records, search) : {
    messages: search.sightings,
    trees: [],
    orphans: [],
    hasWorkers: false,
    gaps: [...search.gaps, NO_COMPANION],
    completeAtMs: null,
  };
  const { removable = [], left = [] } = Object.groupBy(
    found.messages,
    ({ traits: { status, owner } }) =>
      status === "removable" && owner !== "shared" ? "removable" : "left",
  );
  return {
    ...found,
    messages: removable,
    isWaiting: found.orphans.length > 0 ||
      left.some(({ traits: { status, owner } }) => status === "held" && owner !== "shared"),
    gaps: [
      ...erasure.nameGaps,
      ...fieldChecks.gaps(),
      ...outboxGaps(erasure),
      ...leftMessageGaps(erasure.bq, left),
      ...found.gaps,
    ],
  };
}

export function countsOf({ messages, trees }: Survey): Counts {
  const counts = new Counts();
  for (const { traits } of messages) counts.add(traits.kind, traits.queue);
  for (const tree of trees) {
    for (const { id, traits } of jobsOf(tree)) {
      if (traits.needsErasing) counts.add(id === tree.id ? "jobs" : "parts", traits.queue);
    }
  }
  return counts;
}

/** Adds the customer's jobs, and the messages of their parts, to the result of a search. */
async function surveyJobs(
  erasure: Erasure,
  records: Records,
  search: MessageSearch,
): Promise<JobFindings> {
  const jobs = new JobTrees(erasure, records);
  await jobs.addJobsOf(search.jobClues);
  const { taggedIds, lastToExpire } = await scanRecords(erasure, records, jobs);
  if (taggedIds.length > 0) erasure.fieldChecks.noteTag();
  await jobs.addTagged(taggedIds);
  const allTrees = jobs.list();
  const seenIds = new Set(
    search.sightings.filter(({ traits }) => traits.kind !== "outboxRows").map(({ id }) => id),
  );
  // A job's other messages, such as those of its parts, need not match the filter, so search by id.
  const jobSearch = allTrees.length === 0 ? undefined : await new MessageSearch(
    erasure,
    withQueuesOf(allTrees, erasure.queues),
    { jobIds: jobs, matchedIds: seenIds },
  ).run();
  for (const { id } of jobSearch?.sightings ?? []) seenIds.add(id);
  const searchGaps = (jobSearch ?? search).gaps;
  const { trees, messages, gaps: sharedGaps } = sortOut(
    jobs,
    allTrees,
    search.sightings.concat(jobSearch?.sightings ?? []),
  );
  const reports = await reportsOf(records.link, KEPT_MS);
  const workers = workersIn(reports.live);
  const runningIds = new Set(workers.flatMap(({ running }) => running.map((run) => run.messageId)));
  // On a queue with a gap, a message that was not seen may still be there.
  const hasMissingMessage = ({ id, traits: { queue, awaitsDrop } }: Job): boolean =>
    awaitsDrop && !seenIds.has(id) && searchGaps.every((gap) => gap.queue !== queue);
  const { running = [], orphans = [] } = Object.groupBy(
    trees.flatMap(jobsOf).filter(hasMissingMessage),
    ({ id }) => runningIds.has(id) ? "running" : "orphans",
  );
  const runningGaps = running.map((job) =>
    jobGap(job, "held", "its handler is still running", "Erase again once it has returned.")
  );
  return {
    messages,
    trees,
    orphans,
    hasWorkers: workers.length > 0,
    gaps: [
      ...searchGaps,
      ...limitGaps([...sharedGaps, ...runningGaps]),
      ...expiryGaps(lastToExpire, records.now()),
    ],
    completeAtMs: Math.max(lastToExpire?.dueAtMs ?? 0, expiryOfReports(reports)) || null,
  };
}

/** Returns the trees and the messages that are the customer's, and a gap for each shared tree. */
function sortOut(
  jobs: JobTrees,
  allTrees: readonly Tree[],
  sightings: readonly Sighting[],
): Pick<Survey, "trees" | "messages" | "gaps"> {
  const treeOf = ({ traits, id }: Sighting): Tree | undefined =>
    traits.kind === "outboxRows" ? undefined : jobs.get(id);
  // Only a tree in which someone else may have a stake needs a verdict, and a list of its messages.
  const doubtfulTrees = new Map<Tree, Sighting[]>();
  for (const tree of allTrees) if (tree.neededBy !== undefined) doubtfulTrees.set(tree, []);
  for (const sighting of sightings) {
    const tree = sighting.traits.owner === "customer" ? undefined : treeOf(sighting);
    if (tree !== undefined) doubtfulTrees.set(tree, []);
  }
  const messages: Sighting[] = [];
  for (const sighting of sightings) {
    const tree = treeOf(sighting);
    const doubtfulMessages = tree && doubtfulTrees.get(tree);
    if (doubtfulMessages === undefined) messages.push(sighting);
    else doubtfulMessages.push(sighting);
  }
  const trees = allTrees.filter((tree) => !doubtfulTrees.has(tree));
  const gaps: ErasureGap[] = [];
  for (const [tree, treeMessages] of doubtfulTrees) {
    const verdict = judgeTree(tree, treeMessages);
    for (const message of verdict.messages) messages.push(message);
    if (verdict.erasesRecords) trees.push(tree);
    if (verdict.gap) gaps.push(verdict.gap);
  }
  return { trees, messages, gaps };
}

/** The parts of the customer's jobs are erased even on queues that the caller has not named. */
function withQueuesOf(
  trees: readonly Tree[],
  queues: readonly string[] | undefined,
): string[] | undefined {
  if (queues === undefined) return undefined;
  const jobQueues = trees.flatMap(jobsOf).flatMap(({ traits }) => traits.queue ?? []);
  return [...new Set([...queues, ...jobQueues])];
}

function outboxGaps({ outbox }: Erasure): ErasureGap[] {
  if (outbox === undefined) return [OMITTED_OUTBOX];
  return outbox === false || outbox.allRows ? [] : [UNSEARCHABLE_OUTBOX];
}

/**
 * Returns when the errors and keys in the workers' reports will be gone, or 0 if there are none.
 * A worker reports an error for a day. If it crashes then, its last report stays for another day.
 * A live worker reports a key only while the key is busy.
 */
function expiryOfReports({ all, live, atMs }: Reports): number {
  const hasError = workersIn(all).some(({ recent }) => recent.urns.some((urn) => urn.lastError));
  const { keys, limitedKeys } = keysOf(workersIn(all.filter((row) => !live.includes(row))));
  return hasError || keys || limitedKeys ? atMs + 2 * KEPT_MS : 0;
}

function expiryGaps(last: RecordScan["lastToExpire"], nowMs: number): ErasureGap[] {
  if (last === undefined || last.dueAtMs <= nowMs + MAX_EXPIRY_MS) return [];
  const days = Math.round((last.dueAtMs - nowMs) / 86_400_000);
  return [{
    place: "finished jobs",
    queue: null,
    reason: "keptLong",
    text: `nothing shows whose they are, and the last one, '${last.id}', is kept for ${days} days`,
    nextStep: "Call jobs.erase(id) for each finished job of the customer.",
  }];
}
