/**
 * The writing half of an erasure's pass. The order of its steps matters:
 *
 * 1. Schedules and outbox rows go first, because they create messages.
 * 2. Each topmost job is tagged, and then erased. Erasing removes a parent's timer, so without the
 *    tag, an interrupted run could not find the parts again.
 * 3. Messages go last, because dropping a part would start a parent that is not cancelled yet.
 *
 * @module
 */

import { markDropped } from "../../../jobs/cancelling.ts";
import { eraseJob } from "../../../jobs/erasing.ts";
import { Groups } from "../../../jobs/groups.ts";
import { isFinal, type JobRecord } from "../../../jobs/record_format.ts";
import type { Edit, Records } from "../../../jobs/record_store.ts";
import { applyOnce, type Plan } from "../../model/plan.ts";
import { dropFromFairBacklog } from "../backlog_drop.ts";
import { planJobFailures } from "../dropped_jobs.ts";
import { createRefMatcher } from "../plan_scan.ts";
import { planDropTimers } from "../timer_writers.ts";
import { planDrop } from "../writers.ts";
import type { Erasure } from "./context.ts";
import { type Job, jobsOf, type Tree } from "./job_trees.ts";
import type { Sighting } from "./message_search.ts";
import type { Survey } from "./survey.ts";

/** Records are changed concurrently, so that they share store calls, up to about this many. */
const RECORDS_PER_BATCH = 200;

/** The writes of one erasure, over all its passes. */
export class Removal {
  readonly #erasure: Erasure;
  /** A job is erased again if its handler returns late, but it counts once. */
  readonly #countedJobIds: Set<string> = new Set();
  #earlierOrphanIds: ReadonlySet<string> = new Set();

  constructor(erasure: Erasure) {
    this.#erasure = erasure;
  }

  /** It empties `trees` once they are erased, because the drops need the memory. */
  async remove({ messages, trees, orphans }: Survey): Promise<void> {
    const { bq, records, tracker } = this.#erasure;
    for (const { traits: { kind, queue }, handle } of messages) {
      if (kind !== "schedules") continue;
      if (await bq.unschedule(handle)) tracker.removed.add(kind, queue);
      tracker.report("the schedules");
    }
    await this.#deleteRows(messages.filter(({ traits }) => traits.kind === "outboxRows"));
    const changedIds = records ? await this.#eraseTrees(records, trees, messages) : new Set();
    trees.length = 0;
    const droppable = messages.filter(({ traits: { kind }, id }) =>
      kind !== "schedules" && kind !== "outboxRows" && !changedIds.has(id)
    );
    const places = Map.groupBy(
      droppable,
      ({ traits: { kind, isInBacklog, queue } }) => `${kind} ${isInBacklog} ${queue}`,
    );
    for (const place of places.values()) await this.#drop(place);
    if (records) await this.#releaseOrphans(records, orphans);
  }

  /** Removes the tags, because a digest of a short id could be traced back to the customer. */
  async untag(trees: readonly Tree[]): Promise<void> {
    const { records, customer } = this.#erasure;
    const removeTag: Edit = (record) =>
      record?.erasure === customer.tag ? { record: { ...record, erasure: undefined } } : undefined;
    const taggedJobs = trees.flatMap(jobsOf).filter(({ traits }) => traits.isTagged);
    await this.#inBatches(taggedJobs, ({ id }) => records!.change(id, removeTag));
  }

