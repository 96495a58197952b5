/**
 * Warns that an export contains only messages. Job records and schedules stay in the companion
 * store, which matters to an operator who uses the export to move a queue.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { findJobsById } from "../model/job_records.ts";
import { tryOptionalQuery } from "../model/location.ts";
import { warn } from "./backlog.ts";

/** Maximum number of exported messages that are checked for a job record. Later ones are not. */
const MAX_JOB_LOOKUPS = 500;

const REMEDY = "If you are moving a queue, keep the same companion, or copy the companion's " +
  "whole store";
const JOB_TEXT = "the export contains the messages of jobs, but the jobs' states stay in the " +
  "companion. If you import the messages with a different companion, cancelled jobs will run, " +
  `and parent jobs will wait until their deadline, and then fail. ${REMEDY}`;
const SCHEDULE_TEXT = "the export contains a schedule's next tick (its next run), but the " +
  "schedule itself stays in the companion. If you import the tick with a different companion, " +
  `the tick will run twice. ${REMEDY}`;

/** Tracks whether the messages of one export depend on state that stays in the companion. */
export class LeftBehind {
  readonly #possibleJobIds: Set<string> = new Set();
  #hasTick = false;

  /** Records an exported message. A _tick_ is the message for one run of a schedule. */
  add({ id, isTick }: { readonly id: string; readonly isTick?: boolean | undefined }): void {
    if (isTick) this.#hasTick = true;
    else if (this.#possibleJobIds.size < MAX_JOB_LOOKUPS) this.#possibleJobIds.add(id);
  }

  /** Emits the warnings. An export works without the companion, so a failed lookup is ignored. */
  async warn(bq: BabelQueue, signal: AbortSignal | undefined): Promise<void> {
    if (this.#hasTick) warn(bq, SCHEDULE_TEXT);
    if (this.#possibleJobIds.size === 0 || bq.internals.companion === undefined) return;
    const jobs = await tryOptionalQuery(
      bq,
      signal,
      () => findJobsById(bq, [...this.#possibleJobIds]),
    );
    if (jobs?.length) warn(bq, JOB_TEXT);
  }
}
