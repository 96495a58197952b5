/**
 * Lists, shows and cancels jobs, for the `bq` command and the inspector.
 *
 * It never reads a queue, only the companion (the store alongside the broker). The companion holds
 * a status _record_ for each job, and the workers' reports of the _runs_ they have in progress. A
 * _parent_ is a job that waits for other jobs, its _parts_, and tracks them in its `group` field.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import { abortSignal, checkOptions, flag, text } from "../../../internal/util/option_checks.ts";
import type { OutboxWriterStore } from "../../../outbox/mod.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import { findInPieces } from "../../companion/store/find_pieces.ts";
import { readWorkerRows } from "../../companion/workers/reports.ts";
import { cancelJob as cancel } from "../../jobs/cancelling.ts";
import { CommittedJobs } from "../../jobs/committed_jobs.ts";
import { endedWithoutFailureFlagsOf, Groups, partIdsIn } from "../../jobs/groups.ts";
import type { StoredRow } from "../../jobs/outbox_rows.ts";
import { DEFAULT_KEEP_MS, isFinal, type JobRecord, wasDropped } from "../../jobs/record_format.ts";
import { Records } from "../../jobs/record_store.ts";
import { Sealed } from "../../jobs/sealed.ts";
import { createUrnMatcher } from "../filter/term.ts";
import { requireClient } from "../model/client_of.ts";
import type { TraceOptions } from "../reading/find.ts";
import { type FoundJob, foundJobOf, hideIfSealed, isInQueues } from "../model/job_records.ts";
import { fetchPage, readRecords } from "../reading/job_reads.ts";
import { earliestRunningExpiry, END_MS, JobScan } from "../reading/job_scan.ts";
import { dueTimesOf, waitsSince } from "../reading/job_times.ts";
import { findWaitingRow, outboxStore } from "../reading/outbox_jobs.ts";
import { queueList } from "../reading/queues.ts";
import { untilAborted } from "../reading/timers.ts";
import { workersIn } from "../reading/workers.ts";
import { findWaitingAncestors, startsImmediately } from "./waiting_ancestors.ts";

/**
 * A job's status, with details from its worker, its parent and its parts.
 *
 * @internal Exported for the packages of this library.
 */
export interface JobDetails extends FoundJob {
  /** The URN of the job's message. Absent if an older release published the job. */
  readonly urn?: string;
  /** The causes of the job's error, if its worker has `deadLetter: { stack: true }`. */
  readonly cause?: string;
  /** The progress of an earlier attempt, until the current attempt reports its own. */
  readonly lastProgress?: unknown;
  /** When the job began to wait, or to run if its worker reports that. In Unix milliseconds. */
  readonly sinceMs?: number;
  /**
   * For a job that is still delayed: when it is due, in Unix milliseconds. For a retrying job: when
   * its backoff ends, unless jitter has shortened it.
   */
  readonly dueAtMs?: number;
  /** The name of the worker that reports running the job. */
  readonly worker?: string;
  /** True if the job has a result, and that is stored encrypted. */
  readonly isResultEncrypted?: true;
  /** Set if the job still waits in the outbox. `lastError` is the relay's, or `""`. */
  readonly outboxRow?: { readonly lastError: string };
  /**
   * Set if the job has finished, and the outbox could not be read. A newer job with the same id may
   * be waiting there. Only `findJob` sets it.
   */
  readonly outboxError?: Error;
  /** The id of the parent job, if this job is a part. Only `findJob` and `findJobs` set it. */
  readonly parentId?: string;
  /**
   * For an unfinished part whose parent waits: whether that parent starts as soon as this part
   * ends, or waits for other parts or its own delay. Only `findJob` sets it.
   */
  readonly parentFate?: "starts" | "waits";
  /** The number of done or cancelled parts that `findJob` left unread for `skipLargeParts`. */
  readonly unreadPartCount?: number;
  /** For a failed part: the topmost failed job above it that can be retried. Set by `findJob`. */
  readonly failedAncestorId?: string;
  /** The first 50 failed parts, if this job has parts. Only `findJob` sets it. */
  readonly failedParts?: readonly JobDetails[];
  /** The first 50 cancelled parts, if there are any. Only `findJob` sets it. */
  readonly cancelledParts?: readonly JobDetails[];
  /** The number of cancelled parts. It is set together with `cancelledParts`. */
  readonly cancelledPartCount?: number;
  /**
   * Of the remaining parts, the first 50 that are unfinished or have parts of their own, if there
   * are any. Only `findJob` sets it.
   */
  readonly otherParts?: readonly JobDetails[];
  /** The number of such parts. It is set together with `otherParts`. */
  readonly otherPartCount?: number;
}

