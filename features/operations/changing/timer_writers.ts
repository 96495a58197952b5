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
import { batchSizeOf, keepRate } from "../../redrive/batch.ts";
import type { Source } from "../../redrive/source.ts";
import { clientOf } from "../model/client_of.ts";
import { type DroppedJobs, droppedJobsOf } from "./dropped_jobs.ts";
import { sendExtraTicks } from "./extra_ticks.ts";
import { selectionOf } from "../filter/match.ts";
import { exportLine } from "../model/lines.ts";
import { LeftBehind } from "../reading/left_behind.ts";
import { explainNoMatch, LOOK_CHECKS } from "../reading/look.ts";
import { digest, Examined, type FoundMessage } from "../model/message.ts";
import { applyOnce, maxCount, type Plan, SAMPLE_SIZE, tally, type Write } from "../model/plan.ts";
import { Review } from "./review.ts";
import { untilAborted } from "../reading/timers.ts";
import type { DropOptions, WriterOptions } from "./writers.ts";

/** Options that select timers. `signal` aborts the planning or the export. */
export type TimerOptions = Pick<WriterOptions, "where" | "max" | "signal">;

/** Drops or sends a batch of timers, and returns an error for each timer that failed. */
type ChangeTimers = (timers: readonly ListedTimer[], source: Source) => Promise<readonly Error[]>;

const CHECKS = { where: LOOK_CHECKS.where, max: maxCount, signal: abortSignal };

/**
 * Plans to remove timers permanently, including retries, parked timers and unreadable timers. It
 * does not need the broker. A job that waits for a removed timer becomes `failed`.
 *
 * @param bq A client with a companion.
 * @param queue The queue.
 * @param options Filter, maximum, and a callback that saves the removed timers.
 * @returns The plan.
 * @throws {BabelQueueError} `unsupported` without a companion; `connection` while the companion is
 *   down.
 */
export async function planDropTimers(
  bq: BabelQueue,
  queue: string,
  options: TimerOptions & Pick<DropOptions, "keep"> = {},
): Promise<Plan> {
  const { keep, ...checked } = checkOptions(options, { ...CHECKS, keep: callable });
  return await buildPlan(bq, queue, checked, "drop", async (timers) => {
    await keep?.(timers.map((timer) => exportLine(examine(bq, timer), bq.transport.name)));
    await dropTimers(await linkOf(bq), timers.map(({ record }) => record));
    return [];
  });
}

/**
 * Plans to send timers to the broker before they are due, or to retry parked timers. It needs no
 * worker. If a schedule's tick is not due yet, it stays in place and an extra tick is sent.
 *
 * @param bq A client with a companion.
 * @param queue The queue.
 * @param options Filter and maximum.
 * @returns The plan.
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
    const { copied = [], moved } = Object.groupBy(
      timers,
      ({ isTick, dueAtMs }) => isTick && dueAtMs > nowMs ? "copied" : "moved",
    );
    const errors = moved
      ? await sendTimers(await linkOf(bq), moved, source.publish.bind(source))
      : [];
    return [...errors, ...await sendExtraTicks(bq, copied, source)];
  };
  return await buildPlan(bq, queue, checkOptions(options, CHECKS), "now", send);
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
  const tick = await untilAborted(waitingTick(await linkOf(clientOf(bq)), name), signal);
  const send: ChangeTimers = (ticks, source) => sendExtraTicks(bq, ticks, source);
  const plan = await buildPlan(bq, tick.target, { signal }, "now", send, [tick]);
  // Replace the usual `apply`, which reads the timers again. A frequent schedule's tick may
  // already have been sent by the time the operator has reviewed the plan.
  const apply = applyOnce(bq, tick.target, plan.count, async function* (source, _rate, stop) {
    if (stop.aborted) return;
    const errors = await send([tick], source);
    yield { done: 1 - errors.length, failed: errors.length, errors };
  });
  return { ...plan, notes: [`This is an extra tick of '${name}'. Its next tick stays.`], apply };
}

/**
 * Yields the matching timers as the lines of an export. `planImport` restores their due times.
 *
 * @param bq A client with a companion.
 * @param queue The queue.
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
  const { where, max = Infinity, signal } = checkOptions(options, CHECKS);
  const selection = selectionOf(where, clientOf(bq).internals.clock.now());
  let remaining = Math.min(max, selection.max);
  const leftBehind = new LeftBehind();
  for await (const timer of scanTimers(bq, queue, signal)) {
    const message = examine(bq, timer);
    if (!selection.matches(message)) continue;
    yield exportLine(message, bq.transport.name);
    leftBehind.add({ id: message.id, isTick: timer.isTick });
    if (--remaining === 0) break;
  }
  explainNoMatch(bq, selection);
  await leftBehind.warn(bq, signal);
}

function examine(bq: BabelQueue, timer: ListedTimer): Examined {
  return new Examined(timer.target, timer, bq.internals.limits);
}

/** Hashes a timer's id and version to 16 characters, so that a plan can hold a million of them. */
function versionHashOf({ record: { id, version } }: ListedTimer): string {
  return digest([encodeUtf8(`${id} ${version}`)]);
}

