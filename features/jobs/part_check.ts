/**
 * Decides whether a _parent_ job may run: only if all its _parts_, the jobs that it waits for, are
 * done. The check comes just before the handler, because an operator may retry a part at any time.
 *
 * Its errors name a part, but never quote the part's error. That text may be about a customer, and
 * erasing the part would not remove the copy. `Jobs.result` reads it from the part's record instead.
 *
 * @module
 */

import { NonRetriableError } from "../../core/errors.ts";
import type { MessageContext } from "../../runtime/api/context.ts";
import { DUE_MEMBER } from "../companion/timers/timer.ts";
import { DEFAULT_DEADLINE_MS, endedFlagsOf, type Part } from "./groups.ts";
import type { Group } from "./part_fields.ts";
import { isFinal, wasDropped } from "./record_format.ts";
import { partsRunningError } from "./redrive_wait.ts";
import { seedIn } from "./split_messages.ts";

/** A parent counts as sent early only by more than this, because the workers' clocks may differ. */
const EARLY_MARGIN_MS = 600_000;

const PUBLISH_CURE = "Publish the job again";

const PARTS_GONE_REASON =
  "the records of its parts have expired or are in another companion, or another job has its id";

/**
 * @throws {NonRetriableError} if a part has failed, was cancelled, has expired or is overdue.
 * @throws {ClaimedError} if a part is running again. The worker tries the parent again later.
 */
export function assertPartsAreDone(
  ctx: MessageContext,
  group: Group,
  parts: readonly Part[],
  nowMs: number,
): void {
  const hasEnded = endedFlagsOf(group);
  // If `group` was read before a part's retry, the part still counts as ended. If it was read
  // afterwards, it has a new deadline instead.
  const awaitsRetriedPart = nowMs < (group.deadlineAtMs ?? -Infinity);
  const isRunningAgain = ({ record }: Part, index: number): boolean =>
    record !== undefined && !isFinal(record.state) && (awaitsRetriedPart || hasEnded(index));
  if (parts.some(isRunningAgain)) throw ctx["~run"].rerun = partsRunningError(ctx.messageId);
  const mayBeUnfinished = hasChosenDeadline(ctx, group) || wasSentEarly(ctx, nowMs);
  const obstacles = parts.filter(({ record }, index) =>
    isFinal(record?.state) ? record!.state !== "done" : hasEnded(index) || !mayBeUnfinished
  );
  if (obstacles.length === 0) return;
  const { id, record } = obstacles[0]!;
  const reason = `its part '${id}' ${describeObstacle(record?.state)}`;
  const others = obstacles.length > 1 ? `, and ${obstacles.length - 1} more are not done` : "";
  const cure = obstacles.some(isLost)
    ? PUBLISH_CURE
    : "Retry the job, which also retries its failed parts";
  throw new NonRetriableError(`Cannot run job '${ctx.messageId}': ${reason}${others}. ${cure}`);
}

/** Returns the id of the failed part that an error of `assertPartsAreDone` names. */
export function failedPartIn(errorMessage: string): string | undefined {
  return /^Cannot run job '.*': its part '([^']+)' has failed/.exec(errorMessage)?.[1];
}

/** Returns the error for a parent's message whose job has no list of parts in this companion. */
export function partsGoneError(id: string): NonRetriableError {
  return new NonRetriableError(
    `Cannot run job '${id}': ${PARTS_GONE_REASON}. Publish the job again. If its handler does not ` +
      "need the parts, give it the option 'allowFailedParts'",
  );
}

/** Like `partsGoneError`, for a handler that has `allowFailedParts` and calls `ctx.parts()`. */
export function partsUnreadableError(id: string): NonRetriableError {
  return new NonRetriableError(
    `Cannot read the parts of job '${id}': ${PARTS_GONE_REASON}. Publish the job again`,
  );
}

/**
 * Returns true if no retry can complete a part: it has expired, was cancelled or dropped, or is a
 * parent that has failed because of such a part.
 */
function isLost({ id, record }: Part): boolean {
  if (record === undefined || record.state === "cancelled" || wasDropped(record)) return true;
  const message = record.state === "failed" ? record.error?.message ?? "" : "";
  return message.startsWith(`Cannot run job '${id}': its part `) && message.endsWith(PUBLISH_CURE);
}

function describeObstacle(state: string | undefined): string {
  if (state === undefined) return "has no record any more";
  if (state === "failed") return "has failed";
  return state === "cancelled" ? "was cancelled" : "had not ended by the deadline";
}

/** A message without a seed comes from a release that also stored the default deadline. */
function hasChosenDeadline(ctx: MessageContext, { deadlineMs }: Group): boolean {
  return deadlineMs !== undefined &&
    (deadlineMs !== DEFAULT_DEADLINE_MS || seedIn(ctx["~extendedMeta"]) !== undefined);
}

/** Only an operator sends a parent's timer before the due time that its message carries. */
function wasSentEarly(ctx: MessageContext, nowMs: number): boolean {
  const dueAtMs = ctx["~extendedMeta"]?.[DUE_MEMBER];
  return typeof dueAtMs === "number" && dueAtMs > nowMs + EARLY_MARGIN_MS;
}
