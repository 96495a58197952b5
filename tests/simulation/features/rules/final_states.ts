/**
 * Rule 5: every job whose message has ended has a final state, and that state is true.
 *
 * @module
 */

import type { JobStatus } from "@bq/core/jobs";
import type { Taken } from "../broker.ts";
import type { Work } from "../work.ts";
import type { Rule, World } from "../world.ts";

/**
 * A job with an unknown URN, and one that is dropped, keeps its last state. No history has either: every worker has
 * every handler, and dead-lettering is on.
 */
export class FinalStates implements Rule {
  readonly #world: World;
  readonly #mayLackResult: Set<Work> = new Set();

  constructor(world: World) {
    this.#world = world;
  }

  commitFailed({ work }: Taken): void {
    this.#noteLoss(work);
  }

  cutOff({ work }: Taken): void {
    this.#noteLoss(work);
  }

  /** Inside a middleware, the mark does not wait for a companion that is down. Only that attempt then has the result. */
  #noteLoss(work: Work): void {
    const world = this.#world;
    const isMarkedInside = world.has("idempotent") && world.settings.middleware === "outside";
    if (isMarkedInside && work.hasReturned && world.stores.hasFailed("companion")) {
      this.#mayLackResult.add(work);
    }
  }

  async end(): Promise<void> {
    const { works, producer, log } = this.#world;
    const jobs = works.filter((work) => work.isJob && work.id !== undefined);
    const statuses = await Promise.all(jobs.map(({ id }) => producer.jobs!.status(id!)));
    for (const [at, work] of jobs.entries()) {
      const status = statuses[at];
      log.seen.add(`job ${status?.state}`);
      if (isTrue(status, work, this.#mayLackResult.has(work))) continue;
      this.#world.broken("5 a job has its true final state", `${work}: ${JSON.stringify(status)}`);
    }
  }
}

function isTrue(status: JobStatus | undefined, work: Work, mayLackResult: boolean): boolean {
  switch (status?.state) {
    case "done":
      return work.hasReturned &&
        (status.result === work.n || (mayLackResult && status.result === undefined));
    case "failed":
      return work.isDeadLettered;
    case "cancelled":
      return work.isCancelled;
    default:
      return false;
  }
}
