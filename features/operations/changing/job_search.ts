/**
 * Finds jobs by their state. No index knows a state, so a search reads all records, the likeliest first.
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
import { DEFAULT_KEEP_MS, expiryOf, isFinal, type JobRecord } from "../../jobs/record.ts";
import { Records } from "../../jobs/records.ts";
import type { JobState } from "../../jobs/mod.ts";
import { urnTestOf } from "../filter/term.ts";
import { clientOf } from "../model/client_of.ts";
import type { TraceOptions } from "../reading/find.ts";
import { isAmong } from "../model/job_records.ts";
import {
  END_MS,
  JobScan,
  type Position,
  renewedFrom,
  type Scanned,
  type Span,
} from "../reading/job_scan.ts";
import { describeJobs, type JobDetails, runsOf } from "./jobs.ts";
import { queueList } from "../reading/queues.ts";
import { untilAborted } from "../reading/timers.ts";

/**
 * One answer of a search for jobs.
 *
 * @internal Exported for the packages of this library.
 */
export interface JobSearch {
  /** The jobs that match. */
  readonly jobs: readonly JobDetails[];
  /** The `after` of the next request; absent at the end. */
  readonly next?: string;
  /** True when the limit of a request has stopped it before it had `max` jobs, unless `mayLackOld` is set. */
  readonly isCut: boolean;
  /** True when it has stopped among finished jobs, so that it can only lack jobs that have not changed for six days. */
  readonly mayLackOld?: boolean;
  /** True when `next` skips the rest of a millisecond, in which other queues have more records than a request reads. */
  readonly skips?: boolean;
}

/** Where a search goes on: the border between its spans, the number of its span, and the position in that. */
interface Place {
  readonly borderMs: number;
  readonly span: number;
  readonly position?: Position | undefined;
}

const CHECKS = { queues: queueList, signal: abortSignal, urn: text, max: integer(1), after: text };

/** A worker's clock may be so many milliseconds ahead, and its jobs still come first. */
const SKEW_MS = 60_000;

/**
 * With a `keepMs` of up to a day, finished jobs expire within so many milliseconds. An unfinished job lies among them
 * only on the last day of its week, so a search for such jobs reads this span last.
 */
const LAST_DAY_MS = 86_400_000 + SKEW_MS;
const LAST_DAY_SPAN = 2;

/**
 * Lists the jobs in one state.
 *
 * @param bq A client with a companion.
 * @param state The state.
 * @param options The only queues whose jobs it shows, a URN as the filter's `urn:` takes it, the most jobs, and
 *   `next` of the last answer.
 * @returns The jobs, and where to go on.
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
  const given = after === undefined ? undefined : decodePlace(state, after);
  const records = new Records(await linkOf(clientOf(bq)));
  const runs = state === "running" ? await untilAborted(runsOf(records), signal) : undefined;
  const scan = new JobScan(records, signal);
  const nowMs = records.now();
  const borderMs = given?.borderMs ?? await borderOf(state, scan, nowMs);
  const spans = spansOf(state, nowMs, borderMs);
  const hasUrn = urnTestOf(urn);
  const found = new Map<string, JobRecord>();
  const jobs = async (): Promise<JobDetails[]> =>
    inOrder(state, await describeJobs(records, [...found], runs, signal));

  for (let span = given?.span ?? 0; span < spans.length; span++) {
    let position = span === given?.span ? given.position : undefined;
    let last: Scanned | undefined;
    const next = (): string => encodePlace(state, { borderMs, span, position });
    for await (const page of scan.pages(spans[span]!, position)) {
      for (last of page) {
        const { id, record } = last;
        const isVisible = isAmong(queues, record ?? {});
        const matches = isVisible && record?.state === state && record.expiresAtMs > nowMs &&
          hasUrn(record.urn);
        if (matches && found.size === max) {
          return { jobs: await jobs(), next: next(), isCut: false };
        }
        if (matches) found.set(id, record);
        // The caller sees the place, so it must not name a hidden job. The next request reads those of its time again.
        if (isVisible) position = last;
        else if (position?.dueAtMs !== last.dueAtMs) position = edgeOf(last, "start");
      }
    }
    if (!scan.isCut) continue;
    const skips = next() === after;
    if (skips) position = edgeOf(last!, "end");
    const answer = { jobs: await jobs(), next: next(), isCut: found.size < max, skips };
    const mayLackOld = answer.isCut && span === LAST_DAY_SPAN && isFinal(last?.record?.state);
    return mayLackOld ? { ...answer, isCut: false, mayLackOld } : answer;
  }
  return { jobs: await jobs(), isCut: false };
}

/** A job that was cancelled before it was due keeps its later expiry, so the store's order is not that of the cancels. */
function inOrder(state: JobState, jobs: JobDetails[]): JobDetails[] {
  return isFinal(state) ? jobs.sort((a, b) => b.updatedAtMs - a.updatedAtMs) : jobs;
}

