/**
 * Works out when waiting jobs are due, for job listings.
 *
 * A waiting job's record normally expires `UNFINISHED_RETENTION_MS` after the time for which the job was
 * published, so the expiry reveals this _requested time_. But an operator may have sent the job
 * early, so the time is trusted only while the job's _timer_, its delayed message in the companion
 * store, still exists.
 *
 * @module
 */

import { projectionOf } from "../../../core/projection.ts";
import { orUndefined } from "../../../core/thrown.ts";
import type { StoredTimer } from "../../companion/store/store.ts";
import { decodeTimer, type Timer } from "../../companion/timers/timer.ts";
import { PAGE_BYTES } from "../../companion/timers/waiting_timers.ts";
import { type JobRecord, UNFINISHED_RETENTION_MS } from "../../jobs/record_format.ts";
import type { Records } from "../../jobs/record_store.ts";
import { untilAborted } from "./timers.ts";

/** A job whose requested time, `atMs`, is still in the future. */
interface DelayedJob {
  readonly id: string;
  readonly record: JobRecord;
  readonly atMs: number;
}

/** Timers contain whole messages, so each store call fetches only this many. */
const MAX_TIMERS_PER_PAGE = 100;
/** Maximum number of store calls per queue when searching for timers whose ids are unknown. */
const MAX_PAGES_PER_QUEUE = 100;
/** A timer may be written this long after its job's record, and is then due that much later. */
const MAX_WRITE_GAP_MS = 30_000;

/**
 * Returns when a job that has no parts (child jobs) began to wait: the end of its delay if that is
 * known, or else the last change of its record.
 */
export function waitsSince(record: JobRecord, nowMs: number): number {
  const requestedAtMs = requestedAt(record);
  // The requested time of a part is only an upper bound, so it cannot be used here.
  const isDelayEndKnown = record.parentId === undefined && requestedAtMs <= nowMs;
  return isDelayEndKnown ? Math.max(requestedAtMs, record.updatedAtMs) : record.updatedAtMs;
}

/** Returns the due time of each job that is still delayed, keyed by job id. */
export async function dueTimesOf(
  records: Records,
  jobs: Iterable<readonly [id: string, record: JobRecord]>,
  signal: AbortSignal | undefined,
): Promise<ReadonlyMap<string, number>> {
  const nowMs = records.now();
  const delayed = Array.from(jobs, ([id, record]) => ({ id, record, atMs: requestedAt(record) }))
    .filter(({ record }) => record.state === "waiting" && record.attempt === 0)
    .filter(({ record, atMs }) => atMs > Math.max(nowMs, record.updatedAtMs));
  const dueTimes = new Map(delayed.map(({ id, atMs }) => [id, atMs]));

  const withTimerId = delayed.filter(({ record }) => record.timerId !== undefined);
  for await (const [{ id, atMs }, timer] of findTimersById(records, withTimerId, signal)) {
    if (timer === undefined || timer.dueAtMs <= nowMs) dueTimes.delete(id);
    else dueTimes.set(id, Math.min(atMs, timer.dueAtMs));
  }

  // If the broker delays the message itself, there is no timer to check, and nobody can shorten
  // the delay.
  const withoutTimerId = delayed.filter(({ record: { timerId, queue, updatedAtMs }, atMs }) =>
    timerId === undefined && queue !== undefined &&
    !brokerMayDelay(records, queue, atMs - updatedAtMs)
  );
  for (const [queue, queueJobs] of Map.groupBy(withoutTimerId, ({ record }) => record.queue!)) {
    for await (const id of idsWithoutTimer(records, queue, queueJobs, signal)) dueTimes.delete(id);
  }
  return dueTimes;
}

/**
 * Returns the time for which a job was published. A parent job stores it in `group`. For a part (a
 * child job), the result is only an upper bound, because its record lasts as long as its parent's.
 */
function requestedAt({ group, expiresAtMs }: JobRecord): number {
  return group?.notBeforeMs ?? expiresAtMs - UNFINISHED_RETENTION_MS;
}

/**
 * Returns true if the broker, rather than the companion, may be delaying the message. `delayMs` is
 * the difference of two clock readings, so it need only be within a second of a fixed delay tier.
 */
function brokerMayDelay({ link }: Records, queue: string, delayMs: number): boolean {
  const { capabilities, forCompanion } = link.host.transport;
  const delaySupport = forCompanion?.publishDelayOf?.(queue) ?? capabilities.publishDelay;
  if (delaySupport.kind === "tiers") {
    return delaySupport.tiersMs.some((tierMs) => Math.abs(tierMs - delayMs) < 1_000);
  }
  return delaySupport.kind === "native" && delayMs <= (delaySupport.maxMs ?? Infinity);
}

function tryDecodeTimer(storedTimer: Pick<StoredTimer, "data"> | undefined): Timer | undefined {
  return storedTimer && orUndefined(() => decodeTimer(storedTimer.data));
}

/**
 * Yields each job with the timer that its record names. If the store's login is not permitted to
 * call `find`, the timers are undefined, so that the listing omits due times instead of failing.
 */
async function* findTimersById(
  records: Records,
  jobs: readonly DelayedJob[],
  signal: AbortSignal | undefined,
): AsyncGenerator<readonly [DelayedJob, Timer | undefined]> {
  for (let start = 0; start < jobs.length; start += MAX_TIMERS_PER_PAGE) {
    const page = jobs.slice(start, start + MAX_TIMERS_PER_PAGE);
    const ids = page.map(({ record }) => record.timerId!);
    const storedTimers = await untilAborted(
      records.call("read timers", (store, signal) => store.find(ids, signal).catch(() => [])),
      signal,
    );
    for (const [index, job] of page.entries()) yield [job, tryDecodeTimer(storedTimers[index])];
  }
}

/**
 * Yields the ids of the jobs whose timers are gone. A job with a generated id has no `timerId` in
 * its record, so this reads the timers around each job's requested time. Jobs that have not been
 * checked when the page limit is reached are assumed to be still delayed.
 */
async function* idsWithoutTimer(
  records: Records,
  queue: string,
  jobs: readonly DelayedJob[],
  signal: AbortSignal | undefined,
): AsyncGenerator<string> {
  const fullName = records.link.names.of(queue);
  const seenMessageIds = new Set<string | undefined>();
  let cursor = { dueAtMs: 0, id: "" };
  let remainingPages = MAX_PAGES_PER_QUEUE;
  for (const { id, atMs } of jobs.toSorted((a, b) => a.atMs - b.atMs)) {
    // The cursor is shared by all jobs and only moves forward, so that no timer is read twice.
    if (cursor.dueAtMs < atMs) cursor = { dueAtMs: atMs, id: "" };
    while (!seenMessageIds.has(id) && cursor.dueAtMs <= atMs + MAX_WRITE_GAP_MS) {
      if (remainingPages === 0) return;
      remainingPages--;
      const range = { max: MAX_TIMERS_PER_PAGE, maxBytes: PAGE_BYTES, after: cursor };
      const page = await untilAborted(
        records.call("read timers", (store, signal) => store.list(fullName, range, signal)),
        signal,
      );
      for (const timer of page.map(tryDecodeTimer)) {
        seenMessageIds.add(timer && projectionOf(timer.message.body)?.messageId);
      }
      cursor = page.at(-1) ?? { dueAtMs: Infinity, id: "" };
    }
    if (!seenMessageIds.has(id)) yield id;
  }
}