/**
 * Yields each of a queue's timers once. When a worker claims a due timer, the timer moves to a
 * later position in the store, where the scan could meet it again, so due timers are tracked.
 */
async function* scanTimers(
  bq: BabelQueue,
  queue: string,
  signal: AbortSignal | undefined,
): AsyncGenerator<ListedTimer> {
  plainName("queue", queue);
  const seenDueTimers = new Set<string>();
  // Side effect: records a due timer. The set grows only if the timer is new.
  const isNew = (timer: ListedTimer): boolean =>
    timer.dueAtMs > bq.internals.clock.now() ||
    seenDueTimers.size < seenDueTimers.add(versionHashOf(timer)).size;
  for await (const page of timerPages(await linkOf(bq), queue, isNew)) {
    signal?.throwIfAborted();
    yield* page;
  }
}

/** Scans `timers` and returns a plan that applies `change` to those that match the filter. */
async function buildPlan(
  bq: BabelQueue,
  queue: string,
  { where, max = Infinity, signal }: TimerOptions,
  action: "drop" | "now",
  change: ChangeTimers,
  timers: AsyncIterable<ListedTimer> | readonly ListedTimer[] = scanTimers(bq, queue, signal),
): Promise<Plan> {
  const nowMs = clientOf(bq).internals.clock.now();
  const selection = selectionOf(where, nowMs);
  const review = new Review(bq, { signal });
  const planned = new Set<string>();
  const skipped = new Map<string, number>();
  const targets = new Map<string, number>();
  const sample: FoundMessage[] = [];
  const notes = new Set<string>();
  let examined = 0;
  for await (const timer of timers) {
    const message = examine(bq, timer);
    examined++;
    if (!selection.matches(message)) continue;
    if (action === "now") {
      if (!isReadable(timer)) {
        tally(skipped, "unreadable");
        continue;
      }
      tally(targets, timer.target);
      review.addLine(message);
    }
    if (timer.dueAtMs <= nowMs && timer.parked === undefined) {
      notes.add(
        "Some are already due. A timer that a worker is sending at this moment arrives regardless of this plan.",
      );
    }
    if (timer.target !== queue) {
      notes.add(`Some are timers of '${timer.target}', for all of its subscribers.`);
    }
    if (timer.isTick && action === "now" && timer.dueAtMs > nowMs) {
      notes.add("Some are the next tick of a schedule. That tick stays, and an extra one is sent.");
    } else if (timer.isTick) {
      notes.add("Some are the next tick of a schedule, which continues with the following tick.");
    }
    if (sample.length < SAMPLE_SIZE) sample.push(message.found());
    if (planned.add(versionHashOf(timer)).size >= Math.min(max, selection.max)) break;
  }
  const reviewed = await review.result(examined);
  const jobs = action === "drop" && planned.size > 0 ? await droppedJobsOf(bq, signal) : {};
  return {
    action,
    timers: true,
    queue,
    count: planned.size,
    examined,
    skipped: Object.fromEntries(skipped),
    targets: Object.fromEntries(targets),
    sample,
    ...reviewed,
    warnings: [...reviewed.warnings, ...selection.warnings, ...jobs.warnings ?? []],
    notes: [...notes, ...jobs.notes ?? []],
    apply: applyOnce(
      bq,
      queue,
      planned.size,
      changePlanned(bq, planned, change, jobs),
      action === "now",
    ),
  };
}

/**
 * Returns the `Write` that rereads the timers and changes the planned ones, deleting each from
 * `planned`. Every batch comes from a fresh read, so that no batch is stale.
 */
function changePlanned(
  bq: BabelQueue,
  planned: Set<string>,
  change: ChangeTimers,
  jobs: DroppedJobs,
): Write {
  return async function* (source, rate, stop) {
    const takeIfPlanned = (timer: ListedTimer): boolean => planned.delete(versionHashOf(timer));
    for await (
      const batch of timerPages(await linkOf(bq), source.queue, takeIfPlanned, batchSizeOf(rate))
    ) {
      if (stop.aborted) return;
      if (batch.length === 0) continue;
      const startMs = source.clock.elapsed();
      const errors = await change(batch, source);
      const jobErrors = await jobs.end?.(batch.map((timer) => examine(bq, timer))) ?? [];
      const failed = errors.length;
      yield { done: batch.length - failed, failed, errors: [...errors, ...jobErrors] };
      await keepRate(source, rate, batch.length, startMs, stop);
    }
  };
}
