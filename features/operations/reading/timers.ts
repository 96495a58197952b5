/**
 * Counts and searches _timers_: delayed messages that wait in the _companion_, the store that a
 * client can have alongside its broker. Their counts are added to the broker's, and they are
 * searched with the same filters as queued messages.
 *
 * @module
 */

import { asError } from "../../../core/thrown.ts";
import { EventLoopYield } from "../../../internal/util/event_loop_yield.ts";
import { abortSignal, checkOptions, text } from "../../../internal/util/option_checks.ts";
import { raceAbort } from "../../../internal/util/timeouts.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { companionAdmin, linkOf } from "../../companion/admin.ts";
import { type Reports, reportsOf } from "../../companion/workers/reports.ts";
import { compileFilter, type Selection } from "../filter/match.ts";
import { requireClient } from "../model/client_of.ts";
import { tryOptionalQuery } from "../model/location.ts";
import { explainNoMatch, LOOK_CHECKS } from "./look.ts";
import { type FoundMessage, ParsedMessage } from "../model/message.ts";
import { checkMaxOption } from "../model/plan.ts";
import type { SearchOptions } from "./search.ts";
import { type CountOptions, countPairs, type QueueStats, stats } from "./stats.ts";

/** Maximum number of matching timers that `remainingTimerWarnings` counts per queue. */
const MAX_COUNTED_TIMERS = 1_000;

/** The counts of one work queue, with details about its timers. */
export interface TimedQueueStats extends QueueStats {
  /** When the next timer is due, in Unix milliseconds. Absent if none, or if all are parked. */
  readonly nextDueAtMs?: number;
  /**
   * True if that timer is a parent job that waits for its parts, so `nextDueAtMs` is its deadline.
   *
   * @internal
   */
  readonly isParentNext?: true;
  /** Why the companion could not be read, if it could not. */
  readonly timersError?: Error;
}

/** A delayed message that waits in the companion and has not reached the broker yet. */
export interface FoundTimer extends FoundMessage {
  /** When the message is due to be sent to the broker, in Unix milliseconds. */
  readonly dueAtMs: number;
  /** True if the message can be cancelled by passing its id to `cancel`. */
  readonly cancelable: boolean;
  /** Why the timer is parked. Present only if workers have stopped trying to send the message. */
  readonly parked?: string;
}

/**
 * Returns true if a client has a companion, the store for timers, worker reports and pauses.
 *
 * @param bq The client.
 * @returns True if the client was created with the `companion` option.
 * @internal Exported for the packages of this library.
 */
export function hasCompanion(bq: BabelQueue): boolean {
  return requireClient(bq).internals.companion !== undefined;
}

/** Waits for `promise`, but rejects with the signal's reason as soon as the signal aborts. */
export function untilAborted<T>(promise: Promise<T>, signal: AbortSignal | undefined): Promise<T> {
  return signal ? raceAbort(promise, signal) : promise;
}

/**
 * Counts queues as `stats` does, and adds the time of each queue's next timer. If `queues` is
 * omitted, it also includes queues that the broker does not list because all they have is timers, a
 * worker, a pause or a late schedule.
 *
 * @param bq The client. Without a companion, the result is the same as from `stats`.
 * @param readReports Lets the caller share one read of the worker reports.
 * @returns One entry per work queue. If the companion is down, the entries have `timers: null` and
 *   the call does not reject.
 */