type ReportedRun = Required<Pick<JobDetails, "sinceMs" | "worker">> & { readonly queue: string };
type RecordEntry = readonly [id: string, record: JobRecord];

const OPTION_CHECKS = { queues: queueList, signal: abortSignal };

/** Maximum number of records that the second scan of `scanActiveJobs` checks for stuck jobs. */
const MAX_OLDER_RECORDS = 2_000;
const MAX_LISTED_PARTS = 50;
/** A record above this size counts as large. */
const LARGE_RECORD_BYTES = 4_096;
/** With `skipLargeParts`, reading stops once the large records add up to more than this. */
const MAX_BYTES_OF_LARGE_PARTS = 2 * 1_048_576;

/**
 * Lists the jobs that are running or waiting for their parts.
 *
 * @param bq A client with a companion.
 * @param options `queues` and `urn` restrict the jobs. `urn` works like the filter term `urn:`.
 * @returns The jobs, oldest first. `isComplete` is false if there were too many recent records to
 *   read. `mayLackStuck` is true if there were too many older records, which include stuck jobs.
 * @internal Exported for the packages of this library.
 */
export async function listJobs(
  bq: BabelQueue,
  options: Pick<TraceOptions, "queues" | "signal"> & { readonly urn?: string | undefined } = {},
): Promise<
  {
    readonly jobs: readonly JobDetails[];
    readonly isComplete: boolean;
    readonly mayLackStuck?: boolean;
  }
> {
  const { queues, signal, urn } = checkOptions(options, { ...OPTION_CHECKS, urn: text });
  const records = new Records(await linkOf(requireClient(bq)));
  const runs = await untilAborted(readReportedRuns(records), signal);
  const { active, parents, isComplete, mayLackStuck } = await scanActiveJobs(records, signal);
  // The scan may have hit its limit. Workers report their oldest runs, and each part names its
  // parent, so read those jobs by id.
  for await (const [id, record] of readRecords(records, [...runs.keys()], signal)) {
    active.set(id, record);
    if (record.parentId !== undefined) parents.add(record.parentId);
  }
  const unreadIds = [...parents].filter((id) => !active.has(id));
  for await (const [id, record] of readRecords(records, unreadIds, signal)) active.set(id, record);
  const matchesUrn = createUrnMatcher(urn);
  const entries = [...active].filter(([, record]) => isActive(record) && isInQueues(queues, record))
    .filter(([, record]) => matchesUrn(record.urn));
  const jobs = await describeJobs(records, entries, runs, signal);
  const sortTimeMs = ({ sinceMs, updatedAtMs }: JobDetails): number => sinceMs ?? updatedAtMs;
  return {
    jobs: jobs.sort((a, b) => sortTimeMs(a) - sortTimeMs(b)),
    isComplete,
    ...(mayLackStuck && { mayLackStuck }),
  };
}

/**
 * Reads one job, with its parts. It omits the parts that are done and have no parts of their own.
 *
 * @param bq A client with a companion.
 * @param id The id of the job.
 * @param options `queues` hides jobs on other queues, including the job's parent and parts.
 *   `allParts` lifts the limit of 50 parts in each list. `skipLargeParts` stops reading finished
 *   parts after a few MiB of results. With `outbox`, a job that waits there is found too.
 * @returns The job, or undefined if it has no record or is hidden.
 * @throws {Error} if the job has no record, and the outbox cannot be read.
 * @internal Exported for the packages of this library.
 */
