/**
 * Operations that drop, send and export _timers_: delayed messages that wait in the _companion_, a
 * store alongside the broker. A _tick_ is a schedule's message, which also waits as a timer. A
 * _parked_ timer has been set aside because it cannot be published.
 *
 * A plan to drop or send timers remembers a hash of each selected timer. Its `apply` reads the
 * timers again and changes those whose hash it knows, so it skips any that have been replaced.
 *
 * @module
 */

import { encodeUtf8 } from "../../../core/text.ts";
import { codeOf } from "../../../core/thrown.ts";
import {
  abortSignal,
  callable,
  checkOptions,
  plainName,
} from "../../../internal/util/option_checks.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import {
  dropTimers,
  isReadable,
  type ListedTimer,
  sendTimers,
  timerPages,
  waitingTick,
} from "../../companion/timer_changes.ts";
import { Records } from "../../jobs/record_store.ts";
import { batchSizeOf, throttle } from "../../redrive/batch.ts";
import type { Source } from "../../redrive/source.ts";
import { requireClient } from "../model/client_of.ts";
import { describeAncestors, startingParentIds, UNKNOWN_PARENTS } from "./ancestor_words.ts";
import { type DroppedJobs, planJobFailures } from "./dropped_jobs.ts";
import { sendExtraTicks } from "./extra_ticks.ts";
import { isQueueAllowed } from "../filter/access.ts";
import { compileFilter } from "../filter/match.ts";
import { exportLine } from "../model/lines.ts";
import { LeftBehind } from "../reading/left_behind.ts";
import { explainNoMatch, LOOK_CHECKS } from "../reading/look.ts";
import { digest, type FoundMessage, ParsedMessage } from "../model/message.ts";
import {
  applyOnce,
  checkMaxOption,
  type Plan,
  SAMPLE_SIZE,
  tally,
  type Write,
} from "../model/plan.ts";
import { liveTicks, type Match, waitingParents } from "./timer_exceptions.ts";
import { createRefMatcher } from "./plan_scan.ts";
import { Review } from "./review.ts";
import { untilAborted } from "../reading/timers.ts";
import { findWaitingAncestors, type WaitingAncestor } from "./waiting_ancestors.ts";
import { checkRefList, type DropOptions, type WriterOptions } from "./writers.ts";

/** Options that select timers. `signal` aborts the planning or the export. */
export type TimerOptions = Pick<WriterOptions, "where" | "max" | "signal">;

/** Drops or sends a batch of timers, and returns an error for each timer that failed. */
type ChangeTimers = (timers: readonly ListedTimer[], source: Source) => Promise<readonly Error[]>;

/** The number of matching timers whose job records are read in one call. */
const MATCHES_PER_READ = 100;
/** Maximum number of timers removed per store call. With its ancestors, a batch can have more. */
const MAX_TIMERS_PER_DROP = 500;

const TIMER_CHECKS = { where: LOOK_CHECKS.where, max: checkMaxOption, signal: abortSignal };

/**
 * Plans to remove timers permanently, including retries, parked timers and unreadable timers. It
 * does not need the broker. A job whose own timer is removed becomes `failed`. A parent job
 * that matches the filter and loses all its unfinished parts is dropped too, on whichever queue.
 * The plan's warnings name the other parents, which will start. The next tick of a schedule
 * stays, unless it is parked.
 *
 * @param bq A client with a companion.
 * @param queue The queue whose timers are removed.
 * @param options Filter, maximum, refs, and a callback that saves the removed timers. With `refs`,
 *   no other timer is removed, not even a parent's.
 * @returns A plan that changes nothing until you call its `apply`.
 * @throws {BabelQueueError} `unsupported` without a companion; `connection` while the companion is
 *   down.
 */
export async function planDropTimers(
  bq: BabelQueue,
  queue: string,
  options: TimerOptions & Pick<DropOptions, "keep" | "refs"> = {},
): Promise<Plan> {
  const checks = { ...TIMER_CHECKS, keep: callable, refs: checkRefList };
  const { keep, ...timerOptions } = checkOptions(options, checks);
  return await buildPlan(bq, queue, timerOptions, "drop", async (timers) => {
    await keep?.(toExportLines(bq, timers));
    const records = timers.map(({ record }) => record);
    while (records.length > 0) {
      await dropTimers(await linkOf(bq), records.splice(0, MAX_TIMERS_PER_DROP));
    }
    return [];
  });
}

