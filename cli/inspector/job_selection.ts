/**
 * Finds out whether a redrive selects only jobs (messages with a status record in `@bq/core/jobs`).
 * If so, the page that previews the redrive's `Plan` recommends retrying the jobs instead.
 *
 * @module
 */

import { findJob, type FoundMessage, type Plan, search } from "@bq/core/operations";
import type { Site } from "./site.ts";

/** Maximum number of dead letters whose job records are looked up for one plan. */
const MAX_LOOKUPS = 100;

interface Selection {
  /** The work queue, whereas `Plan.queue` is its dead-letter queue. */
  readonly queue: string;
  /** The filter that selected the dead letters. */
  readonly where: string;
  readonly signal: AbortSignal;
}

/** Recognizes the note that `planRedrive` adds when it finds at least one job. */
export function isRetryAdvice(note: string): boolean {
  return note.includes("'bq jobs retry'");
}

/** Returns true if the first dead letters of a redrive plan are all jobs of the work queue. */
export async function selectsOnlyJobs(
  site: Site,
  plan: Plan,
  selection: Selection,
): Promise<boolean> {
  if (plan.action !== "redrive" || !plan.notes.some(isRetryAdvice)) return false;
  const { queue, signal } = selection;
  const isJob = async ({ id }: FoundMessage): Promise<boolean> =>
    id !== "" && (await findJob(site.bq, id, { signal }))?.queue === queue;
  try {
    const deadLetters = await readFirstDeadLetters(site, plan, selection);
    return deadLetters.length > 0 && (await Promise.all(deadLetters.map(isJob))).every(Boolean);
  } catch {
    // The result only decides which button to highlight, so an error must not fail the plan.
    return false;
  }
}

/**
 * Returns the first dead letters that a plan selects. On a broker that cannot peek, reading them
 * again would have side effects, so only the plan's sample is returned.
 */
async function readFirstDeadLetters(
  site: Site,
  { queue, count, sample }: Plan,
  { where, signal }: Selection,
): Promise<readonly FoundMessage[]> {
  if (sample.length === count || site.receiveWarning !== undefined) return sample;
  const max = Math.min(count, MAX_LOOKUPS);
  return await Array.fromAsync(search(site.bq, queue, { where, max, signal }));
}