export async function countWithTimers(
  bq: BabelQueue,
  options: CountOptions,
  readReports: () => Promise<Reports>,
): Promise<readonly TimedQueueStats[]> {
  const rows = await stats(bq, options);
  if (!hasCompanion(bq)) return rows;
  const { queues, cheap, signal } = options;
  try {
    // A null count means that the companion has just failed, so report that error without retrying.
    const failure = rows.some(({ timers }) => timers === null) && bq.health().companion?.error;
    if (failure) throw failure;
    const all = queues
      ? rows
      : await untilAborted(addUnlistedQueues(bq, rows, cheap, readReports), signal);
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
 * Yields the timers of a queue that match a filter, earliest first. It never queries the broker.
 *
 * @param bq A client with a companion.
 * @param queue The queue.
 * @param options The filter, the maximum number of matches, and a timer's `cursor` to resume after.
 * @returns The matching timers.
 * @throws {BabelQueueError} `unsupported` without a companion; `connection` while the companion is
 *   down.
 */
export async function* searchTimers(
  bq: BabelQueue,
  queue: string,
  options: Omit<SearchOptions, "receive" | "onUnseen" | "onUnsure" | "onWholeQueue"> = {},
): AsyncIterable<FoundTimer> {
  const checks = {
    where: LOOK_CHECKS.where,
    signal: abortSignal,
    max: checkMaxOption,
    after: text,
  };
  const { where, signal, max = Infinity, after } = checkOptions(options, checks);
  const selection = compileFilter(where, requireClient(bq).internals.clock.now());
  let remaining = Math.min(max, selection.max);
  const range = { signal, after, max: selection.matchesAll ? remaining : Infinity };
  for await (const message of scanTimers(bq, queue, range)) {
    if (!selection.matches(message)) continue;
    yield message.toFoundMessage() as FoundTimer;
    remaining--;
    if (remaining === 0) return;
  }
  explainNoMatch(bq, selection, after);
}

/** Yields the timers of a queue, earliest first, in the form that filters can test. */
export async function* scanTimers(
  bq: BabelQueue,
  queue: string,
  { signal, after, max = Infinity }: Pick<SearchOptions, "signal" | "after" | "max">,
): AsyncIterable<ParsedMessage> {
  const { clock, limits } = bq.internals;
  const range = {
    max: Math.min(max, Number.MAX_SAFE_INTEGER),
    ...(after !== undefined && { after }),
  };
  // SQLite answers synchronously, so a long search must yield to the event loop to see an abort.
  const eventLoop = new EventLoopYield(clock);
  try {
    for await (const timer of (await companionAdmin(bq)).timers(queue, range)) {
      await eventLoop.ifOverdue();
      signal?.throwIfAborted();
      yield new ParsedMessage(queue, timer, limits);
    }
  } finally {
    eventLoop.close();
  }
}

/**
 * Returns warnings for a plan that drops messages by filter, because matching timers survive the
 * drop. For a dead-letter queue, the timers of the queues that feed it are checked too.
 */
export async function remainingTimerWarnings(
  bq: BabelQueue,
  queue: string,
  selection: Selection,
  signal: AbortSignal | undefined,
): Promise<string[]> {
  if (!hasCompanion(bq)) return [];
  const warnings = await tryOptionalQuery(bq, signal, async (signal) => {
    const queuesWithTimers = await (await companionAdmin(bq)).queues();
    const sentences: string[] = [];
    for (
      const name of new Set([
        queue,
        ...queuesWithTimers.filter((other) => bq.internals.deadLetterQueueOf(other) === queue),
      ])
    ) {
      let count = 0;
      for await (const timer of scanTimers(bq, name, { signal })) {
        if (selection.matches(timer)) count++;
        if (count === MAX_COUNTED_TIMERS) break;
      }
      if (count === 0) continue;
      const summary = count === 1
        ? "1 matching timer remains"
        : `${count}${count === MAX_COUNTED_TIMERS ? " or more" : ""} matching timers remain`;
      sentences.push(
        `${summary} in the companion for '${name}'. To drop timers too, run 'bq timers drop' ` +
          "with the same filter.",
      );
    }
    return sentences;
  });
  return warnings ??
    ["Matching timers may remain: the search of the companion did not finish."];
}

/** Lists the queues with timers (`timed`), and with a worker, pause or late schedule (`used`). */
export async function companionQueues(
  bq: BabelQueue,
  readReports: () => Promise<Reports> = () => linkOf(bq).then(reportsOf),
): Promise<{ timed: readonly string[]; used: readonly string[] }> {
  const admin = await companionAdmin(bq);
  const [timed, { live, silent }, pauses, late] = await Promise.all([
    admin.queues(),
    readReports(),
    admin.pauses(),
    linkOf(bq).then((link) => link.lateSchedules()),
  ]);
  const usages = [...[...live, ...silent].flatMap(({ queues }) => queues), ...pauses, ...late];
  return { timed, used: [...new Set(usages.flatMap(({ queue }) => queue ?? []))] };
}

/** Adds rows for the queues that only the companion knows about, and sorts all rows by name. */
async function addUnlistedQueues(
  bq: BabelQueue,
  rows: readonly QueueStats[],
  cheap: boolean | undefined,
  readReports: () => Promise<Reports>,
): Promise<QueueStats[]> {
  const known = new Set(rows.flatMap(({ queue, deadLetterQueue }) => [queue, deadLetterQueue]));
  const { timed, used } = await companionQueues(bq, readReports);
  const pairs = [...new Set([...timed, ...used])].filter((queue) => !known.has(queue)).map((
    queue,
  ) => (
    {
      queue,
      deadLetterQueue: bq.internals.deadLetterQueueOf(queue),
      unlisted: !used.includes(queue),
    }
  ));
  const extraRows = await countPairs(bq, pairs, undefined, cheap);
  return [...rows, ...extraRows].sort((a, b) => a.queue < b.queue ? -1 : 1);
}

/** Adds `nextDueAtMs` to a row, and its timer count if that is still missing. */
async function withTimers(
  bq: BabelQueue,
  row: QueueStats,
  cheap: boolean | undefined,
): Promise<TimedQueueStats> {
  if (row.timers === 0) return row;
  const link = await linkOf(bq);
  // If the broker's count failed, the queue's timers have not been counted yet.
  const countedRow = row.timers === undefined
    ? { ...row, ...await link.size(row.queue, row, cheap) }
    : row;
  if (countedRow.timers === null) throw link.error;
  const nextDueAtMs = await link.counts.nextDueAtMs(row.queue);
  return { ...countedRow, ...(nextDueAtMs !== undefined && { nextDueAtMs }) };
}
