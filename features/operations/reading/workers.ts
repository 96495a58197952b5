/**
 * Lists the workers of each queue and their activity over the last day. The data comes from the
 * reports that workers write to the _companion_, the store alongside the broker.
 *
 * @module
 */

import { abortSignal, checkOptions, integer } from "../../../internal/util/option_checks.ts";
import type { KeyLoad } from "../../../runtime/api/waits.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import {
  companionAdmin,
  KEPT_MS,
  type MinuteCount,
  type Pause,
  type WorkerQueue,
  type WorkerRow,
} from "../../companion/mod.ts";
import { type Reports, reportsOf } from "../../companion/workers/reports.ts";
import { requireClient } from "../model/client_of.ts";
import { keysOfCappedBacklog } from "./capped_backlog.ts";
import { queueList } from "./queues.ts";
import type { StatsOptions } from "./stats.ts";
import { untilAborted } from "./timers.ts";

/** One process, as the consumer of one queue. */
export interface FoundWorker
  extends WorkerQueue, Pick<WorkerRow, "id" | "name" | "sinceMs" | "seenAtMs"> {}

/** The workers, pause and recent activity of one queue. */
export interface QueueWork {
  /** The work queue's name. */
  readonly queue: string;
  /** The queue's own pause, or else the pause of all queues. Null if neither is in effect. */
  readonly pause: Pause | null;
  /** The queue's live workers. Only workers that use this companion are visible. */
  readonly workers: readonly FoundWorker[];
  /**
   * The last reports of the workers that stopped reporting in the last five minutes. Absent if
   * there are none.
   */
  readonly silent?: readonly FoundWorker[];
  /**
   * Counts for each minute of the last day in which a handler finished, oldest first. A worker
   * resends counts that the companion has not confirmed, so a lost reply can make them too high.
   */
  readonly minutes: readonly MinuteCount[];
  /**
   * The busiest keys of the live workers, if keys have a cap.
   *
   * @internal
   */
  readonly keys?: readonly KeyLoad[];
  /**
   * The keys that a rate limit has refused last.
   *
   * @internal
   */
  readonly limitedKeys?: readonly string[];
}

/** The result of {@linkcode workers}. */
export interface Workforce {
  /** The pause that applies to all queues, or null if there is none. */
  readonly pauseOfAll: Pause | null;
  /** One entry per queue, in the order of the `queues` option, or else sorted by name. */
  readonly queues: readonly QueueWork[];
}

/** Options of {@linkcode workers}. */
export interface WorkersOptions extends Omit<StatsOptions, "queues"> {
  /**
   * The queues to report on.
   *
   * @default {those with a worker, a pause or a timer}
   */
  readonly queues?: readonly string[] | undefined;
  /**
   * How many of the most recent minutes to read counts for.
   *
   * @default {1440}
   */
  readonly lastMinutes?: number | undefined;
}

const MINUTE_MS = 60_000;
const MAX_LISTED_KEYS = 5;
/** The workers' counts are a few seconds old, so a line may exceed a complete count by this factor. */
const MAX_LINE_GROWTH = 1.1;
/** Twice what a worker counts of a line. A SQL store would read every row of a longer one. */
const MAX_LINE_COUNT = 1_000;

/**
 * Lists the workers of each queue. It queries only the companion, so workers without a companion
 * are not listed.
 *
 * @param bq A client with a companion.
 * @param options The queues, and how many minutes of activity to read.
 * @returns The workers, pause and recent activity of each queue.
 * @throws {BabelQueueError} `unsupported` without a companion; `connection` while the companion is
 *   down.
 */
export async function workers(bq: BabelQueue, options: WorkersOptions = {}): Promise<Workforce> {
  const checks = { queues: queueList, lastMinutes: integer(0), signal: abortSignal };
  const { queues, lastMinutes, signal } = checkOptions(options, checks);
  const link = await linkOf(requireClient(bq));
  return await untilAborted(readWorkforce(bq, reportsOf(link), { queues, lastMinutes }), signal);
}

/** Like {@linkcode workers}, but uses worker reports that the caller is already reading. */
export async function readWorkforce(
  bq: BabelQueue,
  pendingReports: Promise<Reports>,
  { queues, lastMinutes }: Omit<WorkersOptions, "signal">,
): Promise<Workforce> {
  const [reports, admin] = await Promise.all([pendingReports, companionAdmin(bq)]);
  const [pauses, timerQueues] = await Promise.all([admin.pauses(), queues ? [] : admin.queues()]);
  const [live, silent] = [workersIn(reports.live), workersIn(reports.silent)];
  // The pause of all queues names no queue.
  const reportedQueues = [...pauses, ...live, ...silent].flatMap(({ queue }) => queue ?? []);
  const queueNames = queues ?? [...timerQueues, ...reportedQueues].sort();
  const liveByQueue = Map.groupBy(live, ({ fullName }) => fullName);
  const silentByQueue = Map.groupBy(silent, ({ fullName }) => fullName);
  const pauseOfAll = pauses.find(({ queue }) => queue === null) ?? null;
  // Key by canonical name, so that two spellings of the same queue produce one entry.
  const byFullName = new Map(queueNames.map((queue) => [admin.fullNameOf(queue), queue]));
  const entries = [...byFullName].map(async ([fullName, queue]): Promise<QueueWork> => {
    const workers = liveByQueue.get(fullName) ?? [];
    return {
      queue,
      pause: pauses.find((pause) =>
        pause.queue !== null && admin.fullNameOf(pause.queue) === fullName
      ) ??
        pauseOfAll,
      workers,
      ...keysOf(workers, await isLineCut(bq, queue, workers)),
      ...(silentByQueue.has(fullName) && { silent: silentByQueue.get(fullName)! }),
      minutes: lastMinutes === 0 ? [] : await admin.minutes(queue, lastMinutes),
    };
  });
  return { pauseOfAll, queues: await Promise.all(entries) };
}

