/**
 * Finds the customer's jobs. A job is the customer's if its message matches the filter, or if its
 * record has the erasure's tag. The topmost such job and its parts, at every depth, form a _tree_.
 * Only summaries are kept, because a result can be large.
 *
 * @module
 */

import { isPartOf, partIdsOf } from "../../../jobs/groups.ts";
import { isFinal, type JobRecord } from "../../../jobs/record_format.ts";
import type { Records } from "../../../jobs/record_store.ts";
import { hasOtherUrn, isForeignTo } from "../../../jobs/split_messages.ts";
import { readRecords } from "../../reading/job_reads.ts";
import type { Erasure } from "./context.ts";
import type { JobClue } from "./message_search.ts";
import { hasHandlerData } from "./record_scan.ts";
import { SharedValues } from "./shared_values.ts";

/** What many jobs have in common. They share one such object, to save memory. */
interface JobTraits extends Pick<JobRecord, "state"> {
  readonly queue: string | null;
  readonly isTagged: boolean;
  /** True if the job could still run, or its record has a handler's data. */
  readonly needsErasing: boolean;
  /** True if the job is cancelled, but its record does not say that its message is gone. */
  readonly awaitsDrop: boolean;
}

export interface Job extends Pick<JobRecord, "updatedAtMs"> {
  readonly id: string;
  readonly traits: JobTraits;
}

/** The topmost job, with its parts. */
export interface Tree extends Job {
  readonly parts: readonly Job[];
  /** The job's parent, if it is not the customer's and may still read the job's result. */
  readonly neededBy: string | undefined;
}

/** A job with the links that are only needed to build its tree. */
interface LinkedJob extends Job, Pick<JobRecord, "parentId"> {
  readonly group: { readonly seed: string; readonly total: number } | undefined;
}

type RecordFilter = (id: string, record: JobRecord) => boolean;

/** Jobs are added in slices, so that the lookup tables of a slice are small and short-lived. */
const JOBS_PER_SLICE = 1_000;
const NO_PARTS: readonly Job[] = [];

/** The customer's jobs, by the id of each job and part. */
export class JobTrees {
  readonly #erasure: Erasure;
  readonly #records: Records;
  readonly #treesByJobId: Map<string, Tree> = new Map();
  readonly #traits: SharedValues<JobTraits> = new SharedValues();

  constructor(erasure: Erasure, records: Records) {
    this.#erasure = erasure;
    this.#records = records;
  }

  has(id: string): boolean {
    return this.#treesByJobId.has(id);
  }

  get(id: string): Tree | undefined {
    return this.#treesByJobId.get(id);
  }

  list(): Tree[] {
    const trees: Tree[] = [];
    for (const [id, tree] of this.#treesByJobId) if (id === tree.id) trees.push(tree);
    return trees;
  }

  /** Adds the jobs of the customer's messages. It empties `clues` as it goes, to free memory. */
  async addJobsOf(clues: JobClue[]): Promise<void> {
    while (clues.length > 0) {
      const cluesById = Map.groupBy(clues.splice(0, JOBS_PER_SLICE), ({ id }) => id);
      await this.#add(
        [...cluesById.keys()],
        (id, record) => cluesById.get(id)!.some((clue) => isMessageOf(record, clue)),
      );
    }
  }

  async addTagged(ids: readonly string[]): Promise<void> {
    const { tag } = this.#erasure.customer;
    for (let start = 0; start < ids.length; start += JOBS_PER_SLICE) {
      const slice = ids.slice(start, start + JOBS_PER_SLICE);
      await this.#add(slice, (_, { erasure }) => erasure === tag);
    }
  }

