/**
 * Adds a note to a redrive plan that includes jobs, to point the operator to `bq jobs retry`.
 *
 * @module
 */

import type { BabelQueue } from "../../../runtime/babel_queue.ts";
import type { RedriveItem } from "../../redrive/mod.ts";
import { findJobsById } from "../model/job_records.ts";
import { tryOptionalQuery } from "../model/location.ts";
import { hasCompanion } from "../reading/timers.ts";

const JOBS_NOTE =
  "Some of these messages are jobs. A redrive runs jobs regardless of their state. A failed " +
  "parent or part is still listed as 'failed' until a worker starts it again. To run only the " +
  "failed jobs, together with their failed parts, use 'bq jobs retry' instead.";

/** Returns the note if a moved message is a job. The note is optional, so lookups may fail. */
export async function retryNotes(
  bq: BabelQueue,
  moves: readonly Pick<RedriveItem, "messageId" | "to">[],
  signal: AbortSignal | undefined,
): Promise<string[]> {
  if (moves.length === 0 || !hasCompanion(bq)) return [];
  const targetById = new Map(moves.map(({ messageId, to }) => [messageId, to]));
  const jobs = await tryOptionalQuery(bq, signal, () => findJobsById(bq, [...targetById.keys()]));
  return jobs?.some(({ id, queue }) => targetById.get(id) === queue) ? [JOBS_NOTE] : [];
}
