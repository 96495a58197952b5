/**
 * Builds the plans that drop or send _timers_: delayed messages in the companion's store. A _tick_
 * is a schedule's next message. A _parent_ is a job that waits, as a timer, for other jobs.
 *
 * @module
 */

import { codeOf } from "../../../core/thrown.ts";
import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import type { ListedTimer } from "../../companion/timer_changes.ts";
import { Records } from "../../jobs/record_store.ts";
import { throttle } from "../../redrive/batch.ts";
import type { Source } from "../../redrive/source.ts";
import { describeAncestors, startingParentIds, UNKNOWN_PARENTS } from "./ancestor_words.ts";
import { type DroppedJobs, planJobFailures } from "./dropped_jobs.ts";
import { isQueueAllowed } from "../filter/access.ts";
import { compileFilter } from "../filter/match.ts";
import { applyOnce, type Plan, tally, type Write } from "../model/plan.ts";
import { type PlannedTimers, scanTimers, toExportLines, toMessage } from "./planned_timers.ts";
import { type DraftOptions, TimerDraft } from "./timer_draft.ts";
import { liveTicks, waitingParents } from "./timer_exceptions.ts";
import { findWaitingAncestors, type WaitingAncestor } from "./waiting_ancestors.ts";

/** Drops or sends a batch of timers, and returns an error for each timer that failed. */
export type ChangeTimers = (
  timers: readonly ListedTimer[],
  source: Source,
) => Promise<readonly Error[]>;

const ONE_TICK_NOTE =
  "Some of these timers are a schedule's next tick (its next run). Only that tick is " +
  "affected: the schedule continues with the following tick.";
const EXTRA_TICK_NOTE =
  "Some of these timers are a schedule's next tick (its next run). This plan sends an " +
  "extra tick now, and the scheduled tick is still sent when it is due.";

/** Scans a queue's timers, and returns a plan that applies `drop` to those that match. */
export async function buildDropPlan(
  bq: BabelQueue,
  queue: string,
  options: DraftOptions,
  drop: ChangeTimers,
): Promise<Plan> {
  const { signal } = options;
  const draft = new TimerDraft(bq, queue, options);
  const { planned } = draft;
  const exceptions = liveTicks(bq);
  for await (const match of draft.select(scanTimers(bq, queue, signal), exceptions)) {
    draft.add(match, ONE_TICK_NOTE);
    if (draft.isFull) break;
  }
  const reviewed = await draft.finishScan();
  const jobs = planned.size > 0 ? await planJobFailures(bq, signal) : {};
  const ancestors = jobs.failJobs ? await planParents(bq, queue, options, draft) : [];
  const warnings = [
    ...jobs.warnings ?? [],
    ...ancestors === "unknown" ? [UNKNOWN_PARENTS] : describeAncestors(bq, ancestors),
  ];
  const findings = { skipped: {}, targets: {}, reviewed, exceptions, warnings, notes: jobs.notes };
  async function* exportLines(): AsyncGenerator<string> {
    for await (const batch of planned.copy().drain(queue, jobs, Infinity)) {
      yield* toExportLines(bq, batch);
    }
  }
  const needsBroker = false;
  return {
    ...draft.describe({ action: "drop", ...findings }),
    startingParentIds: startingParentIds(bq, ancestors === "unknown" ? [] : ancestors),
    exportLines,
    apply: applyOnce(
      bq,
      queue,
      planned.size,
      createTimerWrite(bq, planned, drop, jobs),
      needsBroker,
    ),
  };
}

/** Selects the timers to send immediately. Returns them, and their plan without its `apply`. */
export async function draftSendPlan(
  bq: BabelQueue,
  queue: string,
  options: DraftOptions,
  timers: AsyncIterable<ListedTimer> | readonly ListedTimer[],
): Promise<{ description: Omit<Plan, "apply">; planned: PlannedTimers }> {
  const draft = new TimerDraft(bq, queue, options);
  const exceptions = waitingParents(bq, options.where);
  const skippedByReason = new Map<string, number>();
  const countByTarget = new Map<string, number>();
  for await (const match of draft.select(timers, exceptions)) {
    const { timer, message } = match;
    if (!timer.isReadable) {
      tally(skippedByReason, "unreadable");
      continue;
    }
    tally(countByTarget, timer.target);
    // The review checks a timer's target queue as it does for a line of an import.
    draft.review.addImport(message);
    draft.add(match, timer.dueAtMs > draft.nowMs ? EXTRA_TICK_NOTE : ONE_TICK_NOTE);
    if (draft.isFull) break;
  }
  const description = draft.describe({
    action: "now",
    skipped: Object.fromEntries(skippedByReason),
    targets: Object.fromEntries(countByTarget),
    reviewed: await draft.finishScan(),
    exceptions,
  });
  return { description, planned: draft.planned };
}

/**
 * Adds to a drop the selected parents that it would otherwise start. Returns all waiting ancestors
 * of the planned jobs, or `unknown` if their records may not be read.
 */
async function planParents(
  bq: BabelQueue,
  queue: string,
  { where, signal }: DraftOptions,
  draft: TimerDraft,
): Promise<WaitingAncestor[] | "unknown"> {
  // A second filter, because the draft's own draws its warnings from the messages that it tests.
  const filter = compileFilter(where, draft.nowMs);
  const offerToPlan = ({ timer, record, fate }: WaitingAncestor): boolean => {
    if (timer === undefined) return false;
    const mayAdd = !draft.planned.has(timer) && fate === "starts" &&
      isQueueAllowed(bq, record.queue);
    if (mayAdd) draft.addParentIfSelected(timer, filter);
    return draft.planned.has(timer);
  };
  const link = await linkOf(bq);
  try {
    const ids = draft.planned.messageIds(link, queue, signal);
    return await findWaitingAncestors(new Records(link), ids, { alsoEnds: offerToPlan, signal });
  } catch (error) {
    // Credentials created only for drops may not be allowed to read records.
    if (codeOf(error) !== "unsupported") throw error;
    return "unknown";
  }
}

/** Returns the write that reads the planned timers again, and applies `change` to them. */
export function createTimerWrite(
  bq: BabelQueue,
  planned: PlannedTimers,
  change: ChangeTimers,
  jobs: DroppedJobs = {},
): Write {
  return async function* (source, rate, stop) {
    for await (const batch of planned.drain(source.queue, jobs, rate)) {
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