  async #deleteRows(rows: readonly Sighting[]): Promise<void> {
    const { outbox, tracker } = this.#erasure;
    if (!outbox) return;
    for (const [queue, group] of Map.groupBy(rows, ({ traits }) => traits.queue)) {
      const count = await outbox.deleteUnclaimed!(group.map(({ handle }) => handle));
      tracker.removed.add("outboxRows", queue, count);
      tracker.report("the outbox");
    }
  }

  /** Returns the ids of the trees that it has left for the next pass, because they have changed. */
  async #eraseTrees(
    records: Records,
    trees: readonly Tree[],
    messages: readonly Sighting[],
  ): Promise<Set<string>> {
    const { customer: { tag }, tracker } = this.#erasure;
    const groups = new Groups(records);
    const changedIds = new Set<string>();
    const eraseTree = async (tree: Tree): Promise<void> => {
      const { record } = await records.change(tree.id, (record) => {
        const needsTag = record && record.erasure !== tag && isSameJob(tree, record);
        return needsTag ? { record: { ...record, erasure: tag } } : undefined;
      });
      if (record?.erasure !== tag) {
        // The record is gone, or may belong to another job by now.
        for (const { id } of jobsOf(tree)) changedIds.add(id);
        return;
      }
      await eraseJob(records, groups, tree.id);
      for (const { id, traits: { queue, needsErasing } } of jobsOf(tree)) {
        if (!needsErasing || this.#countedJobIds.has(id)) continue;
        this.#countedJobIds.add(id);
        tracker.removed.add(id === tree.id ? "jobs" : "parts", queue);
      }
    };
    await this.#inBatches(
      withWorkLeft(trees, messages),
      eraseTree,
      ({ parts }) => 1 + parts.length,
    );
    return changedIds;
  }

  /** Drops messages of one kind from one place. */
  async #drop(messages: readonly Sighting[]): Promise<void> {
    const { tracker } = this.#erasure;
    const { kind, queue } = messages[0]!.traits;
    const apply = await this.#planDrop(messages);
    let countedDone = 0;
    // `done` is a running total, so only its increase is added.
    const count = ({ done }: { readonly done: number }): void => {
      tracker.removed.add(kind, queue, done - countedDone);
      countedDone = done;
      tracker.report(kind === "timers" ? `the timers of '${queue}'` : `queue '${queue}'`);
    };
    const { done, error } = await apply({ signal: tracker.signal, onProgress: count });
    if (error !== undefined) throw error;
    if (kind !== "timers") return count({ done });
    // Erasing a job has already removed its timer.
    const jobTimers = messages.filter(({ id }) => this.#countedJobIds.has(id));
    count({ done: Math.min(messages.length, done + jobTimers.length) });
  }

  async #planDrop(messages: readonly Sighting[]): Promise<Plan["apply"]> {
    const { bq, tracker: { signal } } = this.#erasure;
    const { kind, queue, isInBacklog } = messages[0]!.traits;
    const refs = messages.map(({ handle }) => handle);
    if (kind === "timers") return (await planDropTimers(bq, queue, { refs, signal })).apply;
    if (!isInBacklog) {
      return (await planDrop(bq, queue, { refs, signal, receive: kind === "deadLetters" })).apply;
    }
    // `planDrop` would also read the broker's queue, which some brokers must republish for that.
    const write = dropFromFairBacklog(bq, {
      max: refs.length,
      takeIfPlanned: createRefMatcher(refs),
      keep: undefined,
      jobs: await planJobFailures(bq, signal),
    });
    return applyOnce(bq, queue, refs.length, write, false);
  }

  /**
   * An interrupted run can remove a message without noting that in its job's record. If two passes
   * in a row find no message, this notes it, which also frees the job's id.
   */
  async #releaseOrphans(records: Records, orphans: readonly Job[]): Promise<void> {
    const confirmed = orphans.filter(({ id }) => this.#earlierOrphanIds.has(id));
    this.#earlierOrphanIds = new Set(orphans.map(({ id }) => id));
    await this.#inBatches(confirmed, async ({ id, updatedAtMs }) => {
      const job = await records.read(id);
      if (job.record?.updatedAtMs !== updatedAtMs) return;
      await markDropped(records, id, job, { createdAtMs: updatedAtMs });
    });
  }

  /** After a failure, it awaits the rest of the batch, so that no write outlives the erasure. */
  async #inBatches<T>(
    items: readonly T[],
    change: (item: T) => Promise<unknown>,
    countRecords: (item: T) => number = () => 1,
  ): Promise<void> {
    for (let index = 0; index < items.length;) {
      const changes: Promise<unknown>[] = [];
      for (let size = 0; size < RECORDS_PER_BATCH && index < items.length; index++) {
        size += countRecords(items[index]!);
        changes.push(change(items[index]!));
      }
      // `allSettled` waits for every change, and `all` then throws the first failure.
      await Promise.allSettled(changes);
      await Promise.all(changes);
      this.#erasure.tracker.report("the job records");
    }
  }
}

function withWorkLeft(trees: readonly Tree[], messages: readonly Sighting[]): Tree[] {
  const messageIds = new Set(messages.map(({ id }) => id));
  return trees.filter((tree) =>
    jobsOf(tree).some(({ id, traits }) => traits.needsErasing || messageIds.has(id))
  );
}

/** Returns false if the job may have finished since the survey, and its id been used again. */
function isSameJob(job: Job, record: JobRecord): boolean {
  if (isFinal(job.traits.state)) {
    return record.updatedAtMs === job.updatedAtMs && isFinal(record.state);
  }
  return (record.previous?.updatedAtMs ?? -Infinity) <= job.updatedAtMs;
}
