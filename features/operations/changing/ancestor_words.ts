/**
 * Tells the operator what a drop of timers does to the _parents_ that wait for the dropped jobs,
 * their _parts_. `waiting_ancestors.ts` finds those parents.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { isQueueAllowed } from "../filter/access.ts";
import type { WaitingAncestor } from "./waiting_ancestors.ts";

/** One sentence names at most this many parents. */
const MAX_NAMES = 50;

const OUTCOME = "A parent runs without its dropped parts if its handler has 'allowFailedParts'. " +
  "Otherwise it fails, and its message becomes a dead letter. To prevent both, first use " +
  "'bq jobs cancel' on the parent.";

/** Shown if a plan cannot find the parents. */
export const UNKNOWN_PARENTS: string =
  "The jobs' records could not be read, so this plan may start parent jobs that wait for these " +
  "timers. Check that the companion's user may read the records, and plan again.";

/** Describes the parents that a drop on `queue` leaves, and those that it drops on other queues. */
export function describeAncestors(
  bq: BabelQueue,
  queue: string,
  ancestors: readonly WaitingAncestor[],
): string[] {
  const { ends = [], starts = [], waits = [] } = Object.groupBy(ancestors, ({ fate }) => fate);
  const elsewhere = ends.filter(({ record }) => record.queue !== queue);
  const sentences: string[] = [];
  if (elsewhere.length > 0) {
    sentences.push(
      "This plan also drops parent jobs on other queues, because they match the filter and all " +
        `their unfinished parts are dropped: ${listOf(bq, elsewhere)}.`,
    );
  }
  if (starts.length > 0) {
    sentences.push(
      "This plan drops the last unfinished parts of parent jobs, which will then run or fail " +
        `immediately: ${listOf(bq, starts)}. ${OUTCOME}`,
    );
  }
  if (waits.length > 0) {
    sentences.push(
      "This plan drops parts of parent jobs, which will run or fail once their other parts have " +
        `finished: ${listOf(bq, waits)}.${starts.length > 0 ? "" : ` ${OUTCOME}`}`,
    );
  }
  return sentences;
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
