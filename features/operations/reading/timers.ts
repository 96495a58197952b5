/**
 * The timers of a companion: counted beside the broker's messages, and searched with the same filter.
 *
 * @module
 */

import { asError } from "../../../core/thrown.ts";
import { EventLoopYield } from "../../../internal/util/event_loop_yield.ts";
import { abortSignal, checkOptions, text } from "../../../internal/util/option_checks.ts";
import { firstOf } from "../../../internal/util/time_outs.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { companionAdmin, linkOf } from "../../companion/admin.ts";
import { type Reports, reportsOf } from "../../companion/workers/reports.ts";
import { type Selection, selectionOf } from "../filter/match.ts";
import { clientOf } from "../model/client_of.ts";
import { aside } from "../model/location.ts";
import { explainNoMatch, LOOK_CHECKS } from "./look.ts";
import { Examined, type FoundMessage } from "../model/message.ts";
import { maxCount } from "../model/plan.ts";
import type { SearchOptions } from "./search.ts";
import { type CountOptions, type QueueStats, stats, statsOf } from "./stats.ts";

/** A drop counts the timers that it leaves up to this number. */
const MAX_REMAINING = 1_000;

/** The counts of one work queue, with what its companion knows. */
export interface TimedQueueStats extends QueueStats {
  /** The time of its earliest timer, in Unix milliseconds; absent without one, or when all are parked. */
  readonly nextDueAtMs?: number;
  /** The reason why `timers` is null. */
  readonly timersError?: Error;
}

/** A message that waits in the companion. No broker has it yet. */
export interface FoundTimer extends FoundMessage {
  /** The time at which it goes to the broker, in Unix milliseconds. */
  readonly dueAtMs: number;
  /** True if `cancel` accepts its id. */
  readonly cancelable: boolean;
  /** The reason why workers have stopped trying to send it. */
  readonly parked?: string;
}

/**
 * Returns true if a client has a companion, the store of timers, workers and pauses.
 *
 * @param bq The client.
 * @returns True with the option `companion`.
 */
export function hasCompanion(bq: BabelQueue): boolean {
  return clientOf(bq).internals.companion !== undefined;
}

/** Waits for an answer of the companion, or rejects with the reason of the signal. */
export function untilAborted<T>(answer: Promise<T>, signal: AbortSignal | undefined): Promise<T> {
  return signal ? firstOf(answer, signal) : answer;
}

/**
 * Counts queues as `stats` does, and adds the time of the next timer. Without `queues`, it also
 * includes queues that the broker does not list because they have nothing but timers, a worker, a
 * pause or a late schedule.
 *
 * @param bq The client. Without a companion, the result is that of `stats`.
 * @param options The queues.
 * @returns One entry for each work queue. A companion that is down gives `timers: null`, instead of
 *   a rejection.
 */
export function statsWithTimers(
  bq: BabelQueue,
  options: CountOptions = {},
): Promise<readonly TimedQueueStats[]> {
  return timedStatsOf(bq, options, () => linkOf(bq).then(reportsOf));
}

/** As {@linkcode statsWithTimers}, with the caller's way to the reports of workers. */
export async function timedStatsOf(
  bq: BabelQueue,
  options: CountOptions,
  reports: () => Promise<Reports>,
): Promise<readonly TimedQueueStats[]> {
  const rows = await stats(bq, options);
  if (!hasCompanion(bq)) return rows;
  const { queues, cheap, signal } = options;
  try {
    const failure = rows.some(({ timers }) => timers === null) && bq.health().companion?.error;
    if (failure) throw failure;
    const all = queues ? rows : await untilAborted(withUnlisted(bq, rows, cheap, reports), signal);
    return await untilAborted(Promise.all(all.map((row) => withTimers(bq, row, cheap))), signal);
  } catch (error) {
    signal?.throwIfAborted();
    return rows.map((row) => ({
      ...row,
      delayed: row.delayed - (row.timers ?? 0),
      timers: null,
      timersError: asError(error),
    }));
  }
}

/**
 * Yields the timers of a queue that match a filter, the earliest first. It never asks the broker.
 *
 * @param bq A client with a companion.
 * @param queue The queue.
 * @param options Filter, maximum, and the `cursor` of a timer.
 * @returns The timers.
 * @throws {BabelQueueError} `unsupported` without a companion; `connection` while the companion is
 *   down.
 */