export async function findJob(
  bq: BabelQueue,
  id: string,
  options: Pick<TraceOptions, "queues" | "signal"> & {
    readonly allParts?: boolean;
    readonly skipLargeParts?: boolean;
    readonly outbox?: OutboxWriterStore | undefined;
  } = {},
): Promise<JobDetails | undefined> {
  const checks = { ...OPTION_CHECKS, allParts: flag, skipLargeParts: flag, outbox: outboxStore };
  const { queues, signal, allParts, skipLargeParts, outbox } = checkOptions(options, checks);
  text("id", id);
  const records = new Records(await linkOf(requireClient(bq)));
  const readVisible = async (id: string | undefined): Promise<JobRecord | undefined> => {
    for await (const [, record] of readRecords(records, id === undefined ? [] : [id], signal)) {
      if (isInQueues(queues, record)) return record;
    }
    return undefined;
  };
  let record = await readVisible(id);
  let outboxError: Error | undefined;
  if (outbox && (record === undefined || isFinal(record.state))) {
    const { row, error } = await untilAborted(findWaitingRow(records, outbox, id), signal);
    if (row && isInQueues(queues, row)) return describeRow(row);
    // A relay may have started the job, and deleted its row, since the first read.
    record = await readVisible(id);
    if (error && record === undefined) throw error;
    // While a job is unfinished, any row with its id is a duplicate, so the outbox does not matter.
    if (record && isFinal(record.state)) outboxError = error;
  }
  if (record === undefined) return undefined;
  const { state, group, parentId } = record;
  const runs = state === "running"
    ? await untilAborted(readReportedRuns(records), signal)
    : undefined;
  const maxParts = allParts ? Infinity : MAX_LISTED_PARTS;
  const failedParts: JobDetails[] = [];
  const cancelledParts: JobDetails[] = [];
  const otherParts: JobDetails[] = [];
  let [cancelledPartCount, otherPartCount] = [0, 0];
  const addPart = (id: string, part: JobRecord): void => {
    if (!isInQueues(queues, part)) return;
    if (part.state === "failed") {
      if (failedParts.length < maxParts) failedParts.push(toDetails(id, part));
    } else if (part.state === "cancelled") {
      cancelledPartCount++;
      if (cancelledParts.length < maxParts) cancelledParts.push(toDetails(id, part));
    } else if (part.group !== undefined || !isFinal(part.state)) {
      otherPartCount++;
      if (otherParts.length < maxParts) otherParts.push(toDetails(id, part));
    }
  };
  const maySkip = skipLargeParts && group ? endedWithoutFailureFlagsOf(group) : () => false;
  const { needed = [], optional = [] } = Object.groupBy(
    partIdsIn(record),
    (_, index) => maySkip(index) ? "optional" : "needed",
  );
  for await (const [id, part] of readRecords(records, needed, signal)) addPart(id, part);
  const unreadPartCount = await readWhileSmall(records, optional, addPart, signal);
  const parentFate = parentId && !isFinal(state) &&
    await readParentFate(records, id, parentId, signal);
  const failedAncestorId = state === "failed"
    ? await findFailedAncestor(parentId, readVisible)
    : undefined;
  const [job] = await describeJobs(records, [[id, record]], runs, signal);
  return {
    ...job!,
    ...(outboxError && { outboxError }),
    ...(await readVisible(parentId) && { parentId: parentId! }),
    ...(parentFate && { parentFate }),
    ...(unreadPartCount > 0 && { unreadPartCount }),
    ...(failedAncestorId && { failedAncestorId }),
    ...(group && { failedParts }),
    ...(cancelledPartCount > 0 && { cancelledParts, cancelledPartCount }),
    ...(otherPartCount > 0 && { otherParts, otherPartCount }),
  };
}

/**
 * Reads many jobs, without their parts or due times.
 *
 * @param bq A client with a companion.
 * @param ids The ids. Those without a record are ignored.
 * @param options `queues` hides jobs on other queues, including parents.
 * @returns The jobs.
 * @internal Exported for the packages of this library.
 */
export async function findJobs(
  bq: BabelQueue,
  ids: readonly string[],
  options: Pick<TraceOptions, "queues" | "signal"> = {},
): Promise<JobDetails[]> {
  const { queues, signal } = checkOptions(options, OPTION_CHECKS);
  const records = new Records(await linkOf(requireClient(bq)));
  const readVisible = async (ids: readonly string[]): Promise<RecordEntry[]> =>
    (await Array.fromAsync(readRecords(records, [...new Set(ids)], signal)))
      .filter(([, record]) => isInQueues(queues, record));
  const entries = await readVisible(ids);
  const parents = new Map(await readVisible(entries.flatMap(([, job]) => job.parentId ?? [])));
  return entries.map(([id, record]) => {
    const { parentId } = record;
    return { ...toDetails(id, record), ...(parentId && parents.has(parentId) && { parentId }) };
  });
}

function describeRow({ id, queue, urn, createdAtMs, lastError }: StoredRow): JobDetails {
  const times = { updatedAtMs: createdAtMs, sinceMs: createdAtMs };
  return { id, state: "waiting", attempt: 0, queue, urn, ...times, outboxRow: { lastError } };
}

