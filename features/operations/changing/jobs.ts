/**
 * Lists, shows and cancels jobs, for the command and the inspector. It never reads a queue.
 *
 * @module
 */

import { BabelQueueError } from "../../../core/errors.ts";
import { asError } from "../../../core/thrown.ts";
import { abortSignal, checkOptions, flag, text } from "../../../internal/util/option_checks.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import { rowsAt } from "../../companion/workers/reports.ts";
import { cancelJob as cancel } from "../../jobs/cancelling.ts";
import { Groups, partIdsOf } from "../../jobs/groups.ts";
import {
  decodeRecord,
  DEFAULT_KEEP_MS,
  isFinal,
  type JobRecord,
  MAX_ID_LENGTH,
  recordIdOf,
} from "../../jobs/record.ts";
import { Records } from "../../jobs/records.ts";
import { urnTestOf } from "../filter/term.ts";
import { clientOf } from "../model/client_of.ts";
import type { TraceOptions } from "../reading/find.ts";
import { type FoundJob, foundJobOf, isAmong } from "../model/job_records.ts";
import { END_MS, JobScan, PAGE, renewedFrom } from "../reading/job_scan.ts";
import { dueTimesOf, waitsSince } from "../reading/job_times.ts";
import { queueList } from "../reading/queues.ts";
import { untilAborted } from "../reading/timers.ts";
import { workersIn } from "../reading/workers.ts";

/**
 * A job, with what its worker and its relatives tell.
 *
 * @internal Exported for the packages of this library.
 */
export interface JobDetails extends FoundJob {
  /** The URN of its message; absent in the record of an older publisher. */
  readonly urn?: string;
  /** The causes of its error, if its worker has `deadLetter: { stack: true }`. */
  readonly cause?: string;
  /** The progress of an earlier attempt, while the present one has reported none. */
  readonly lastProgress?: unknown;
  /** The start of its run if its worker reports that, or of its wait, in Unix milliseconds. */
  readonly sinceMs?: number;
  /** For a job that is still delayed: when it is due, in Unix milliseconds. */
  readonly dueAtMs?: number;
  /** The name of the worker that reports its run. */
  readonly worker?: string;
  /** From `findJob`, for a part: the id of the job that waits for it. */
  readonly parentId?: string;
  /** From `findJob`, for a job with parts: the first 50 that have failed. */
  readonly failedParts?: readonly JobDetails[];
}

type Run = Required<Pick<JobDetails, "sinceMs" | "worker">> & { readonly queue: string };
type Entry = readonly [id: string, record: JobRecord];

const CHECKS = { queues: queueList, signal: abortSignal };

/** A list looks for jobs that hang among so many records that were not renewed. */
const MAX_OLDER = 2_000;
const MAX_FAILED_PARTS = 50;

/**
 * Lists the jobs that run, and those that wait for their parts.
 *
 * @param bq A client with a companion.
 * @param options The only queues whose jobs it shows, and a URN as the filter's `urn:` takes it.
 * @returns The jobs, the oldest first. `isComplete` is false when there were too many records to read them all.
 * `mayLackStuck` is true when that holds for the older records, among which are the jobs that hang.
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
  const { queues, signal, urn } = checkOptions(options, { ...CHECKS, urn: text });
  const records = new Records(await linkOf(clientOf(bq)));
  const runs = await untilAborted(runsOf(records), signal);
  const { active, parents, isComplete, mayLackStuck } = await scan(records, signal);
  // Workers name their oldest runs, and a part names its parent, however many records lie before theirs.
  for await (const [id, record] of readRecords(records, [...runs.keys()], signal)) {
    active.set(id, record);
    if (record.parentId !== undefined) parents.add(record.parentId);
  }
  const unread = [...parents].filter((id) => !active.has(id));
  for await (const [id, record] of readRecords(records, unread, signal)) active.set(id, record);
  const hasUrn = urnTestOf(urn);
  const entries = [...active].filter(([, record]) => isActive(record) && isAmong(queues, record))
    .filter(([, record]) => hasUrn(record.urn));
  const jobs = await describeJobs(records, entries, runs, signal);
  const timeOf = ({ sinceMs, updatedAtMs }: JobDetails): number => sinceMs ?? updatedAtMs;
  return {
    jobs: jobs.sort((a, b) => timeOf(a) - timeOf(b)),
    isComplete,
    ...(mayLackStuck && { mayLackStuck }),
  };
}

/**
 * Reads one job, with its failed parts.
 *
 * @param bq A client with a companion.
 * @param id The id of the job.
 * @param options The only queues whose jobs it shows, which also holds for the parent and the parts.
 * @returns The job; undefined without a record.
 * @internal Exported for the packages of this library.
 */
