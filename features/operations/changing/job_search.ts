/**
 * Finds jobs by state, for the `bq` command and the inspector.
 *
 * The companion (the store alongside the broker) orders job records by expiry and has no index on
 * state, so a search may have to read every record. But expiry hints at state: unfinished and
 * cancelled jobs expire a week after they were last written or are due, and so do failed jobs by
 * default. Most done jobs expire `keepMs` after they finish. To read the likeliest records first, a
 * search:
 *
 * 1. Picks a _border_: the expiry around which recent jobs in the wanted state are expected. For
 *    cancelled jobs it is the current time, because they are all read as one span.
 * 2. Splits the records into up to three _spans_ of expiry times, and scans them in turn.
 * 3. Stops at `max` jobs or at the read limit of `JobScan`, and returns a cursor to resume from.
 *
 * Finished jobs are therefore listed newest first, but parts, failed parents, and jobs that were
 * cancelled before they were due may be out of order. A job that changes between two pages may
 * appear twice.
 *
 * @module
 */

import { toHex } from "../../../core/hex.ts";
import { orUndefined } from "../../../core/thrown.ts";
import {
  abortSignal,
  checkOptions,
  integer,
  refuseOption,
  text,
} from "../../../internal/util/option_checks.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import {
  DEFAULT_KEEP_MS,
  expiryOf,
  isFinal,
  type JobRecord,
  UNFINISHED_RETENTION_MS,
} from "../../jobs/record_format.ts";
import { Records } from "../../jobs/record_store.ts";
import type { JobState } from "../../jobs/mod.ts";
import { createUrnMatcher } from "../filter/term.ts";
import { requireClient } from "../model/client_of.ts";
import type { TraceOptions } from "../reading/find.ts";
import { isInQueues } from "../model/job_records.ts";
import {
  earliestRunningExpiry,
  END_MS,
  JobScan,
  type Position,
  type ScannedRecord,
  type Span,
} from "../reading/job_scan.ts";
import { describeJobs, type JobDetails, readReportedRuns } from "./jobs.ts";
import { queueList } from "../reading/queues.ts";
import { untilAborted } from "../reading/timers.ts";

/**
 * One page of results from a job search.
 *
 * @internal Exported for the packages of this library.
 */
export interface JobSearch {
  /** The jobs that match. */
  readonly jobs: readonly JobDetails[];
  /** Pass this as `after` to get the next page. Absent on the last page. */
  readonly next?: string;
  /** True if the read limit came before `max` jobs were found. False if `mayLackOld` is set. */
  readonly isCut: boolean;
  /**
   * True if a search for unfinished jobs reached the read limit among finished ones. It can then
   * only have missed jobs that have not changed for six days.
   */
  readonly mayLackOld?: boolean;
  /**
   * True if `next` skips the remaining records that expire in one millisecond, because other queues
   * have more records with that expiry than one request can read.
   */
  readonly skips?: boolean;
}

/** Where a search resumes: its border, the index of its span, and the position within that span. */
interface Cursor {
  readonly borderMs: number;
  readonly span: number;
  readonly position?: Position | undefined;
}

const CHECKS = { queues: queueList, signal: abortSignal, urn: text, max: integer(1), after: text };

/** How far a worker's clock may run ahead while its jobs are still read first. */
const CLOCK_SKEW_MS = 60_000;

/**
 * The length of the _last-day span_. With a `keepMs` of up to a day, done jobs expire within
 * it. An unfinished job falls in it only on its record's last day, so a search for unfinished jobs
 * reads this span last.
 */
const LAST_DAY_MS = 86_400_000 + CLOCK_SKEW_MS;
const LAST_DAY_SPAN = 2;

/**
 * Lists the jobs in one state.
 *
 * @param bq A client with a companion.
 * @param state Only jobs in this state are listed.
 * @param options `queues` and `urn` restrict the jobs, and `urn` has the syntax of the filter term
 *   `urn:`. `max` limits the page size, and `after` takes the `next` of the previous page.
 * @returns The jobs, and a cursor for the next page.
 * @internal Exported for the packages of this library.
 */
