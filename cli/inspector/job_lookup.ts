/**
 * Looks up jobs for the inspector's pages, within its queues.
 *
 * @module
 */

import { findJob, findJobs, type FoundMessage, type JobDetails } from "@bq/core/operations";
import type { Site } from "./site.ts";

/**
 * Reads a job for its page, from its record or from the outbox.
 *
 * @param readsLargeParts True to read every finished part, however large their results are.
 */
export function findJobForPage(
  { bq, options: { queues, outbox } }: Site,
  id: string,
  signal: AbortSignal,
  readsLargeParts: boolean = false,
): Promise<JobDetails | undefined> {
  const skipLargeParts = !readsLargeParts;
  return findJob(bq, id, { queues, outbox, allParts: true, skipLargeParts, signal });
}

/** Finds the jobs of a page of timers in one read, although the rows are rendered one by one. */
export class TimerJobs {
  readonly #ids: string[] = [];
  readonly #jobs: PromiseWithResolvers<readonly JobDetails[]> = Promise.withResolvers();

  /** Returns the job of a timer, if it has one. The result settles only after `load`. */
  jobOf({ id, urn, createdAtMs }: FoundMessage): Promise<JobDetails | undefined> {
    this.#ids.push(id);
    const isJobOfTimer = (job: JobDetails): boolean => {
      const urnMatches = (job.urn ?? urn) === urn;
      // A message that is newer than a cancelled job has only reused that job's id.
      const hasReusedId = job.state === "cancelled" && (createdAtMs ?? 0) > job.updatedAtMs;
      return job.id === id && urnMatches && !hasReusedId;
    };
    return this.#jobs.promise.then((jobs) => jobs.find(isJobOfTimer));
  }

  /** Reads the jobs. It never rejects, because some logins may read timers but not jobs. */
  async load({ bq, options: { queues } }: Site, signal: AbortSignal | undefined): Promise<void> {
    this.#jobs.resolve(await findJobs(bq, this.#ids, { queues, signal }).catch(() => []));
  }
}