/** Returns the id of the topmost failed job that can be retried, from `parentId` upwards. */
async function findFailedAncestor(
  parentId: string | undefined,
  readVisible: (id: string) => Promise<JobRecord | undefined>,
): Promise<string | undefined> {
  let failedAncestorId: string | undefined;
  const seenIds = new Set<string>();
  let nextId = parentId;
  while (nextId && !seenIds.has(nextId)) {
    seenIds.add(nextId);
    const ancestor = await readVisible(nextId);
    // A job whose message an operator has dropped has nothing left to retry.
    if (wasDropped(ancestor)) break;
    if (ancestor?.state === "failed") failedAncestorId = nextId;
    nextId = ancestor?.parentId;
  }
  return failedAncestorId;
}

async function readParentFate(
  records: Records,
  id: string,
  parentId: string,
  signal: AbortSignal | undefined,
): Promise<JobDetails["parentFate"]> {
  const ancestors = await findWaitingAncestors(records, [[id]], { signal });
  const parent = ancestors.find((ancestor) => ancestor.id === parentId);
  if (parent === undefined) return undefined;
  return startsImmediately(parent, records.now()) ? "starts" : "waits";
}

/** Visits records until the large ones exceed their limit. Returns how many ids stay unread. */
async function readWhileSmall(
  records: Records,
  ids: readonly string[],
  visit: (id: string, record: JobRecord) => void,
  signal: AbortSignal | undefined,
): Promise<number> {
  let largeBytes = 0;
  const pieces = findInPieces(
    ids,
    (page, maxBytes) => untilAborted(fetchPage(records, page, maxBytes), signal),
  );
  for await (const { start, entries } of pieces) {
    for (const [index, stored] of entries.entries()) {
      if (largeBytes > MAX_BYTES_OF_LARGE_PARTS) return ids.length - start - index;
      const { record, storedBytes = 0 } = records.toRecord(stored);
      if (record) visit(ids[start + index]!, record);
      if (storedBytes > LARGE_RECORD_BYTES) largeBytes += storedBytes;
    }
  }
  return 0;
}

/**
 * Cancels a job and its parts, like `jobs.cancel`, but does nothing for an unknown id.
 *
 * @param bq A client with a companion.
 * @param id The id of the job.
 * @param options `queues` lists the queues whose jobs may be changed. With `dryRun`, the call only
 *   checks the job and its parts against `queues`, and returns false. With `outbox`, a job that
 *   waits there is cancelled too.
 * @returns True if the job was known and had not finished.
 * @throws {BabelQueueError} `invalid_option` if an unfinished part is outside `queues`.
 * @throws {Error} if the job is done, failed or unknown, and the outbox cannot be read.
 * @internal Exported for the packages of this library.
 */
export async function cancelJob(
  bq: BabelQueue,
  id: string,
  options: Pick<TraceOptions, "queues"> & {
    readonly dryRun?: boolean;
    readonly outbox?: OutboxWriterStore | undefined;
  } = {},
): Promise<boolean> {
  const checks = { queues: queueList, dryRun: flag, outbox: outboxStore };
  const { queues, dryRun, outbox } = checkOptions(options, checks);
  const job = await findJob(bq, id, { queues, outbox, skipLargeParts: true });
  if (job === undefined) return false;
  // A repeated cancel needs no outbox, because its time spends any older row.
  if (job.outboxError && job.state !== "cancelled") throw job.outboxError;
  const records = new Records(await linkOf(bq));
  for await (const record of queues && !job.outboxRow ? readWithAllParts(records, id) : []) {
    if (isFinal(record.state) || isInQueues(queues, record)) continue;
    const message = `Cannot cancel job '${id}': some of its parts are outside the allowed queues`;
    throw new BabelQueueError("invalid_option", message);
  }
  if (dryRun) return false;
  const groups = new Groups(records);
  const rowsOfKey = outbox?.rowsOfKey?.bind(outbox);
  // If the job has finished, a row with its id is another job: parked, or on a hidden queue.
  if (rowsOfKey === undefined || isFinal(job.state)) return await cancel(records, groups, id);
  const rowSource = { "~rowsOfKey": rowsOfKey, "~client": bq.internals };
  return await new CommittedJobs(records, rowSource).cancel(groups, id);
}