export async function* searchTimers(
  bq: BabelQueue,
  queue: string,
  options: Omit<SearchOptions, "receive" | "onUnseen" | "onUnsure" | "onWholeQueue"> = {},
): AsyncIterable<FoundTimer> {
  const checks = { where: LOOK_CHECKS.where, signal: abortSignal, max: maxCount, after: text };
  const { where, signal, max = Infinity, after } = checkOptions(options, checks);
  const selection = selectionOf(where, clientOf(bq).internals.clock.now());
  let left = Math.min(max, selection.max);
  const range = { signal, after, max: selection.all ? left : Infinity };
  for await (const message of examinedTimers(bq, queue, range)) {
    if (!selection.matches(message)) continue;
    yield message.found() as FoundTimer;
    if (--left === 0) return;
  }
  explainNoMatch(bq, selection, after);
}

/** Yields the timers of a queue, the earliest first. */
export async function* examinedTimers(
  bq: BabelQueue,
  queue: string,
  { signal, after, max = Infinity }: Pick<SearchOptions, "signal" | "after" | "max">,
): AsyncIterable<Examined> {
  const { clock, limits } = bq.internals;
  const range = {
    max: Math.min(max, Number.MAX_SAFE_INTEGER),
    ...(after !== undefined && { after }),
  };
  // SQLite answers at once, so a long search would block its own signal.
  const turns = new EventLoopYield(clock);
  try {
    for await (const timer of (await companionAdmin(bq)).timers(queue, range)) {
      await turns.ifOverdue();
      signal?.throwIfAborted();
      yield new Examined(queue, timer, limits);
    }
  } finally {
    turns.close();
  }
}

/** Warns of the matching timers that a drop on a queue leaves: its own, or those of the queue whose dead letters it has. */
export async function remainingTimers(
  bq: BabelQueue,
  queue: string,
  selection: Selection,
  signal: AbortSignal | undefined,
): Promise<string[]> {
  if (!hasCompanion(bq)) return [];
  const warnings = await aside(bq, signal, async (signal) => {
    const all = await (await companionAdmin(bq)).queues();
    const found: string[] = [];
    for (
      const name of new Set([
        queue,
        ...all.filter((one) => bq.internals.deadLetterQueueOf(one) === queue),
      ])
    ) {
      let count = 0;
      for await (const timer of examinedTimers(bq, name, { signal })) {
        if (selection.matches(timer)) count++;
        if (count === MAX_REMAINING) break;
      }
      if (count === 0) continue;
      const some = count === 1
        ? "1 matching timer remains"
        : `${count}${count === MAX_REMAINING ? " or more" : ""} matching timers remain`;
      found.push(`${some} in the companion for '${name}'; 'bq timers drop' takes the same filter.`);
    }
    return found;
  });
  return warnings ??
    ["Matching timers may remain: the companion could not be searched to its end."];
}

/** Returns the queues that have timers, and those that have a worker, a pause or a late schedule. */
export async function companionQueues(
  bq: BabelQueue,
  reports: () => Promise<Reports> = () => linkOf(bq).then(reportsOf),
): Promise<{ timed: readonly string[]; used: readonly string[] }> {
  const admin = await companionAdmin(bq);
  const [timed, { live, silent }, pauses, late] = await Promise.all([
    admin.queues(),
    reports(),
    admin.pauses(),
    linkOf(bq).then((link) => link.lateSchedules()),
  ]);
  const users = [...[...live, ...silent].flatMap(({ queues }) => queues), ...pauses, ...late];
  return { timed, used: [...new Set(users.flatMap(({ queue }) => queue ?? []))] };
}

async function withUnlisted(
  bq: BabelQueue,
  rows: readonly QueueStats[],
  cheap: boolean | undefined,
  reports: () => Promise<Reports>,
): Promise<QueueStats[]> {
  const known = new Set(rows.flatMap(({ queue, deadLetterQueue }) => [queue, deadLetterQueue]));
  const { timed, used } = await companionQueues(bq, reports);
  const pairs = [...new Set([...timed, ...used])].filter((queue) => !known.has(queue)).map((
    queue,
  ) => (
    {
      queue,
      deadLetterQueue: bq.internals.deadLetterQueueOf(queue),
      unlisted: !used.includes(queue),
    }
  ));
  const more = await statsOf(bq, pairs, undefined, cheap);
  return [...rows, ...more].sort((a, b) => a.queue < b.queue ? -1 : 1);
}

async function withTimers(
  bq: BabelQueue,
  row: QueueStats,
  cheap: boolean | undefined,
): Promise<TimedQueueStats> {
  if (row.timers === 0) return row;
  const link = await linkOf(bq);
  // A queue that the broker does not list has not been counted yet.
  const counted = row.timers === undefined
    ? { ...row, ...await link.size(row.queue, row, cheap) }
    : row;
  if (counted.timers === null) throw link.error;
  const nextDueAtMs = await link.counts.nextDueAtMs(row.queue);
  return { ...counted, ...(nextDueAtMs !== undefined && { nextDueAtMs }) };
}