export async function searchJobs(
  bq: BabelQueue,
  state: JobDetails["state"],
  options: Pick<TraceOptions, "queues" | "signal"> & {
    readonly urn?: string | undefined;
    readonly max?: number | undefined;
    readonly after?: string | undefined;
  } = {},
): Promise<JobSearch> {
  const { queues, signal, urn, max = Infinity, after } = checkOptions(options, CHECKS);
  const cursor = after === undefined ? undefined : decodeCursor(state, after);
  const records = new Records(await linkOf(requireClient(bq)));
  const runs = state === "running"
    ? await untilAborted(readReportedRuns(records), signal)
    : undefined;
  const scan = new JobScan(records, signal);
  const nowMs = records.now();
  const borderMs = cursor?.borderMs ?? await estimateBorder(state, scan, nowMs);
  const spans = planSpans(state, nowMs, borderMs);
  const matchesUrn = createUrnMatcher(urn);
  const matchesById = new Map<string, JobRecord>();
  const describeMatches = async (): Promise<JobDetails[]> =>
    sortForDisplay(state, await describeJobs(records, [...matchesById], runs, signal));

  for (let span = cursor?.span ?? 0; span < spans.length; span++) {
    let position = span === cursor?.span ? cursor.position : undefined;
    let lastRead: ScannedRecord | undefined;
    const nextCursor = (): string => encodeCursor(state, { borderMs, span, position });
    for await (const page of scan.pages(spans[span]!, position)) {
      for (lastRead of page) {
        const { id, record } = lastRead;
        const isVisible = isInQueues(queues, record ?? {});
        const isMatch = isVisible && record?.state === state && record.expiresAtMs > nowMs &&
          matchesUrn(record.urn);
        if (isMatch && matchesById.size === max) {
          return { jobs: await describeMatches(), next: nextCursor(), isCut: false };
        }
        if (isMatch) matchesById.set(id, record);
        // The caller sees the cursor, so it must not reveal the id of a job outside `queues`. Use
        // the start of that job's millisecond, whose records the next request then reads again.
        if (isVisible) position = lastRead;
        else if (position?.dueAtMs !== lastRead.dueAtMs) position = expiryEdge(lastRead, "start");
      }
    }
    // `scan.isTruncated` means that the scan has reached its read limit.
    if (!scan.isTruncated) continue;
    // If the cursor has not advanced, the next request would stop here too. Skip this millisecond.
    const isStuck = nextCursor() === after;
    if (isStuck) position = expiryEdge(lastRead!, "end");
    const result = {
      jobs: await describeMatches(),
      next: nextCursor(),
      isCut: matchesById.size < max,
      skips: isStuck,
    };
    const mayLackOld = result.isCut && span === LAST_DAY_SPAN && isFinal(lastRead?.record?.state);
    return mayLackOld ? { ...result, isCut: false, mayLackOld } : result;
  }
  return { jobs: await describeMatches(), isCut: false };
}

/**
 * Sorts finished jobs by their last change, newest first. The store's order is not enough, because
 * a job that was cancelled before it was due keeps its later expiry.
 */
function sortForDisplay(state: JobState, jobs: JobDetails[]): JobDetails[] {
  return isFinal(state) ? jobs.sort((a, b) => b.updatedAtMs - a.updatedAtMs) : jobs;
}

/** Returns where a scan enters or leaves a record's expiry (`dueAtMs`). The id "" sorts first. */
function expiryEdge({ dueAtMs, backwards }: ScannedRecord, edge: "start" | "end"): Position {
  const isUpper = edge === "start" ? backwards : !backwards;
  return { dueAtMs: isUpper ? dueAtMs + 1 : dueAtMs, id: "" };
}

/** Picks the border. Only workers know `keepMs`, so it is estimated from the first records. */
async function estimateBorder(state: JobState, scan: JobScan, nowMs: number): Promise<number> {
  // `earliestRunningExpiry` is the earliest expiry of a record that its worker is still renewing.
  if (state === "running" || state === "retrying") return earliestRunningExpiry(nowMs);
  if (state === "cancelled") return nowMs;
  const keepMs = state === "failed"
    ? await estimateFailedRetention(scan, nowMs)
    : longestRetention((await sampleFinished(scan, nowMs)).filter((record) => {
      if (state === "done") return record.state === "done";
      // Failed jobs that are kept for a week lie among the waiting ones, so no border parts them.
      return record.state !== "failed" || retentionOf(record) < UNFINISHED_RETENTION_MS;
    }));
  const borderMs = Math.min(END_MS, nowMs + keepMs + CLOCK_SKEW_MS);
  if (state !== "waiting") return borderMs;
  return Math.min(Math.max(borderMs, nowMs + LAST_DAY_MS), earliestRunningExpiry(nowMs));
}