/**
 * Plans to send timers to the broker before they are due, or to retry parked timers. It needs no
 * worker. If a schedule's tick is not due yet, it stays in place and an extra tick is sent. A
 * parent job that waits for its parts stays, unless the filter names its `id` or `ref`.
 *
 * @param bq A client with a companion.
 * @param queue The queue whose timers are sent.
 * @param options Filter and maximum.
 * @returns A plan that changes nothing until you call its `apply`.
 * @throws {BabelQueueError} `unsupported` without a companion; `connection` while the companion is
 *   down.
 */
export async function planSendTimers(
  bq: BabelQueue,
  queue: string,
  options: TimerOptions = {},
): Promise<Plan> {
  const send: ChangeTimers = async (timers, source) => {
    const nowMs = source.clock.now();
    const { copied: futureTicks = [], moved: otherTimers } = Object.groupBy(
      timers,
      ({ isTick, dueAtMs }) => isTick && dueAtMs > nowMs ? "copied" : "moved",
    );
    const errors = otherTimers
      ? await sendTimers(await linkOf(bq), otherTimers, source.publish.bind(source))
      : [];
    return [...errors, ...await sendExtraTicks(bq, futureTicks, source)];
  };
  return await buildPlan(bq, queue, checkOptions(options, TIMER_CHECKS), "now", send);
}

/**
 * Plans to send an extra tick of a schedule, with a new id, a new trace and the current time.
 *
 * @param bq A client with a companion.
 * @param name The schedule's name.
 * @param options A signal that aborts the planning.
 * @returns The plan. It leaves the next tick in place.
 * @throws {BabelQueueError} `invalid_option` for a schedule that does not exist or has no waiting
 *   tick; `unsupported` without a companion; `connection` while the companion is down.
 */
export async function planRunSchedule(
  bq: BabelQueue,
  name: string,
  options: Pick<TimerOptions, "signal"> = {},
): Promise<Plan> {
  const { signal } = checkOptions(options, { signal: abortSignal });
  const tick = await untilAborted(waitingTick(await linkOf(requireClient(bq)), name), signal);
  const send: ChangeTimers = (ticks, source) => sendExtraTicks(bq, ticks, source);
  const plan = await buildPlan(bq, tick.target, { signal }, "now", send, [tick]);
  // Replace the usual `apply`, which reads the timers again. A frequent schedule's tick may
  // already have been sent by the time the operator has reviewed the plan.
  const apply = applyOnce(bq, tick.target, plan.count, async function* (source, _rate, stop) {
    if (stop.aborted) return;
    const errors = await send([tick], source);
    yield { done: 1 - errors.length, failed: errors.length, errors };
  });
  return {
    ...plan,
    notes: [
      `This sends an extra tick of the schedule '${name}'. The next scheduled tick is not ` +
      "affected.",
    ],
    apply,
  };
}

/**
 * Yields the matching timers as the lines of an export. `planImport` restores their due times.
 *
 * @param bq A client with a companion.
 * @param queue The queue whose timers are exported.
 * @param options Filter and maximum.
 * @returns One line for each timer, without the line break.
 * @throws {BabelQueueError} `unsupported` without a companion; `connection` while the companion is
 *   down.
 */
export async function* exportTimers(
  bq: BabelQueue,
  queue: string,
  options: TimerOptions = {},
): AsyncIterable<string> {
  const { where, max = Infinity, signal } = checkOptions(options, TIMER_CHECKS);
  const selection = compileFilter(where, requireClient(bq).internals.clock.now());
  let remaining = Math.min(max, selection.max);
  // Warns at the end if the timers depend on job records or schedules, which an export omits.
  const omittedState = new LeftBehind();
  for await (const timer of scanTimers(bq, queue, signal)) {
    const message = toMessage(bq, timer);
    if (!selection.matches(message)) continue;
    yield exportLine(message, bq.transport.name);
    omittedState.add({ id: message.id, isTick: timer.isTick });
    remaining--;
    if (remaining === 0) break;
  }
  explainNoMatch(bq, selection);
  await omittedState.warn(bq, signal);
}

function toMessage(bq: BabelQueue, timer: ListedTimer): ParsedMessage {
  return new ParsedMessage(timer.target, timer, bq.internals.limits);
}

function toExportLines(bq: BabelQueue, timers: readonly ListedTimer[]): string[] {
  return timers.map((timer) => exportLine(toMessage(bq, timer), bq.transport.name));
}

/** Hashes a timer's id and version to 16 characters, so that a plan can hold a million of them. */
function hashTimer({ record: { id, version } }: ListedTimer): string {
  return digest([encodeUtf8(`${id} ${version}`)]);
}

/**
 * Yields each of a queue's timers once. A worker that claims a due timer moves it to a later
 * position in the store, where the scan could read it again, so the scan remembers due timers.
 */