  /** A part that is added before its parent has a tree of its own, until the parent's replaces it. */
  async #add(ids: readonly string[], isWanted: RecordFilter): Promise<void> {
    const jobs = await this.#read(ids.filter((id) => !this.has(id)), isWanted);
    const partsByParent = await this.#readDescendants(jobs);
    const partIds = new Set([...partsByParent.values()].flat().map(({ id }) => id));
    const tops = [...jobs.values()].filter(({ id }) => !partIds.has(id));
    const neededIds = await this.#findNeeded(tops);
    for (const top of tops) {
      const members = [top];
      // The loop also visits the parts that it appends.
      for (const { id } of members) {
        for (const part of partsByParent.get(id) ?? []) members.push(part);
      }
      const parts = members.length > 1 ? members.slice(1).map(withoutLinks) : NO_PARTS;
      const neededBy = neededIds.has(top.id) ? top.parentId : undefined;
      const { id, updatedAtMs, traits } = top;
      const tree = { id, updatedAtMs, traits, parts, neededBy };
      for (const { id } of members) this.#treesByJobId.set(id, tree);
    }
  }

  async #readDescendants(jobs: ReadonlyMap<string, LinkedJob>): Promise<Map<string, LinkedJob[]>> {
    const partsByParent = new Map<string, LinkedJob[]>();
    for (let level = [...jobs.values()]; level.length > 0;) {
      const parents = level.filter(({ id, group }) => group && !partsByParent.has(id));
      const parts = await this.#read(parents.flatMap(({ group }) => partIdsOf(group!)));
      for (const { id, group } of parents) {
        partsByParent.set(id, partIdsOf(group!).flatMap((partId) => parts.get(partId) ?? []));
      }
      level = [...parts.values()];
    }
    return partsByParent;
  }

  /** Returns the ids of the jobs whose parent has yet to run, or has failed and can be retried. */
  async #findNeeded(jobs: readonly LinkedJob[]): Promise<Set<string>> {
    const parts = jobs.filter(({ parentId }) => parentId !== undefined);
    const partsByParent = Map.groupBy(parts, ({ parentId }) => parentId!);
    const neededIds = new Set<string>();
    const { signal } = this.#erasure.tracker;
    for await (
      const [id, parent] of readRecords(this.#records, [...partsByParent.keys()], signal)
    ) {
      if (parent.state === "done") continue;
      for (const part of partsByParent.get(id)!) {
        if (isPartOf(part.id, parent)) neededIds.add(part.id);
      }
    }
    return neededIds;
  }

  async #read(
    ids: readonly string[],
    isWanted: RecordFilter = () => true,
  ): Promise<Map<string, LinkedJob>> {
    const { tracker } = this.#erasure;
    const jobs = new Map<string, LinkedJob>();
    for await (const [id, record] of readRecords(this.#records, ids, tracker.signal)) {
      tracker.noteExamined("the job records");
      if (isWanted(id, record)) jobs.set(id, this.#summarize(id, record));
    }
    return jobs;
  }

  #summarize(id: string, record: JobRecord): LinkedJob {
    const { state, updatedAtMs, parentId, queue = null, group, isDropped } = record;
    const traits = this.#traits.share({
      state,
      queue,
      isTagged: record.erasure === this.#erasure.customer.tag,
      needsErasing: (state !== "done" && state !== "cancelled") || hasHandlerData(record),
      awaitsDrop: state === "cancelled" && !isDropped,
    });
    return {
      id,
      updatedAtMs,
      traits,
      parentId,
      group: group && { seed: group.seed, total: group.total },
    };
  }
}

export function jobsOf(tree: Tree): Job[] {
  return [tree, ...tree.parts];
}

function withoutLinks({ id, updatedAtMs, traits }: LinkedJob): Job {
  return { id, updatedAtMs, traits };
}

/** Returns false if the record may belong to an earlier or a later job with the message's id. */
function isMessageOf(record: JobRecord, clue: JobClue): boolean {
  const message = { ...clue, ...clue.traits };
  const { state, group, updatedAtMs } = record;
  if (isForeignTo(record, message) || hasOtherUrn(record, message)) return false;
  if (group && message.seed !== undefined && message.seed !== group.seed) return false;
  // A job in any other state has been started again since this dead letter failed.
  if (message.kind === "deadLetters") return state === "failed" || state === "cancelled";
  // A job that ended before the message was created is an earlier one.
  return !isFinal(state) || updatedAtMs >= (message.createdAtMs ?? 0);
}
