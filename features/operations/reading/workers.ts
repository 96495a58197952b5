/**
 * Who consumes which queue, and what they have done in the last day.
 *
 * @module
 */

import { abortSignal, checkOptions, integer } from "../../../internal/util/option_checks.ts";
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
import { clientOf } from "../model/client_of.ts";
import { queueList } from "./queues.ts";
import type { StatsOptions } from "./stats.ts";
import { untilAborted } from "./timers.ts";

/** One process that consumes one queue. */
export interface FoundWorker
  extends WorkerQueue, Pick<WorkerRow, "id" | "name" | "sinceMs" | "seenAtMs"> {}

/** The workers, pause and counts of one queue. */
export interface QueueWork {
  /** Its name. */
  readonly queue: string;
  /** Its own pause, else that of all queues; null without one. */
  readonly pause: Pause | null;
  /** Those of its workers that have this companion. */
  readonly workers: readonly FoundWorker[];
  /**
   * The workers that stopped reporting in the last five minutes, with their last report; absent if
   * there are none.
   */
  readonly silent?: readonly FoundWorker[];
  /** The minutes of the last day in which a handler has ended, the oldest first. */
  readonly minutes: readonly MinuteCount[];
}

/** The result of {@linkcode workers}. */
export interface Workforce {
  /** The pause of all queues; null without one. */
  readonly pauseOfAll: Pause | null;
  /** In the given order, else by name. */
  readonly queues: readonly QueueWork[];
}

/** Options of {@linkcode workers}. */
export interface WorkersOptions extends Omit<StatsOptions, "queues"> {
  /**
   * The queues.
   *
   * @default {those with a worker, a pause or a timer}
   */
  readonly queues?: readonly string[] | undefined;
  /**
   * The number of recent minutes whose counts are read.
   *
   * @default {1440}
   */
  readonly lastMinutes?: number | undefined;
}

const MINUTE_MS = 60_000;

/**
 * Lists the workers of queues. It asks only the companion, so workers without a companion are not
 * listed.
 *
 * @param bq A client with a companion.
 * @param options The queues.
 * @returns Workers, pause and counts of each queue.
 * @throws {BabelQueueError} `unsupported` without a companion; `connection` while the companion is
 *   down.
 */
export async function workers(bq: BabelQueue, options: WorkersOptions = {}): Promise<Workforce> {
  const checks = { queues: queueList, lastMinutes: integer(0), signal: abortSignal };
  const { queues, lastMinutes, signal } = checkOptions(options, checks);
  const link = await linkOf(clientOf(bq));
  return await untilAborted(workforceOf(bq, reportsOf(link), { queues, lastMinutes }), signal);
}

/** As {@linkcode workers}, with the reports that the caller reads. */
export async function workforceOf(
  bq: BabelQueue,
  reading: Promise<Reports>,
  { queues, lastMinutes }: Omit<WorkersOptions, "signal">,
): Promise<Workforce> {
  const [reports, admin] = await Promise.all([reading, companionAdmin(bq)]);
  const [pauses, timed] = await Promise.all([admin.pauses(), queues ? [] : admin.queues()]);
  const [all, silent] = [workersIn(reports.live), workersIn(reports.silent)];
  const names = queues ??
    [...timed, ...[...pauses, ...all, ...silent].flatMap((one) => one.queue ?? [])].sort();
  const liveOf = Map.groupBy(all, ({ fullName }) => fullName);
  const silentOf = Map.groupBy(silent, ({ fullName }) => fullName);
  const pauseOfAll = pauses.find(({ queue }) => queue === null) ?? null;
  // Two spellings of one queue give one entry.
  const byFullName = new Map(names.map((queue) => [admin.fullNameOf(queue), queue]));
  const work = [...byFullName].map(async ([fullName, queue]): Promise<QueueWork> => ({
    queue,
    pause: pauses.find((one) => one.queue !== null && admin.fullNameOf(one.queue) === fullName) ??
      pauseOfAll,
    workers: liveOf.get(fullName) ?? [],
    ...(silentOf.has(fullName) && { silent: silentOf.get(fullName)! }),
    minutes: lastMinutes === 0 ? [] : await admin.minutes(queue, lastMinutes),
  }));
  return { pauseOfAll, queues: await Promise.all(work) };
}

/** Returns one entry for each queue of each process. */
export function workersIn(rows: readonly WorkerRow[]): FoundWorker[] {
  return rows.flatMap(({ id, name, sinceMs, seenAtMs, queues }) =>
    queues.map((queue) => ({ id, name, sinceMs, seenAtMs, ...queue }))
  );
}

/**
 * Sums minutes into the bars of a chart. The last bar ends with the current minute.
 *
 * @param minutes The minutes of a queue.
 * @param nowMs The current time, in Unix milliseconds.
 * @param count The number of bars.
 * @param minutesEach The minutes of one bar; by default the bars cover a day.
 * @returns Every bar, including empty ones, with the start of its first minute.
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
    (_, at) => ({ minuteMs: startMs + at * barMs, handled: 0, failed: 0 }),
  );
  for (const { minuteMs, handled, failed } of minutes) {
    // The clock of a worker may be ahead.
    const bar = bars[Math.min(count - 1, Math.floor((minuteMs - startMs) / barMs))];
    if (bar === undefined) continue;
    bar.handled += handled;
    bar.failed += failed;
  }
  return bars;
}