async function* scanTimers(
  bq: BabelQueue,
  queue: string,
  signal: AbortSignal | undefined,
): AsyncGenerator<ListedTimer> {
  plainName("queue", queue);
  const seenDueTimers = new Set<string>();
  // Also adds a due timer to `seenDueTimers`. If the set grows, the timer had not been seen.
  const isNew = (timer: ListedTimer): boolean =>
    timer.dueAtMs > bq.internals.clock.now() ||
    seenDueTimers.size < seenDueTimers.add(hashTimer(timer)).size;
  for await (const page of timerPages(await linkOf(bq), queue, isNew)) {
    signal?.throwIfAborted();
    yield* page;
  }
}

/**
 * Scans `timers` and returns a plan that applies `change` to those that match the filter. The
 * action `now` sends timers to the broker immediately. A `drop` needs no broker connection.
 */
async function buildPlan(
  bq: BabelQueue,
  queue: string,
  { where, max = Infinity, signal, refs }: TimerOptions & Pick<DropOptions, "refs">,
  action: "drop" | "now",
  change: ChangeTimers,
  timers: AsyncIterable<ListedTimer> | readonly ListedTimer[] = scanTimers(bq, queue, signal),
): Promise<Plan> {
  const nowMs = requireClient(bq).internals.clock.now();
  const selection = compileFilter(where, nowMs);
  const review = new Review(bq, { signal });
  const plannedHashes = new Set<string>();
  const skippedByReason = new Map<string, number>();
  const countByTarget = new Map<string, number>();
  const sample: FoundMessage[] = [];
  const notes = new Set<string>();
  let examinedCount = 0;
  const exceptions = action === "now" ? waitingParents(bq, where) : liveTicks(bq);
  const limit = Math.min(max, selection.max, refs?.length ?? Infinity);
  const claimRef = refs ? createRefMatcher(refs) : () => true;
  /** Yields the timers to change. It reads no further than the plan's limit requires. */
  async function* selectTimers(): AsyncGenerator<Match> {
    const matches: Match[] = [];
    for await (const timer of timers) {
      const message = toMessage(bq, timer);
      examinedCount++;
      if (!selection.matches(message) || !claimRef(message)) continue;
      matches.push({ timer, message });
      if (matches.length < Math.min(MATCHES_PER_READ, limit - plannedHashes.size)) continue;
      yield* await exceptions.filter(matches.splice(0));
    }
    yield* await exceptions.filter(matches);
  }
  for await (const { timer, message } of selectTimers()) {
    if (action === "now") {
      if (!isReadable(timer)) {
        tally(skippedByReason, "unreadable");
        continue;
      }
      tally(countByTarget, timer.target);
      // The review checks a timer's target queue as it does for a line of an import.
      review.addImport(message);
    }
    if (timer.dueAtMs <= nowMs && timer.parked === undefined) {
      notes.add(
        "Some of these timers are already due. If a worker is sending a timer right now, its " +
          "message will arrive regardless of this plan.",
      );
    }
    if (timer.target !== queue) {
      notes.add(
        `Some of these timers belong to '${timer.target}', so this plan affects all of its ` +
          "subscribers.",
      );
    }
    if (timer.isTick && action === "now" && timer.dueAtMs > nowMs) {
      notes.add(
        "Some of these timers are a schedule's next tick (its next run). This plan sends an " +
          "extra tick now, and the scheduled tick is still sent when it is due.",
      );
    } else if (timer.isTick) {
      notes.add(
        "Some of these timers are a schedule's next tick (its next run). Only that tick is " +
          "affected: the schedule continues with the following tick.",
      );
    }
    if (sample.length < SAMPLE_SIZE) sample.push(message.toFoundMessage());
    if (plannedHashes.add(hashTimer(timer)).size >= limit) break;
  }
  selection.assertNoNearMiss();
  const reviewFindings = await review.result(examinedCount);
  const jobs = action === "drop" && plannedHashes.size > 0 ? await planJobFailures(bq, signal) : {};
  // A second filter, because `selection` draws its warnings from the messages that it tests.
  const parentFilter = compileFilter(where, nowMs);
  const planParent = ({ timer, record, fate }: WaitingAncestor): boolean => {
    if (timer === undefined) return false;
    if (plannedHashes.has(hashTimer(timer))) return true;
    const mayDrop = fate === "starts" && plannedHashes.size < limit &&
      isQueueAllowed(bq, record.queue);
    const message = toMessage(bq, timer);
    if (!mayDrop || !parentFilter.matches(message) || !claimRef(message)) return false;
    plannedHashes.add(hashTimer(timer));
    examinedCount++;
    if (sample.length < SAMPLE_SIZE) sample.push(message.toFoundMessage());
    return true;
  };
  const ancestors = jobs.failJobs
    ? await planParents(bq, queue, plannedHashes, planParent, signal)
    : [];
  async function* exportLines(): AsyncGenerator<string> {
    const batches = takePlannedTimers(bq, queue, new Set(plannedHashes), jobs, Infinity);
    for await (const batch of batches) yield* toExportLines(bq, batch);
  }
  return {
    action,
    timers: true,
    queue,
    count: plannedHashes.size,
    examined: examinedCount,
    skipped: Object.fromEntries(skippedByReason),
    targets: Object.fromEntries(countByTarget),
    sample,
    ...reviewFindings,
    warnings: [
      ...reviewFindings.warnings,
      ...exceptions.warnings(),
      ...selection.warnings,
      ...jobs.warnings ?? [],
      ...ancestors ? describeAncestors(bq, ancestors) : [UNKNOWN_PARENTS],
    ],
    notes: [...notes, ...jobs.notes ?? []],
    ...action === "drop" &&
      { startingParentIds: startingParentIds(bq, ancestors ?? []), exportLines },
    apply: applyOnce(
      bq,
      queue,
      plannedHashes.size,
      createTimerWrite(bq, plannedHashes, change, jobs),
      action === "now",
    ),
  };
}

