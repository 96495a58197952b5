/**
 * Finds out when waiting jobs are due. A record's expiry reveals the time that was asked for, but an operator may have
 * sent the job early, so that time holds only while its timer exists.
 *
 * @module
 */

import { projectionOf } from "../../../core/projection.ts";
import { orUndefined } from "../../../core/thrown.ts";
import type { StoredTimer } from "../../companion/store/store.ts";
import { decodeTimer, type Timer } from "../../companion/timers/timer.ts";
import { PAGE_BYTES } from "../../companion/timers/waiting_timers.ts";
import { type JobRecord, UNFINISHED_MS } from "../../jobs/record.ts";
import type { Records } from "../../jobs/records.ts";
import { untilAborted } from "./timers.ts";

/** A job that was published for a time which has not come. */
interface Delayed {
  readonly id: string;
  readonly record: JobRecord;
  readonly atMs: number;
}

/** Timers hold whole messages, so a call reads only so many. */
const PAGE = 100;
/** The search for timers that no record names makes at most so many calls for a queue. */
const MAX_PAGES = 100;
/** A delay starts when its timer is written, which may be so many milliseconds after its record. */
const WRITE_GAP_MS = 30_000;

/** Returns the time from which a job without parts waits: the end of its delay if that is known, or its last change. */
export function waitsSince(record: JobRecord, nowMs: number): number {
  const atMs = askedTimeOf(record);
  const isKnown = record.parentId === undefined && atMs <= nowMs;
  return isKnown ? Math.max(atMs, record.updatedAtMs) : record.updatedAtMs;
}

/** Returns the due times of those jobs that are still delayed, by their ids. */
export async function dueTimesOf(
  records: Records,
  jobs: Iterable<readonly [id: string, record: JobRecord]>,
  signal: AbortSignal | undefined,
): Promise<ReadonlyMap<string, number>> {
  const nowMs = records.now();
  const delayed = Array.from(jobs, ([id, record]) => ({ id, record, atMs: askedTimeOf(record) }))
    .filter(({ record }) => record.state === "waiting" && record.attempt === 0)
    .filter(({ record, atMs }) => atMs > Math.max(nowMs, record.updatedAtMs));
  const times = new Map(delayed.map(({ id, atMs }) => [id, atMs]));

  const named = delayed.filter(({ record }) => record.timerId !== undefined);
  for await (const [{ id, atMs }, timer] of namedTimers(records, named, signal)) {
    if (timer === undefined || timer.dueAtMs <= nowMs) times.delete(id);
    else times.set(id, Math.min(atMs, timer.dueAtMs));
  }

  // A delay that the broker keeps has no timer, and nobody can shorten it.
  const unnamed = delayed.filter(({ record: { timerId, queue, updatedAtMs }, atMs }) =>
    timerId === undefined && queue !== undefined &&
    !brokerMayKeep(records, queue, atMs - updatedAtMs)
  );
  for (const [queue, ofQueue] of Map.groupBy(unnamed, ({ record }) => record.queue!)) {
    for await (const id of idsWithoutTimer(records, queue, ofQueue, signal)) times.delete(id);
  }
  return times;
}

/** For a part this is only the latest possible time, because its record lasts as long as that of its parent. */
function askedTimeOf({ group, expiresAtMs }: JobRecord): number {
  return group?.notBeforeMs ?? expiresAtMs - UNFINISHED_MS;
}

/** A record has its delay only roughly, because its two times are two readings of the clock. */
function brokerMayKeep({ link }: Records, queue: string, delayMs: number): boolean {
  const { capabilities, forCompanion } = link.host.transport;
  const by = forCompanion?.publishDelayOf?.(queue) ?? capabilities.publishDelay;
  if (by.kind === "tiers") return by.tiersMs.some((tierMs) => Math.abs(tierMs - delayMs) < 1_000);
  return by.kind === "native" && delayMs <= (by.maxMs ?? Infinity);
}

function timerIn(stored: Pick<StoredTimer, "data"> | undefined): Timer | undefined {
  return stored && orUndefined(() => decodeTimer(stored.data));
}

/** A login may lack the right to `find`. Its list then has no due times, and does not fail. */
async function* namedTimers(
  records: Records,
  jobs: readonly Delayed[],
  signal: AbortSignal | undefined,
): AsyncGenerator<readonly [Delayed, Timer | undefined]> {
  for (let from = 0; from < jobs.length; from += PAGE) {
    const page = jobs.slice(from, from + PAGE);
    const ids = page.map(({ record }) => record.timerId!);
    const stored = await untilAborted(
      records.call("read timers", (store, signal) => store.find!(ids, signal).catch(() => [])),
      signal,
    );
    for (const [at, job] of page.entries()) yield [job, timerIn(stored[at])];
  }
}

/**
 * The record of a job with a generated id does not name its timer, so this reads the timers around each job's time.
 * Those that it has not reached at its limit count as delayed.
 */
async function* idsWithoutTimer(
  records: Records,
  queue: string,
  jobs: readonly Delayed[],
  signal: AbortSignal | undefined,
): AsyncGenerator<string> {
  const name = records.link.names.of(queue);
  const seen = new Set<string | undefined>();
  let after = { dueAtMs: 0, id: "" };
  let pagesLeft = MAX_PAGES;
  for (const { id, atMs } of jobs.toSorted((a, b) => a.atMs - b.atMs)) {
    if (after.dueAtMs < atMs) after = { dueAtMs: atMs, id: "" };
    while (!seen.has(id) && after.dueAtMs <= atMs + WRITE_GAP_MS) {
      if (pagesLeft-- === 0) return;
      const range = { max: PAGE, maxBytes: PAGE_BYTES, after };
      const page = await untilAborted(
        records.call("read timers", (store, signal) => store.list(name, range, signal)),
        signal,
      );
      for (const timer of page.map(timerIn)) {
        seen.add(timer && projectionOf(timer.message.body)?.messageId);
      }
      after = page.at(-1) ?? { dueAtMs: Infinity, id: "" };
    }
    if (!seen.has(id)) yield id;
  }
}