export async function findJob(
  bq: BabelQueue,
  id: string,
  options: Pick<TraceOptions, "queues" | "signal"> = {},
): Promise<JobDetails | undefined> {
  const { queues, signal } = checkOptions(options, CHECKS);
  text("id", id);
  const records = new Records(await linkOf(clientOf(bq)));
  const shown = async (id: string | undefined): Promise<JobRecord | undefined> => {
    for await (const [, record] of readRecords(records, id === undefined ? [] : [id], signal)) {
      if (isAmong(queues, record)) return record;
    }
    return undefined;
  };
  const record = await shown(id);
  if (record === undefined) return undefined;
  const { state, group, parentId } = record;
  const runs = state === "running" ? await untilAborted(runsOf(records), signal) : undefined;
  const failedParts: JobDetails[] = [];
  for await (
    const [id, part] of readRecords(records, group?.ended ? partIdsOf(group) : [], signal)
  ) {
    if (part.state !== "failed" || !isAmong(queues, part)) continue;
    if (failedParts.push(detailsOf(id, part)) === MAX_FAILED_PARTS) break;
  }
  const [job] = await describeJobs(records, [[id, record]], runs, signal);
  return {
    ...job!,
    ...(await shown(parentId) && { parentId: parentId! }),
    ...(group && { failedParts }),
  };
}

/**
 * Cancels a job and its parts, as `jobs.cancel` does. An id without a record is left alone.
 *
 * @param bq A client with a companion.
 * @param id The id of the job.
 * @param options The only queues whose jobs it may change. `dryRun` only checks them, and returns false.
 * @returns True if the job was known and had not ended.
 * @throws {BabelQueueError} `invalid_option` when a part that has not ended is on another queue.
 * @internal Exported for the packages of this library.
 */
export async function cancelJob(
  bq: BabelQueue,
  id: string,
  options: Pick<TraceOptions, "queues"> & { readonly dryRun?: boolean } = {},
): Promise<boolean> {
  const { queues, dryRun } = checkOptions(options, { queues: queueList, dryRun: flag });
  text("id", id);
  const records = new Records(await linkOf(clientOf(bq)));
  const [[, record] = []] = await Array.fromAsync(readRecords(records, [id]));
  if (record === undefined || !isAmong(queues, record)) return false;
  for await (
    const [, part] of readRecords(records, queues && record.group ? partIdsOf(record.group) : [])
  ) {
    if (isFinal(part.state) || isAmong(queues, part)) continue;
    const message = `Cannot cancel job '${id}': some of its parts are outside the allowed queues`;
    throw new BabelQueueError("invalid_option", message);
  }
  return !dryRun && await cancel(records, new Groups(records), id);
}

function isActive({ state, group }: JobRecord): boolean {
  return state === "running" || (state === "waiting" && group !== undefined);
}

/** Returns records as the tools show them. A waiting job gets its due time, or the start of its wait. */
export async function describeJobs(
  records: Records,
  entries: readonly Entry[],
  runs: ReadonlyMap<string, Run> | undefined,
  signal: AbortSignal | undefined,
): Promise<JobDetails[]> {
  const dueTimes = await dueTimesOf(records, entries, signal);
  return entries.map(([id, record]) => {
    const job = detailsOf(id, record, runs);
    if (record.state !== "waiting") return job;
    const dueAtMs = dueTimes.get(id);
    if (dueAtMs !== undefined) return { ...job, dueAtMs };
    return { ...job, sinceMs: job.sinceMs ?? waitsSince(record, records.now()) };
  });
}