/**
 * Offers each waiting ancestor of the planned jobs to `planParent`, and returns them all, or
 * undefined if the records may not be read. It reads the timers again, because a plan does not keep
 * their ids.
 */
async function planParents(
  bq: BabelQueue,
  queue: string,
  plannedHashes: ReadonlySet<string>,
  planParent: (ancestor: WaitingAncestor) => boolean,
  signal: AbortSignal | undefined,
): Promise<WaitingAncestor[] | undefined> {
  const link = await linkOf(bq);
  async function* plannedIds(): AsyncGenerator<string[]> {
    const unseen = new Set(plannedHashes);
    for await (const page of timerPages(link, queue, (timer) => unseen.delete(hashTimer(timer)))) {
      signal?.throwIfAborted();
      yield page.map((timer) => toMessage(bq, timer).id);
      if (unseen.size === 0) return;
    }
  }
  try {
    const options = { alsoEnds: planParent, signal };
    return await findWaitingAncestors(new Records(link), plannedIds(), options);
  } catch (error) {
    // Credentials created only for drops may not be allowed to read records.
    if (codeOf(error) !== "unsupported") throw error;
    return undefined;
  }
}

/**
 * Rereads the timers, and yields the planned ones in batches, which may be empty. It deletes each
 * from `plannedHashes`. Every batch comes from a fresh read, so that no batch is stale.
 */
async function* takePlannedTimers(
  bq: BabelQueue,
  queue: string,
  plannedHashes: Set<string>,
  jobs: DroppedJobs,
  rate: number,
): AsyncGenerator<ListedTimer[]> {
  const takeIfPlanned = (timer: ListedTimer): boolean => plannedHashes.delete(hashTimer(timer));
  const link = await linkOf(bq);
  const records = new Records(link);
  for await (const page of timerPages(link, queue, takeIfPlanned, batchSizeOf(rate))) {
    // Failing a job can start its parent, so the parent's timer must be gone by then.
    const ancestors = jobs.failJobs && page.length > 0 && plannedHashes.size > 0
      ? await findWaitingAncestors(records, [page.map((timer) => toMessage(bq, timer).id)])
      : [];
    yield [...page, ...ancestors.flatMap(({ timer }) => timer ?? []).filter(takeIfPlanned)];
    if (plannedHashes.size === 0) return;
  }
}

function createTimerWrite(
  bq: BabelQueue,
  plannedHashes: Set<string>,
  change: ChangeTimers,
  jobs: DroppedJobs,
): Write {
  return async function* (source, rate, stop) {
    for await (const batch of takePlannedTimers(bq, source.queue, plannedHashes, jobs, rate)) {
      if (stop.aborted) return;
      if (batch.length === 0) continue;
      const startMs = source.clock.elapsed();
      const errors = await change(batch, source);
      const jobErrors = await jobs.failJobs?.(batch.map((timer) => toMessage(bq, timer))) ?? [];
      const failed = errors.length;
      yield { done: batch.length - failed, failed, errors: [...errors, ...jobErrors] };
      await throttle(source, rate, batch.length, startMs, stop);
    }
  };
}
