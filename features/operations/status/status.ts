/**
 * Works out the status of each queue, for the CLI, the inspector and `diagnose`.
 *
 * It gathers `Facts` from the broker's counts and from the _companion_, the store that holds worker
 * reports, pauses and timers (delayed messages). The functions of `detectors.ts` then check the
 * facts for problems, and `withStatus` ranks the results.
 *
 * @module
 */

import { asError } from "../../../core/thrown.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { companionAdmin, linkOf } from "../../companion/admin.ts";
import { KEPT_MS, type UrnWork } from "../../companion/mod.ts";
import { readWorkerRows, type Reports, reportsOf } from "../../companion/workers/reports.ts";
import { MAX_POSTPONED_MS } from "../../companion/timers/timer.ts";
import { CRASH_WINDOW_MS, crashLoopOf } from "./crash_loop.ts";
import {
  detectBacklog,
  detectCrashLoop,
  detectDeferredUrn,
  detectFailing,
  detectHang,
  detectLateSchedule,
  detectNoWorkers,
  detectOverdueTimers,
  detectPause,
  detectStall,
  detectUnhandledUrn,
  type Facts,
  fallbackStatus,
} from "./detectors.ts";
import { detectKeyBacklog, detectLimit } from "./limits.ts";
import type { QueueStatus } from "../model/queue_status.ts";
import { ownGroupFilter } from "./own_group.ts";
import { ratesPerMinute } from "./rates.ts";
import { RECENT_MINUTES } from "./recent.ts";
import type { CountOptions } from "../reading/stats.ts";
import {
  countWithTimers,
  hasCompanion,
  type TimedQueueStats,
  untilAborted,
} from "../reading/timers.ts";
import { mergeUrnStats } from "./urns.ts";
import {
  type FoundWorker,
  keysOf,
  type QueueWork,
  readWorkforce,
  workersIn,
} from "../reading/workers.ts";

/** The counts of a queue, with its status. */
export interface QueueWithStatus extends TimedQueueStats, Pick<QueueWork, "keys" | "limitedKeys"> {
  /** The queue's most important status. */
  readonly status: QueueStatus;
  /** Other problems and limits, such as overdue timers during a pause. */
  readonly further: readonly QueueStatus[];
  /**
   * How many handlers returned and threw per minute, averaged over the last one to two minutes.
   * Under a rate limit with a period above ten seconds, the average covers whole periods and at
   * least three minutes. Requires a companion.
   */
  readonly perMinute?: { readonly handled: number; readonly failed: number };
  /**
   * The attempts per URN since the workers started, for at most 50 URNs, most recent failure first.
   * Absent until a worker reports some to the companion.
   */
  readonly urns?: readonly UrnWork[];
}

const BROKERS_WITH_IN_FLIGHT_AS_READY = ["kafka", "azure-service-bus"];

/**
 * Counts queues as `stats` does, and adds their status and the time of their next timer. It never
 * receives a message. If `queues` is omitted, it also includes queues that the broker does not list
 * because all they have is timers, a worker, a pause or a late schedule.
 *
 * @param bq The client. Without a companion, the status is based on the broker's counts alone.
 * @param options The queues to report on.
 * @returns One entry per work queue. If the companion is down, the call does not reject, and a
 *   queue with no other sign of trouble is `unknown`.
 * @throws {BabelQueueError} `unsupported` if `queues` is omitted and the broker cannot list queues.
 */
export async function statuses(
  bq: BabelQueue,
  options: CountOptions = {},
): Promise<readonly QueueWithStatus[]> {
  const { signal } = options;
  let pendingReports: Promise<Reports> | undefined;
  const readReports = (): Promise<Reports> =>
    pendingReports ??= linkOf(bq).then((link) => reportsOf(link, CRASH_WINDOW_MS));
  let rows = await countWithTimers(bq, options, readReports);
  const nowMs = bq.internals.clock.now();
  const readyHasInFlight = BROKERS_WITH_IN_FLIGHT_AS_READY.includes(bq.transport.name);
  const toRow = (facts: Facts): QueueWithStatus => withStatus({ ...facts, readyHasInFlight });
  if (hasCompanion(bq) && !rows.some(({ timersError }) => timersError)) {
    try {
      return (await untilAborted(readFacts(bq, rows, readReports, nowMs), signal)).map(toRow);
    } catch (error) {
      signal?.throwIfAborted();
      rows = rows.map((row) => ({ ...row, timersError: asError(error) }));
    }
  }
  return rows.map((counts) => toRow({ counts, work: undefined, overdueMs: 0, nowMs }));
}

