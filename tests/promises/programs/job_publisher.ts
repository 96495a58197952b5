/**
 * The publisher process for `../jobs.ts`. It publishes a round of jobs, and kills itself `afterMs`
 * after the parent's record is stored: either immediately, or while it is storing the parts.
 *
 * @module
 */

import process from "node:process";
import { ConnectionError } from "@bq/core";
import type { Link } from "../../../features/companion/link.ts";
import { Records } from "../../../features/jobs/record_store.ts";
import { jobClientOf, parentIdOf, publishRound } from "../job_plan.ts";

const { place, round, afterMs, deadlineMs } = JSON.parse(process.argv[2]!);
const { bq, jobs } = await jobClientOf(place);
const die = (): void => void process.kill(process.pid, "SIGKILL");
new Records(await bq.internals.companion as Link)
  .listen(parentIdOf(round), () => afterMs === 0 ? die() : setTimeout(die, afterMs));
// On a busy machine, the first calls of a new process can time out.
for (let retriesLeft = 5;; retriesLeft--) {
  try {
    await publishRound(jobs, round, deadlineMs);
    break;
  } catch (error) {
    if (retriesLeft === 0 || !(error instanceof ConnectionError)) throw error;
  }
}
