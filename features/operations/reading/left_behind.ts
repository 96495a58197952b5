/**
 * Warns that an export holds only messages. The records of jobs and the schedules stay in the
 * companion, which matters to an operator who moves a queue with the export.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import { jobsWith } from "../model/job_records.ts";
import { aside } from "../model/location.ts";
import { warn } from "./backlog.ts";

/** An export looks for jobs among so many of its first messages. */
const MAX_LOOKED_UP = 500;

const CURE = "to move a queue, keep the companion, or copy the whole store";
const OF_JOBS = "the export has jobs, but not their records; with another companion, cancelled " +
  `jobs would run and parents would wait until their deadline; ${CURE}`;
const OF_SCHEDULES = "the export has the next tick of a schedule, but not the schedule; with " +
  `another companion, that tick would run twice; ${CURE}`;

/** Collects the messages of one export. */
export class LeftBehind {
  readonly #ids: Set<string> = new Set();
  #hasTick = false;

  /** Notes an exported message. */
  add({ id, isTick }: { readonly id: string; readonly isTick?: boolean | undefined }): void {
    if (isTick) this.#hasTick = true;
    else if (this.#ids.size < MAX_LOOKED_UP) this.#ids.add(id);
  }

  /** Says nothing of jobs where the companion cannot be read, because an export does not need it. */
  async warn(bq: BabelQueue, signal: AbortSignal | undefined): Promise<void> {
    if (this.#hasTick) warn(bq, OF_SCHEDULES);
    if (this.#ids.size === 0 || bq.internals.companion === undefined) return;
    const jobs = await aside(bq, signal, () => jobsWith(bq, [...this.#ids]));
    if (jobs?.length) warn(bq, OF_JOBS);
  }
}