/** Estimates the workers' `keepFailedMs`. */
async function estimateFailedRetention(scan: JobScan, nowMs: number): Promise<number> {
  const sample = await sampleFinished(scan, nowMs);
  // Failed jobs are usually kept longer, so the first page may hold only done jobs. Sample again
  // past them.
  sample.push(...await sampleFinished(scan, nowMs + longestRetention(sample) + CLOCK_SKEW_MS));
  // The second page may hold only waiting jobs. Assume the default if no record shows an option.
  const showsOption = sample.some((record) =>
    record.state === "failed" || retentionOf(record) !== DEFAULT_KEEP_MS
  );
  return showsOption ? longestRetention(sample) : UNFINISHED_RETENTION_MS;
}

/**
 * Returns the records of one page whose retention depends on the workers' options. Others, such as
 * those of unfinished jobs, are kept for a week whatever `keepMs` is.
 */
async function sampleFinished(scan: JobScan, fromMs: number): Promise<JobRecord[]> {
  for await (const page of scan.pages({ fromMs, untilMs: END_MS })) {
    return page.flatMap(({ record }) => record ?? [])
      .filter((record) => expiryOf(record, { keepMs: 0 }) === record.updatedAtMs);
  }
  return [];
}

function retentionOf({ expiresAtMs, updatedAtMs }: JobRecord): number {
  return expiresAtMs - updatedAtMs;
}

/** Returns at least the default of `keepMs`. */
function longestRetention(records: readonly JobRecord[]): number {
  return Math.max(DEFAULT_KEEP_MS, ...records.map(retentionOf));
}

/**
 * Returns the spans in reading order. Each write moves an unfinished record to a later expiry,
 * where a backward scan would miss it, so a search for unfinished jobs reads `farSpan` forwards.
 */
function planSpans(state: JobState, nowMs: number, borderMs: number): readonly Span[] {
  const nearSpan = { fromMs: nowMs, untilMs: borderMs, backwards: true };
  const farSpan = { fromMs: borderMs, untilMs: END_MS, backwards: isFinal(state) };
  if (state === "cancelled") return [farSpan];
  if (isFinal(state)) return [nearSpan, farSpan];
  const lastDayMs = Math.min(borderMs, nowMs + LAST_DAY_MS);
  return [farSpan, { ...nearSpan, fromMs: lastDayMs }, { ...nearSpan, untilMs: lastDayMs }];
}

/** Returns `<state>.<borderMs>.<span>[.<expiry>x<id>]`. The id is hex, to avoid shell quoting. */
function encodeCursor(state: JobState, { borderMs, span, position }: Cursor): string {
  const prefix = `${state}.${borderMs}.${span}`;
  if (position === undefined) return prefix;
  const hexId = toHex(new TextEncoder().encode(position.id));
  return `${prefix}.${position.dueAtMs}x${hexId}`;
}

function decodeCursor(state: JobState, cursor: string): Cursor {
  const [, cursorState, borderMs, span, dueAtMs, hexId = ""] =
    /^(\w+)\.(\d{1,16})\.([0-2])(?:\.(\d{1,16})x([\da-f]*))?$/.exec(cursor) ?? [];
  // Decodes the hex as UTF-8, by turning each pair of digits into a percent escape.
  const id = orUndefined(() => decodeURIComponent(hexId.replace(/..?/g, "%$&")));
  if (cursorState !== state || id === undefined) {
    return refuseOption(
      "after",
      cursor,
      `a cursor returned by an earlier listing of ${state} jobs`,
    );
  }
  const position = dueAtMs === undefined ? undefined : { dueAtMs: Number(dueAtMs), id };
  return { borderMs: Number(borderMs), span: Number(span), position };
}
