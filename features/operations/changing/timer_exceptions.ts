/**
 * Decides which matching timers a plan leaves alone, because they are more than delayed messages:
 *
 * - Sending the timer of a _parent_ job would run it before its _parts_, the jobs that it waits for.
 *   So it is sent only if the filter names it.
 * - Dropping a schedule's _tick_, its next message, would leave a schedule that reports a run which
 *   never happens. So only a tick that cannot be published, or has no schedule, is dropped.
 *
 * These cause warnings and are not counted as skipped, so that a script which empties a queue
 * continues.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { linkOf } from "../../companion/admin.ts";
import { createScheduleFinder } from "../../companion/schedule_ticks.ts";
import type { ListedTimer } from "../../companion/timer_changes.ts";
import type { Where } from "../filter/fields.ts";
import { parseFilter } from "../filter/parse.ts";
import { findJobsById } from "../model/job_records.ts";
import type { ParsedMessage } from "../model/message.ts";

/** A timer that a plan's filter selects. */
export interface Match {
  readonly timer: ListedTimer;
  readonly message: ParsedMessage;
}

export interface TimerExceptions {
  /** Returns the matches that the plan should change. */
  filter(matches: readonly Match[]): Promise<readonly Match[]>;
  /** Describes the exceptions that `filter` has met. */
  warnings(): string[];
}

/** A warning names at most this many jobs or schedules. */
const MAX_NAMES = 3;
const UNREADABLE_JOBS = "The jobs' records could not be read, so this plan may start parent jobs " +
  "before their parts have finished. Check that the companion's user may read them, and plan again.";

/** Creates the exceptions of a plan that sends timers early. */
export function waitingParents(bq: BabelQueue, where: Where | undefined): TimerExceptions {
  const isNamed = namesMessages(where);
  const parentIds = new Set<string>();
  const cancelledIds = new Set<string>();
  const readWarnings = new Set<string>();
  return {
    async filter(matches): Promise<readonly Match[]> {
      // A parent's timer is due at its deadline, after which it no longer waits.
      const isEarly = ({ timer }: Match): boolean =>
        !timer.isTick && timer.dueAtMs > bq.internals.clock.now();
      const ids = matches.filter(isEarly).map(({ message }) => message.id);
      const jobs = await findJobsById(bq, ids, () => readWarnings.add(UNREADABLE_JOBS));
      const createdAtById = new Map(
        matches.map(({ message }) => [message.id, message.createdAtMs]),
      );
      for (const { id, state, parts, updatedAtMs } of jobs) {
        // A message that is newer than the cancel has only reused the job's id.
        if (state === "cancelled" && (createdAtById.get(id) ?? 0) <= updatedAtMs) {
          cancelledIds.add(id);
        }
        if (state === "waiting" && parts && parts.ended < parts.total) parentIds.add(id);
      }
      return isNamed ? matches : matches.filter(({ message }) => !parentIds.has(message.id));
    },
    warnings(): string[] {
      const warnings = [...readWarnings];
      if (cancelledIds.size > 0) {
        warnings.push(
          `This plan sends the timers of cancelled jobs (${listOf(cancelledIds)}). They will not ` +
            "run: a worker discards their messages.",
        );
      }
      if (parentIds.size === 0) return warnings;
      return [
        ...warnings,
        isNamed
          ? `This plan starts parent jobs before their parts have finished (${
            listOf(parentIds)
          }). ` +
            "They will not run again when the parts finish. A parent with a failed or cancelled " +
            "part fails instead, unless its handler has 'allowFailedParts'."
          : `This plan leaves parent jobs that are waiting for their parts (${
            listOf(parentIds)
          }). ` +
            "To start one without its parts, select it by its id.",
      ];
    },
  };
}

/** Creates the exceptions of a plan that drops timers. */
export function liveTicks(bq: BabelQueue): TimerExceptions {
  const scheduleNames = new Set<string>();
  let scheduleOf: ((timer: ListedTimer) => string | undefined) | undefined;
  return {
    async filter(matches): Promise<readonly Match[]> {
      if (!matches.some(({ timer }) => timer.isTick)) return matches;
      scheduleOf ??= await createScheduleFinder(await linkOf(bq));
      return matches.filter(({ timer }) => {
        const canRun = timer.parked === undefined && timer.isReadable;
        const name = canRun ? scheduleOf!(timer) : undefined;
        if (name !== undefined) scheduleNames.add(name);
        return name === undefined;
      });
    },
    warnings: () =>
      scheduleNames.size === 0 ? [] : [
        `This plan leaves the next tick of each schedule (${listOf(scheduleNames)}). To remove a ` +
        "schedule and its tick, use 'bq schedules remove'.",
      ],
  };
}

/** Returns true if the filter selects messages by their exact ids or refs. */
function namesMessages(where: Where | undefined): boolean {
  const { terms } = typeof where === "object" ? where : parseFilter(where ?? "");
  return terms.some(({ field, negated, operator, values }) =>
    (field === "id" || field === "ref") && !negated &&
    (operator === "=" || (operator === ":" && !values.some((value) => value.includes("*"))))
  );
}

function listOf(names: ReadonlySet<string>): string {
  const list = [...names].slice(0, MAX_NAMES).map((name) => `'${name}'`).join(", ");
  return names.size > MAX_NAMES ? `${list} and ${names.size - MAX_NAMES} more` : list;
}