/** Returns a record as the tools show it, with its run if a worker reports one. */
function detailsOf(
  id: string,
  record: JobRecord,
  runs?: ReadonlyMap<string, Run>,
): JobDetails {
  const { state, group, queue, urn, cause, lastProgress, updatedAtMs } = record;
  const run = state === "running" ? runs?.get(id) : undefined;
  return {
    ...foundJobOf(id, record),
    ...(urn && { urn }),
    ...(record.error && cause?.updatedAtMs === updatedAtMs && { cause: cause.text }),
    ...(lastProgress !== undefined && { lastProgress }),
    ...(run && run.queue === queue && { sinceMs: run.sinceMs, worker: run.worker }),
    ...(state === "waiting" && group && { sinceMs: Math.min(group.notBeforeMs, updatedAtMs) }),
  };
}

/** Returns the runs that workers report, by the id of their message. */
export async function runsOf(records: Records): Promise<ReadonlyMap<string, Run>> {
  const workers = workersIn(await rowsAt(records.link, records.now()));
  return new Map(
    workers.flatMap(({ name: worker, queue, running }) =>
      running.map(({ messageId, sinceMs }) => [messageId, { worker, queue, sinceMs }] as const)
    ),
  );
}

/** Yields the records that exist, and holds one page at a time, because each may have a large result. */
export async function* readRecords(
  records: Records,
  given: readonly string[],
  signal?: AbortSignal,
): AsyncGenerator<Entry> {
  const ids = given.filter((id) => id !== "" && id.length <= MAX_ID_LENGTH);
  for (let from = 0; from < ids.length; from += PAGE) {
    const page = ids.slice(from, from + PAGE);
    for (const [at, stored] of (await untilAborted(storedOf(records, page), signal)).entries()) {
      const record = stored && decodeRecord(stored.data);
      if (record && record.expiresAtMs > records.now()) yield [page[at]!, record];
    }
  }
}

/** A login that was made for the search of timers may lack the right to `find`, and that is no outage. */
async function storedOf(
  records: Records,
  ids: readonly string[],
): Promise<readonly ({ readonly data: Uint8Array } | undefined)[]> {
  const { link } = records;
  const keys = ids.map((id) => recordIdOf(link.names.jobs, id));
  const found = await records.call<Awaited<ReturnType<typeof storedOf>> | Error>(
    "read jobs",
    (store, signal) => store.find!(keys, signal).catch(asError),
  );
  if (!(found instanceof Error)) return found;
  // If the store is down, this call reports it.
  await rowsAt(link, records.now());
  throw new BabelQueueError("unsupported", `Cannot read jobs: ${found.message}`, { cause: found });
}

/**
 * The store orders records by their expiry. That of a job which runs or waits for parts is at least a week away, and
 * that of a finished one is usually near. So the scan starts a week from now, less the silence of a worker that hangs.
 * A job that has hung for longer lies before that start, so a second, short scan goes back from there.
 */
async function scan(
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
  const [active, parents] = [new Map<string, JobRecord>(), new Set<string>()];
  const borderMs = renewedFrom(records.now());
  const recent = new JobScan(records, signal);
  for await (const page of recent.pages({ fromMs: borderMs, untilMs: END_MS })) {
    for (const { id, record } of page) {
      if (record && isActive(record)) active.set(id, record);
      if (record?.parentId !== undefined) parents.add(record.parentId);
    }
  }
  const older = new JobScan(records, signal, MAX_OLDER);
  const fromMs = records.now() + DEFAULT_KEEP_MS;
  for await (const page of older.pages({ fromMs, untilMs: borderMs, backwards: true })) {
    for (const { id, record } of page) if (record && isActive(record)) active.set(id, record);
  }
  return { active, parents, isComplete: !recent.isCut, mayLackStuck: older.isCut };
}