/** Returns the few keys that an operator should see. An empty list is left out. */
export function keysOf(
  live: readonly FoundWorker[],
  isLineCut: boolean = false,
): Pick<QueueWork, "keys" | "limitedKeys"> {
  const keys = busiestKeys(live, isLineCut);
  const limits = live.flatMap(({ waits }) => waits?.rateLimits ?? []);
  const refusedKeys = new Set(limits.flatMap(({ key }) => key ?? []));
  const limitedKeys = [...refusedKeys].slice(0, MAX_LISTED_KEYS);
  return { ...(keys.length > 0 && { keys }), ...(limitedKeys.length > 0 && { limitedKeys }) };
}

/** Returns true if a fair queue's backlog, its _line_, is longer than the workers have counted. */
async function isLineCut(
  bq: BabelQueue,
  queue: string,
  live: readonly FoundWorker[],
): Promise<boolean> {
  const counts = live.flatMap(({ waits: { keys = [], othersInLine } = { held: 0 } }) =>
    othersInLine === undefined
      ? []
      : keys.reduce((sum, { inLine = 0 }) => sum + inLine, othersInLine)
  );
  if (counts.length === 0) return false;
  const line = await (await linkOf(bq)).counts.lineOf(queue, MAX_LINE_COUNT);
  return line > MAX_LINE_GROWTH * Math.max(...counts);
}

/**
 * Adds up the keys that the workers report, and returns those with the most messages.
 *
 * @param isLineCut True if the workers have counted only the head of a fair queue's backlog.
 */
export function busiestKeys(live: readonly FoundWorker[], isLineCut: boolean = false): KeyLoad[] {
  // Such a key is often below its cap for a moment, between one handler and the next.
  const backlogKeys = new Set(keysOfCappedBacklog(live).map(({ key }) => key));
  const loads = live.flatMap(({ waits }) => waits?.keys ?? []);
  return [...Map.groupBy(loads, ({ key }) => key).values()]
    .map((loads) => totalLoadOf(loads, isLineCut))
    .map((load) => backlogKeys.has(load.key) ? { ...load, isAtCap: true } : load)
    .sort((a, b) => b.waiting - a.waiting || b.running - a.running)
    .slice(0, MAX_LISTED_KEYS);
}

function totalLoadOf(loads: readonly KeyLoad[], isLineCut: boolean): KeyLoad {
  const { inLine: _, ...total } = loads.reduce((sum, load) => ({
    // If the key is at its cap in any worker, that worker's report supplies the other fields.
    ...(sum.isAtCap ? sum : load),
    running: sum.running + load.running,
    waiting: sum.waiting + load.waiting,
  }));
  // All workers count the same line. While it drains, the lowest count is the most recent.
  const lineCounts = loads.flatMap(({ inLine }) => inLine ?? []);
  const inLine = lineCounts.length > 0 ? Math.min(...lineCounts) : 0;
  // A bound leaves out the messages in the workers, which would make it look like a moving count.
  const count = isLineCut && inLine > 0
    ? { waiting: inLine, isLowerBound: true }
    : { waiting: total.waiting + inLine };
  // The workers together may fill a shared cap, although none of them reports it as full.
  const fillsSharedCap = total.isShared && total.running >= total.cap;
  return { ...total, ...count, isAtCap: total.isAtCap || fillsSharedCap };
}

/** Flattens worker reports into one entry per process and queue. */
export function workersIn(rows: readonly WorkerRow[]): FoundWorker[] {
  return rows.flatMap(({ id, name, sinceMs, seenAtMs, queues }) =>
    queues.map((queue) => ({ id, name, sinceMs, seenAtMs, ...queue }))
  );
}

/**
 * Sums per-minute counts into the bars of a chart. The last bar ends with the current minute.
 *
 * @param minutes The per-minute counts of a queue.
 * @param nowMs The current time, in Unix milliseconds.
 * @param count The number of bars.
 * @param minutesEach The number of minutes per bar. By default, the bars together cover a day.
 * @returns Every bar, including empty ones. A bar's `minuteMs` is the start of its first minute.
 * @internal Exported for the packages of this library.
 */
export function barsOf(
  minutes: readonly MinuteCount[],
  nowMs: number,
  count: number,
  minutesEach: number = Math.ceil(KEPT_MS / MINUTE_MS / count),
): readonly MinuteCount[] {
  const barMs = minutesEach * MINUTE_MS;
  const startMs = (Math.floor(nowMs / MINUTE_MS) + 1) * MINUTE_MS - count * barMs;
  const bars = Array.from(
    { length: count },
    (_, index) => ({ minuteMs: startMs + index * barMs, handled: 0, failed: 0 }),
  );
  for (const { minuteMs, handled, failed } of minutes) {
    // A worker's clock may be ahead of ours, so minutes in the future go into the last bar.
    const bar = bars[Math.min(count - 1, Math.floor((minuteMs - startMs) / barMs))];
    if (bar === undefined) continue; // The minute is older than the first bar.
    bar.handled += handled;
    bar.failed += failed;
  }
  return bars;
}
