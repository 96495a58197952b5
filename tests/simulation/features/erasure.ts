/**
 * Checks rule 11 of the feature simulation: whatever has happened to a job, `erase` leaves none of
 * its data. A _part_ (a job that a parent job waits for) that loses a result must also be gone or
 * cancelled, because a parent would trust a part that is still marked as done.
 *
 * The check runs after the main simulation, so it does not change a seed's random choices.
 *
 * @module
 */

import { FAULTS_OVER_MS } from "./retries.ts";
import type { World } from "./world.ts";

const ERASURE_RULE = "11 an erased job keeps no data";

/** Erases every job that has no parent, then checks the status of all jobs. */
export async function eraseJobs(world: World): Promise<void> {
  const { jobs, clock } = world.producer;
  const jobWorks = [...world.byId.values()].filter(({ isJob }) => isJob);
  if (jobWorks.length === 0) return;
  // Turn off the other rules, and wait until every outage and lease is over.
  world.rules.length = 0;
  await clock.sleep(FAULTS_OVER_MS);
  const statusesBefore = await Promise.all(jobWorks.map(({ id }) => jobs!.status(id!)));
  await Promise.all(jobWorks.filter(({ parent }) => !parent).map(({ id }) => jobs!.erase(id!)));
  await Promise.all(jobWorks.map(async (work, index) => {
    const status = await jobs!.status(work.id!);
    if (status === undefined) return;
    const hasData = (status.result ?? status.progress ?? status.error) !== undefined;
    // The `error` of a done job says why its result was not stored.
    const hadResult = (statusesBefore[index]?.result ?? statusesBefore[index]?.error) !== undefined;
    const allowedStates = work.parent && hadResult ? ["cancelled"] : ["cancelled", "done"];
    if (hasData || !allowedStates.includes(status.state)) {
      world.reportViolation(ERASURE_RULE, `${work} is ${JSON.stringify(status)}`);
    }
  }));
}
