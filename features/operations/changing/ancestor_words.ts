/**
 * Tells the operator what a drop does to the _parents_ that wait for the dropped jobs,
 * their _parts_. `waiting_ancestors.ts` finds those parents.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { isQueueAllowed } from "../filter/access.ts";
import { startsImmediately, type WaitingAncestor } from "./waiting_ancestors.ts";

/** One sentence names at most this many parents. */
const MAX_NAMES = 50;

const OUTCOME = "A parent that starts runs without its dropped parts if its handler has " +
  "'allowFailedParts'. Otherwise it fails, and its message becomes a dead letter. To prevent " +
  "both, first cancel the parent ('bq jobs cancel').";

/** Shown for a drop from a queue, whose plan does not look for the parents. */
export const PARENTS_START: string =
  `The parent of a dropped part starts once it has nothing else to wait for. ${OUTCOME}`;

/** Shown if a plan cannot find the parents. */
export const UNKNOWN_PARENTS: string =
  "The jobs' records could not be read, so this plan may start parent jobs that wait for these " +
  "timers. Check that the companion's user may read the records, and plan again.";

/** Says of each parent whether a drop of timers removes it or lets it start. */
export function describeAncestors(bq: BabelQueue, ancestors: readonly WaitingAncestor[]): string[] {
  const nowMs = bq.internals.clock.now();
  const { dropped, immediate, later } = Object.groupBy(ancestors, (ancestor) => {
    if (ancestor.fate === "ends") return "dropped";
    return startsImmediately(ancestor, nowMs) ? "immediate" : "later";
  });
  return [
    dropped &&
    "This plan also drops parent jobs that the filter selects, so they will be marked as failed " +
      `and will not start: ${listOf(bq, dropped)}.`,
    immediate && "These parent jobs lose their last unfinished parts, and will start " +
      `immediately: ${listOf(bq, immediate)}.`,
    later && "These parent jobs lose parts, and will start once they have nothing else to wait " +
      `for: ${listOf(bq, later)}.`,
    (immediate ?? later) && OUTCOME,
  ].filter((sentence) => sentence !== undefined);
}

/** Returns the ids of the first parents that will start, except those outside the allowed queues. */
export function startingParentIds(bq: BabelQueue, ancestors: readonly WaitingAncestor[]): string[] {
  return ancestors.filter(({ fate, record }) => fate !== "ends" && isQueueAllowed(bq, record.queue))
    .slice(0, MAX_NAMES).map(({ id }) => id);
}

/** A parent outside the allowed queues is counted, but not named. */
function listOf(bq: BabelQueue, ancestors: readonly WaitingAncestor[]): string {
  const visible = ancestors.filter(({ record }) => isQueueAllowed(bq, record.queue));
  const items = visible.slice(0, MAX_NAMES).map(({ id, record }) => `'${id}' on '${record.queue}'`);
  if (visible.length > MAX_NAMES) items.push(`${visible.length - MAX_NAMES} more`);
  const hiddenCount = ancestors.length - visible.length;
  if (hiddenCount > 0) items.push(`${hiddenCount} outside the allowed queues`);
  return items.join(", ");
}