/** Yields the records of a job and its parts, to any depth. */
async function* readWithAllParts(records: Records, id: string): AsyncGenerator<JobRecord> {
  for (let ids = [id]; ids.length > 0;) {
    const nextLevel: string[][] = [];
    for await (const [, record] of readRecords(records, ids)) {
      nextLevel.push(partIdsIn(record));
      yield record;
    }
    ids = nextLevel.flat();
  }
}

function isActive({ state, group }: JobRecord): boolean {
  return state === "running" || (state === "waiting" && group !== undefined);
}

/** Converts records for display. A waiting job gets its due time, or the time it began to wait. */
export async function describeJobs(
  records: Records,
  entries: readonly RecordEntry[],
  runs: ReadonlyMap<string, ReportedRun> | undefined,
  signal: AbortSignal | undefined,
): Promise<JobDetails[]> {
  const dueTimes = await dueTimesOf(records, entries, signal);
  return entries.map(([id, record]) => {
    const job = toDetails(id, record, runs);
    if (record.state !== "waiting") return job;
    const dueAtMs = dueTimes.get(id);
    if (dueAtMs !== undefined) return { ...job, dueAtMs };
    return { ...job, sinceMs: job.sinceMs ?? waitsSince(record, records.now()) };
  });
}

function toDetails(
  id: string,
  record: JobRecord,
  runs?: ReadonlyMap<string, ReportedRun>,
): JobDetails {
  const { state, group, queue, urn, cause, lastProgress, retryAtMs = 0, updatedAtMs } = record;
  const run = state === "running" ? runs?.get(id) : undefined;
  return {
    ...foundJobOf(id, record),
    ...(urn && { urn }),
    // A stored record can hold the `cause` of an earlier error. So show the cause only if it was
    // written at the record's last update.
    ...(record.error && cause?.updatedAtMs === updatedAtMs && { cause: cause.text }),
    ...(lastProgress !== undefined && { lastProgress: hideIfSealed(lastProgress) }),
    ...(record.result instanceof Sealed && { isResultEncrypted: true }),
    // A worker that does not know `retryAtMs` leaves the time of an earlier attempt.
    ...(state === "retrying" && retryAtMs >= updatedAtMs && { dueAtMs: retryAtMs }),
    ...(run && run.queue === queue && { sinceMs: run.sinceMs, worker: run.worker }),
    ...(state === "waiting" && group && { sinceMs: Math.min(group.notBeforeMs, updatedAtMs) }),
  };
}

/** Returns the runs that workers currently report, by message id. */
export async function readReportedRuns(
  records: Records,
): Promise<ReadonlyMap<string, ReportedRun>> {
  const workers = workersIn(await readWorkerRows(records.link, records.now()));
  return new Map(
    workers.flatMap(({ name: worker, queue, running }) =>
      running.map(({ messageId, sinceMs }) => [messageId, { worker, queue, sinceMs }] as const)
    ),
  );
}

/**
 * Collects the active jobs, and the parent ids that recent records refer to.
 *
 * The store orders records by expiry. A job that is running or waiting for parts expires a week
 * ahead or later, whereas a finished job usually expires soon. So the main scan starts a week from
 * now, minus the time for which a worker may go without reporting. A job that has been _stuck_ (not
 * renewed) for longer expires before that point, so a second, shorter scan goes back from there.
 */
async function scanActiveJobs(
  records: Records,
  signal: AbortSignal | undefined,
): Promise<
  {
    active: Map<string, JobRecord>;
    parents: Set<string>;
    isComplete: boolean;
    mayLackStuck: boolean;
  }
> {
  const active = new Map<string, JobRecord>();
  const parents = new Set<string>();
  const borderMs = earliestRunningExpiry(records.now());
  const recentScan = new JobScan(records, signal);
  for await (const page of recentScan.pages({ fromMs: borderMs, untilMs: END_MS })) {
    for (const { id, record } of page) {
      if (record && isActive(record)) active.set(id, record);
      if (record?.parentId !== undefined) parents.add(record.parentId);
    }
  }
  const olderScan = new JobScan(records, signal, MAX_OLDER_RECORDS);
  const fromMs = records.now() + DEFAULT_KEEP_MS;
  for await (const page of olderScan.pages({ fromMs, untilMs: borderMs, backwards: true })) {
    for (const { id, record } of page) if (record && isActive(record)) active.set(id, record);
  }
  return {
    active,
    parents,
    isComplete: !recentScan.isTruncated,
    mayLackStuck: olderScan.isTruncated,
  };
}
