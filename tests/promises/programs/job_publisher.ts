/**
 * Publishes a round of jobs, and is killed once the record of its parent is stored: at once, or while it stores the parts.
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
for (let left = 5;; left--) {
  try {
    await publishRound(jobs, round, deadlineMs);
    break;
  } catch (error) {
    if (left === 0 || !(error instanceof ConnectionError)) throw error;
  }
}
