/**
 * Defines the fields of a job's stored _record_ that link a _parent_ with its _parts_, the jobs
 * that it waits for. A part can be a parent too. `groups.ts` keeps the counts up to date.
 *
 * @module
 */

import type { JobStatus } from "./types.ts";

/** Tracks the _parts_ of a job: the jobs that this one, their _parent_, waits for. */
export interface Group {
  /** The prefix of the parts' ids. It is random, so that a restarted parent gets new parts. */
  readonly seed: string;
  readonly total: number;
  /** The number of parts that are done, failed or cancelled. */
  readonly ended: number;
  /** One bit for each part that has ended, lowest bit first, in Base64. */
  readonly bits: string;
  /** The parent does not run before this time, even if all parts have ended. */
  readonly notBeforeMs: number;
  /** The count and bit set of the failed parts. Groups stored by release 0.7.0 have neither. */
  readonly failed?: number;
  readonly failedBits?: string | undefined;
  /**
   * How long the parent waits for its parts, if its publisher has chosen that. Releases 0.8.0 to
   * 0.18.0 stored the default too.
   */
  readonly deadlineMs?: number | undefined;
  /**
   * If the parent's message has already arrived, it waits for redriven parts until this time.
   * Release 0.8.0 stored the field in every group.
   */
  readonly deadlineAtMs?: number | undefined;
  /** Set if a worker created the parts. It identifies the message that the worker had received. */
  readonly splitFrom?: { readonly consumer: string; readonly createdAtMs: number | null };
}

export interface PartFields {
  /** For a parent: its parts. */
  readonly group?: Group | undefined;
  /** For a part: the id of the job that waits for it. */
  readonly parentId?: string | undefined;
  /** For a done part: true if `idempotent` or `withTransaction` skipped its handler. */
  readonly wasSkipped?: true | undefined;
  /** For a failed part of a done parent: true if it is kept, and may be retried, without it. */
  readonly outlivesParent?: true;
  /**
   * For a parent or a part: the time of the activity for which its tree was last renewed, which may
   * be the end of a delay. The default is the message's creation. See `renewals.ts`.
   */
  readonly renewedAtMs?: number | undefined;
}

export function toPartCounts({ total, ended, failed }: Group): NonNullable<JobStatus["parts"]> {
  return { total, ended, ...(failed !== undefined && { failed }) };
}
