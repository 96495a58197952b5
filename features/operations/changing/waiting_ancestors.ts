/**
 * Works out what becomes of waiting parents when an operator ends some of their parts.
 *
 * A _parent_ job waits for other jobs, its _parts_, as a _timer_: a delayed message in the
 * companion. A dropped or cancelled part counts as ended, and the last part to end makes the
 * parent's timer due. A job's _ancestors_ are its parent, that job's parent, and so on.
 *
 * @module
 */

import { orUndefined } from "../../../core/thrown.ts";
import { type ListedTimer, toListedTimer } from "../../companion/timer_changes.ts";
import { decodeTimer } from "../../companion/timers/timer.ts";
import { isPartOf } from "../../jobs/groups.ts";
import { isFinal, type JobRecord } from "../../jobs/record_format.ts";
import type { Records } from "../../jobs/record_store.ts";
import { readRecords } from "../reading/job_reads.ts";

/** A job that waits, directly or through other parents, for a job that is about to end. */
export interface WaitingAncestor {
  readonly id: string;
  readonly record: JobRecord;
  /** The timer that holds the job's message, on whichever queue. Undefined if it was sent. */
  readonly timer: ListedTimer | undefined;
  /**
   * - `ends`: the caller ends this job too, so it does not start.
   * - `starts`: it loses its last unfinished part, and so runs or fails once its own delay is over.
   * - `waits`: it runs or fails once its other parts have finished.
   */
  readonly fate: "ends" | "starts" | "waits";
}

export interface AncestorOptions {
  /** Returns true if the caller ends this ancestor too. It is called for parts before parents. */
  readonly alsoEnds?: (ancestor: WaitingAncestor) => boolean;
  readonly signal?: AbortSignal | undefined;
}

/**
 * Returns the waiting ancestors of the jobs that are about to end, parts before their parents. It
 * changes nothing.
 *
 * @param idBatches The ids of those jobs. An id of a finished job, or of no job, is ignored.
 */
export async function findWaitingAncestors(
  records: Records,
  idBatches: AsyncIterable<readonly string[]> | Iterable<readonly string[]>,
  { alsoEnds, signal }: AncestorOptions = {},
): Promise<WaitingAncestor[]> {
  const endingPartsByParent = new Map<string, Set<string>>();
  const addEndingPart = (id: string, { parentId, state }: JobRecord): void => {
    if (parentId === undefined || isFinal(state)) return;
    endingPartsByParent.set(parentId, (endingPartsByParent.get(parentId) ?? new Set()).add(id));
  };
  for await (const ids of idBatches) {
    for await (const [id, record] of readRecords(records, ids, signal)) addEndingPart(id, record);
  }
  const parents = await readWaitingParents(records, endingPartsByParent, signal);
  const depthOf = (id: string | undefined): number =>
    id !== undefined && parents.has(id) ? 1 + depthOf(parents.get(id)!.parentId) : 0;
  const deepestFirst = [...parents].sort(([a], [b]) => depthOf(b) - depthOf(a));
  const batchKey = {};
  const timers = await Promise.all(
    deepestFirst.map(([, record]) => readTimerOf(records, record, batchKey)),
  );
  return deepestFirst.map(([id, record], index) => {
    const { total, ended } = record.group!;
    const endingParts = [...endingPartsByParent.get(id) ?? []]
      .filter((partId) => isPartOf(partId, record));
    const fate = ended + endingParts.length >= total ? "starts" : "waits";
    const ancestor = { id, record, timer: timers[index], fate } as const;
    if (!alsoEnds?.(ancestor)) return ancestor;
    // This job's own parent comes later in the list, and must count it as an ending part.
    addEndingPart(id, record);
    return { ...ancestor, fate: "ends" };
  });
}

/** Returns true if the ancestor is left with no part and no delay of its own to wait for. */
export function startsImmediately({ fate, record }: WaitingAncestor, nowMs: number): boolean {
  return fate === "starts" && record.group!.notBeforeMs <= nowMs;
}

/** Reads the parents that still wait for these parts, and then their parents, up to the top. */
async function readWaitingParents(
  records: Records,
  partsByParent: ReadonlyMap<string, Iterable<string>>,
  signal: AbortSignal | undefined,
): Promise<Map<string, JobRecord>> {
  const parents = new Map<string, JobRecord>();
  for (let level = partsByParent; level.size > 0;) {
    const nextLevel = new Map<string, Set<string>>();
    const unreadIds = [...level.keys()].filter((id) => !parents.has(id));
    for await (const [id, record] of readRecords(records, unreadIds, signal)) {
      const { state, group, parentId } = record;
      if (state !== "waiting" || group === undefined || group.ended === group.total) continue;
      // A parent that was published again under its id has other parts.
      if (![...level.get(id)!].some((partId) => isPartOf(partId, record))) continue;
      parents.set(id, record);
      if (parentId === undefined) continue;
      nextLevel.set(parentId, (nextLevel.get(parentId) ?? new Set()).add(id));
    }
    level = nextLevel;
  }
  return parents;
}

async function readTimerOf(
  records: Records,
  { timerId, queue }: JobRecord,
  batchKey: object,
): Promise<ListedTimer | undefined> {
  if (timerId === undefined || queue === undefined) return undefined;
  const entry = await records.readTimer(timerId, batchKey);
  if (entry === undefined) return undefined;
  const { names } = records.link;
  const target = names.servedBy(queue).find((name) => names.of(name) === entry.queue);
  // A read by id omits the due time. The timer itself has it, unless it cannot be decoded, and no
  // part can make such a timer due.
  const dueAtMs = orUndefined(() => decodeTimer(entry.data).dueAtMs);
  if (target === undefined || dueAtMs === undefined) return undefined;
  return toListedTimer({ ...entry, dueAtMs }, target);
}
