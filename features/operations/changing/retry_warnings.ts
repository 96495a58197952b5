/**
 * Warns of a job retry that will leave a _parent_ failed. A parent is a job that waits for other
 * jobs, its _parts_. It fails unless they all succeed, and only its own retry starts it again.
 *
 * @module
 */

import { partIdsOf } from "../../jobs/groups.ts";
import { wasDropped } from "../../jobs/record_format.ts";
import { isInQueues } from "../model/job_records.ts";
import type { Retry, RetryChoice } from "./retry_choice.ts";

/** A warning names at most this many jobs. */
const MAX_NAMES = 3;

/** @param queues The allowed queues. A parent on another queue is counted, but not named. */
export function parentWarnings(
  choice: RetryChoice,
  queues: readonly string[] | undefined,
): string[] {
  const retries = [...choice.taken.values()].filter(({ isLeftover }) => !isLeftover);
  const retriedIds = new Set(retries.map(({ letter }) => letter.id));
  // A redriven part stays `failed` until it starts, so it looks like one whose dead letter is lost.
  const { dropped = [], maybeQueued = [] } = Object.groupBy(
    choice.unretriableParts,
    (id) => wasDropped(choice.jobs.get(id)) ? "dropped" : "maybeQueued",
  );
  return [
    ...dropped.length > 0
      ? [`${dropped.length} of the failed parts were dropped, and will stay failed.`]
      : [],
    ...maybeQueued.length > 0 ? [maybeQueuedWarning(maybeQueued)] : [],
    ...omittedParentWarnings(choice, retriedIds, queues),
    ...missingPartWarnings(choice, retries, retriedIds, maybeQueued.length === 0),
  ];
}

function maybeQueuedWarning(partIds: readonly string[]): string {
  return `There is no dead letter to retry for ${partIds.length} of the failed parts, such as ` +
    `'${partIds[0]}'. A part that was redriven or edited may still be queued, so look for its ` +
    "message with 'bq trace'. Let it run before you retry its parent, which may otherwise fail " +
    "again. If its dead letter was dropped, or the worker does not set 'deadLetter', the part " +
    "cannot run again.";
}

/**
 * Warns if the plan takes parts without their failed ancestors. A parent fails with its own error,
 * so a filter for one cause often matches only the parts.
 */
function omittedParentWarnings(
  choice: RetryChoice,
  retriedIds: ReadonlySet<string>,
  queues: readonly string[] | undefined,
): string[] {
  const { jobs } = choice;
  // The topmost ancestor comes first, because its retry takes the others along.
  const ancestorIds = new Set(
    [...retriedIds].flatMap((id) => choice.jobs.ancestorsOf(id).reverse()),
  );
  const omittedIds = [...ancestorIds].filter((id) =>
    !retriedIds.has(id) && jobs.get(id)!.state === "failed"
  );
  if (omittedIds.length === 0) return [];
  const names = omittedIds.filter((id) => isInQueues(queues, jobs.get(id)!))
    .slice(0, MAX_NAMES).map((id) => `'${id}'`).join(" and ");
  return [
    `The plan retries parts of jobs, but omits ${omittedIds.length} of their failed parent jobs` +
    `${names && `, such as ${names}`}. The parents stay failed until you retry them too.`,
  ];
}

/**
 * Warns if the plan takes parents with a part that can no longer succeed.
 *
 * @param advisesPublish False if parts may still be queued, because a publish would run them twice.
 */
function missingPartWarnings(
  choice: RetryChoice,
  retries: readonly Retry[],
  retriedIds: ReadonlySet<string>,
  advisesPublish: boolean,
): string[] {
  const obstacleById = new Map<string, string>();
  for (const retry of retries) {
    const obstacle = findObstacle(choice, retry);
    if (obstacle === undefined) continue;
    // A part cannot be published on its own, so name the topmost job that fails with it.
    const { id } = retry.letter;
    obstacleById.set(
      choice.jobs.ancestorsOf(id).findLast((id) => retriedIds.has(id)) ?? id,
      obstacle,
    );
  }
  const [first] = obstacleById;
  if (first === undefined) return [];
  const [id, obstacle] = first;
  const others = obstacleById.size > 1
    ? ` ${obstacleById.size - 1} more of the plan's jobs cannot succeed without a lost part either.`
    : "";
  return [
    `Job '${id}' will fail again, unless the handler has 'allowFailedParts', because ` +
    `${obstacle}.${advisesPublish ? " Publish the job again instead." : ""}${others}`,
  ];
}

/** Returns why not all parts of a retried job can succeed, or undefined if they can. */
function findObstacle(
  choice: RetryChoice,
  { record, isParent }: Retry,
): string | undefined {
  if (!isParent) return undefined;
  for (const partId of partIdsOf(record!.group!)) {
    const state = choice.jobs.get(partId)?.state;
    if (state === undefined) return `the part '${partId}' has expired`;
    if (state === "cancelled") return `the part '${partId}' was cancelled`;
    if (choice.unretriableParts.has(partId) && wasDropped(choice.jobs.get(partId))) {
      return `the part '${partId}' was dropped`;
    }
  }
  return undefined;
}
