/**
 * Rule 5: every job whose message has ended has a final state, and that state is true.
 *
 * @module
 */

import type { JobStatus } from "@bq/core/jobs";
import type { Work } from "../work.ts";
import type { Rule, World } from "../world.ts";

/**
 * A job with an unknown URN, and one that is dropped, keeps its last state. No history has either: every worker has
 * every handler, and dead-lettering is on.
 */
export class FinalStates implements Rule {
  readonly #world: World;

  constructor(world: World) {
    this.#world = world;
  }

  async end(): Promise<void> {
    const { works, producer, log } = this.#world;
    const jobs = works.filter((work) => work.isJob && work.id !== undefined);
    const statuses = await Promise.all(jobs.map(({ id }) => producer.jobs!.status(id!)));
    for (const [at, work] of jobs.entries()) {
      const status = statuses[at];
      log.seen.add(`job ${status?.state}`);
      if (isTrue(status, work)) continue;
      this.#world.broken("5 a job has its true final state", `${work}: ${JSON.stringify(status)}`);
    }
  }
}

function isTrue(status: JobStatus | undefined, work: Work): boolean {
  switch (status?.state) {
    case "done":
      return work.hasReturned && status.result === work.n;
    case "failed":
      return work.isDeadLettered;
    case "cancelled":
      return work.isCancelled;
    default:
      return false;
  }
}