/** Returns the position at which a scan enters or leaves the millisecond of a record. */
function edgeOf({ dueAtMs, backwards }: Scanned, edge: "start" | "end"): Position {
  const isUpper = edge === "start" ? backwards : !backwards;
  return { dueAtMs: isUpper ? dueAtMs + 1 : dueAtMs, id: "" };
}

/** Returns the expiry at which a search starts. Only the workers know `keepMs`, but the first records reveal it. */
async function borderOf(state: JobState, scan: JobScan, nowMs: number): Promise<number> {
  if (state === "running" || state === "retrying") return renewedFrom(nowMs);
  if (state === "cancelled") return nowMs;
  let keepMs = Math.max(DEFAULT_KEEP_MS, await retentionFrom(nowMs, state, scan));
  if (state === "failed") {
    // With `keepFailedMs`, failed records lie beyond all the done ones of a busy day.
    keepMs = Math.max(keepMs, await retentionFrom(nowMs + keepMs + SKEW_MS, state, scan));
  }
  const borderMs = Math.min(END_MS, nowMs + keepMs + SKEW_MS);
  if (state !== "waiting") return borderMs;
  return Math.min(Math.max(borderMs, nowMs + LAST_DAY_MS), renewedFrom(nowMs));
}

/** Returns the longest retention among one page of records, or 0. That of failed jobs says nothing about done ones. */
async function retentionFrom(fromMs: number, state: JobState, scan: JobScan): Promise<number> {
  let keepMs = 0;
  for await (const page of scan.pages({ fromMs, untilMs: END_MS })) {
    for (const { record } of page) {
      if (record === undefined || (state === "done" && record.state !== "done")) continue;
      const followsOptions = expiryOf(record, { keepMs: 0 }) === record.updatedAtMs;
      if (followsOptions) keepMs = Math.max(keepMs, record.expiresAtMs - record.updatedAtMs);
    }
    break;
  }
  return keepMs;
}

/** A write moves an unfinished record to a later expiry. A scan backwards would miss it, so those are read forwards. */
function spansOf(state: JobState, nowMs: number, borderMs: number): readonly Span[] {
  const near = { fromMs: nowMs, untilMs: borderMs, backwards: true };
  const far = { fromMs: borderMs, untilMs: END_MS, backwards: isFinal(state) };
  if (state === "cancelled") return [far];
  if (isFinal(state)) return [near, far];
  const lastDayMs = Math.min(borderMs, nowMs + LAST_DAY_MS);
  return [far, { ...near, fromMs: lastDayMs }, { ...near, untilMs: lastDayMs }];
}

/** An id may have any character, and a place must pass through a shell unquoted. */
function encodePlace(state: JobState, { borderMs, span, position }: Place): string {
  const start = `${state}.${borderMs}.${span}`;
  if (position === undefined) return start;
  const hex = toHex(new TextEncoder().encode(position.id));
  return `${start}.${position.dueAtMs}x${hex}`;
}

function decodePlace(state: JobState, place: string): Place {
  const [, itsState, borderMs, span, dueAtMs, hex = ""] =
    /^(\w+)\.(\d{1,16})\.([0-2])(?:\.(\d{1,16})x([\da-f]*))?$/.exec(place) ?? [];
  const id = orUndefined(() => decodeURIComponent(hex.replace(/..?/g, "%$&")));
  if (itsState !== state || id === undefined) {
    return refuseOption("after", place, `the place that a list of ${state} jobs has named`);
  }
  const position = dueAtMs === undefined ? undefined : { dueAtMs: Number(dueAtMs), id };
  return { borderMs: Number(borderMs), span: Number(span), position };
}
