/**
 * Measures a fair queue whose tenants have jobs of very different lengths. It reports how often a
 * tenant with quick jobs gets to start one, and the load on the store that holds the backlog: its
 * calls, and its _put-backs_ (backlog entries that are written again instead of being run).
 *
 * `FairDay` simulates the workers on a fake clock, so the results do not depend on the machine. The
 * arguments are the worker counts to simulate.
 *
 * @module
 */

import process from "node:process";
import { FairDay } from "../../tests/fixtures/fair_day.ts";
import { report } from "../support/measure.ts";

const QUICK_JOBS_PER_WORKER = 500;
const MAX_SECONDS = 300;

const workerCounts = process.argv.slice(2).map(Number);
for (const workers of workerCounts.length > 0 ? workerCounts : [1, 3]) {
  for (const slowTenants of [0, 1, 20, 200]) await measureQuickTenant(workers, slowTenants);
  await measureEqualTenants(workers);
}

async function measureQuickTenant(workers: number, slowTenants: number): Promise<void> {
  const day = new FairDay();
  // Slow jobs take about five seconds.
  day.jobMs = (tenant) => tenant === "quick" ? 100 : 4_000 + 2_000 * day.random();
  await day.publishFor(slowTenants, Math.ceil(workers * (700 / slowTenants + 6)));
  for (let n = 0; n < workers; n++) day.worker();
  // Warm up, so that each worker has run a few jobs of every slow tenant. `day.measure` resets the
  // counters, then advances the clock by the given seconds, or until its predicate is true.
  await day.measure(10 + 2.5 * slowTenants);
  const [seconds] = await Promise.all([
    day.measure(MAX_SECONDS, () => day.startsOf("quick") === QUICK_JOBS_PER_WORKER * workers),
    day.publish("quick", QUICK_JOBS_PER_WORKER * workers),
  ]);
  const label = `${slowTenants} slow tenants, ${workers} workers`;
  report(`quick starts a second, ${label}`, day.startsOf("quick") / seconds);
  report(`calls for each start, ${label}`, day.counts.calls / day.starts.length);
  report(`put-backs for each start, ${label}`, day.counts.putBacks / day.starts.length);
  report(`put-backs a second and worker, ${label}`, day.counts.putBacks / seconds / workers);
  await day.close();
}

/** Gives 20 tenants the same mix of jobs: 10% take five seconds, and the rest 100 ms. */
async function measureEqualTenants(workers: number): Promise<void> {
  const day = new FairDay();
  day.jobMs = () => day.random() < 0.1 ? 5_000 : 100;
  await day.publishFor(20, 70 * workers);
  for (let n = 0; n < workers; n++) day.worker();
  await day.measure(60);
  report(
    `calls for each start, equal tenants, ${workers} workers`,
    day.counts.calls / day.starts.length,
  );
  await day.close();
}