async function readFacts(
  bq: BabelQueue,
  rows: readonly TimedQueueStats[],
  readReports: () => Promise<Reports>,
  nowMs: number,
): Promise<Facts[]> {
  const admin = await companionAdmin(bq);
  const link = await linkOf(bq);
  const workforce = await readWorkforce(bq, readReports(), {
    queues: rows.map(({ queue }) => queue),
    lastMinutes: RECENT_MINUTES,
  });
  const byFullName = new Map(workforce.queues.map((work) => [admin.fullNameOf(work.queue), work]));
  const { all: recentReports, atMs: readAtMs } = await readReports();
  const recentWorkersByQueue = Map.groupBy(workersIn(recentReports), ({ fullName }) => fullName);
  let lastDayWorkers: Promise<FoundWorker[]> | undefined;
  return await Promise.all(rows.map(async (counts) => {
    const { queue, nextDueAtMs = Infinity } = counts;
    const late = await link.lateSchedules(queue);
    // A claim or a failed publish postpones a timer, so an overdue timer may not look due yet.
    const mayBeOverdue = nextDueAtMs <= nowMs + MAX_POSTPONED_MS;
    const overdueMs = mayBeOverdue ? await link.overdueMs(queue) : 0;
    const fullName = admin.fullNameOf(queue);
    const allWork = byFullName.get(fullName)!;
    const { workers: allWorkers, silent: allSilent = [], ...activity } = allWork;
    const isOwn = ownGroupFilter(bq, counts, [...allWorkers, ...allSilent]);
    const [workers, silent] = [allWorkers.filter(isOwn), allSilent.filter(isOwn)];
    const work = { ...activity, workers, ...(silent.length > 0 && { silent }) };
    const hasOrphanedMessages = counts.inFlight > 0 && workers.length === 0;
    const pastWorkers = hasOrphanedMessages
      ? await (lastDayWorkers ??= readWorkerRows(link, Math.floor(nowMs) - KEPT_MS).then(workersIn))
      : [];
    const dead = pastWorkers.filter((worker) =>
      worker.fullName === fullName && worker.runningCount > 0 && isOwn(worker)
    );
    const crashed = crashLoopOf(recentWorkersByQueue.get(fullName)?.filter(isOwn) ?? [], readAtMs);
    const readMinutes = (lastMinutes: number) => admin.minutes(queue, lastMinutes);
    const perMinute = await ratesPerMinute(allWorkers, work.minutes, readMinutes, nowMs);
    return { counts, work, perMinute, allWorkers, dead, crashed, overdueMs, late, nowMs };
  }));
}

/**
 * Runs the detectors and ranks the results. _Causes_ (paused, no workers, stalled) come before
 * their _effects_ (overdue timers, a backlog). A result with a `condition`, such as failing
 * handlers, has no state of its own and takes the state of the top cause, effect or fallback. A
 * limit that messages wait for comes last, unless it explains a planned stall.
 */
function withStatus(facts: Facts): QueueWithStatus {
  const { counts, work, perMinute } = facts;
  const stall = explainStall(detectStall(facts), facts);
  // A hang outranks a planned stall (a rate limit or a shared cap), but not an unplanned one.
  const stallOrHang = stall && !stall.planned ? stall : detectHang(facts) ?? stall;
  const causes = [detectPause(facts), detectNoWorkers(facts), stallOrHang].flatMap((cause) =>
    cause ?? []
  );
  const effects = [detectOverdueTimers(facts), detectBacklog(facts, causes)].flatMap((effect) =>
    effect ?? []
  );
  const primary = causes[0] ?? effects[0] ?? fallbackStatus(facts);
  const limit = stallOrHang?.planned ? undefined : detectLimit(facts, primary.state);
  const [status = primary, ...further] = causes.concat(
    detectCrashLoop(facts, primary.state) ?? [],
    detectFailing(facts, primary.state) ?? [],
    detectUnhandledUrn(facts, primary.state) ?? [],
    detectDeferredUrn(facts, primary.state) ?? [],
    detectKeyBacklog(facts, primary.state) ?? [],
    effects,
    detectLateSchedule(facts, primary.state) ?? [],
    limit ?? [],
  );
  const urns = mergeUrnStats([...work?.workers ?? [], ...work?.silent ?? []]);
  return {
    ...counts,
    status,
    further,
    ...(perMinute && { perMinute }),
    ...(urns.length > 0 && { urns }),
    ...keysOf(work?.workers ?? [], work?.keys?.some(({ isLowerBound }) => isLowerBound) ?? false),
  };
}

/** Adds the limit's figures to the reason for a planned stall. */
function explainStall(stall: QueueStatus | undefined, facts: Facts): QueueStatus | undefined {
  const limit = stall?.planned && detectLimit(facts, stall.state);
  return limit ? { ...stall, reason: `${stall.reason} ${limit.reason}` } : stall;
}
